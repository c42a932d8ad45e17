//! Finds out how old a peer's message is, by this node's clock alone.
//!
//! A message may be delayed for a long time, by the network or by a paused process, so its arrival
//! does not tell when it was sent. Therefore every message carries its sender's *timestamp*, and
//! *echoes* the newest timestamp that the sender has received from the recipient. A message that
//! echoes one of this node's timestamps was sent after this node created that timestamp. The
//! message may have been sent much later, so its age can be overestimated but never underestimated.
//!
//! A leader uses the same echoes to bound how long it may have been deposed without knowing. If a
//! peer responds in the leader's term and echoes a timestamp, the peer had not followed a newer
//! leader before the time of that timestamp. The leader's messages carry this bound too, as
//! `doubt_nanos`.
//!
//! Timestamps start at a random number in each run of a process, so echoes from an earlier run are
//! ignored.

use raft::{Instant, Membership, NodeId, Term, Timestamps};
use std::collections::BTreeMap;
use std::time::Duration;

/// Older echoes are ignored.
const AGE_MAX: Duration = Duration::from_secs(3_600);

/// Exchanges timestamps with each peer, to bound the age of its messages.
#[derive(Debug)]
pub(super) struct TimestampEchoes {
    /// The timestamp at time zero.
    first: u64,
    /// Every node that ever sent a message: members, and former members.
    peers: BTreeMap<NodeId, Peer>,
}

#[derive(Debug, Clone, Copy, Default)]
struct Peer {
    /// The newest timestamp it sent.
    heard: u64,
    /// The peer responded in this term, after this instant.
    answered: Option<(Term, Instant)>,
}

impl TimestampEchoes {
    /// Starts with no messages received.
    pub(super) fn new(first: u64) -> TimestampEchoes {
        TimestampEchoes { first, peers: BTreeMap::new() }
    }

    /// The timestamps for a message to `peer`. `doubt` is how long this node may have been deposed,
    /// if it sends as a leader.
    pub(super) fn of_message(&self, now: Instant, peer: NodeId, doubt: Duration) -> Timestamps {
        let heard = self.peers.get(&peer).map_or(0, |peer| peer.heard);
        let doubt_nanos = u64::try_from(doubt.as_nanos()).unwrap_or(u64::MAX);
        Timestamps { sent: self.timestamp(now), heard, doubt_nanos }
    }

    /// Returns this node's timestamp for an instant.
    pub(super) fn timestamp(&self, now: Instant) -> u64 {
        self.first.wrapping_add(now.as_nanos())
    }

    /// A message arrived with these timestamps. Returns a moment after which it was sent, if known.
    pub(super) fn on_timestamps(&mut self, now: Instant, from: NodeId, timestamps: Timestamps) -> Option<Instant> {
        self.peers.entry(from).or_default().heard = timestamps.sent;
        self.instant_of(now, timestamps.heard)
    }

    /// Returns when this run of the process created a timestamp, or `None` if it did not create it.
    pub(super) fn instant_of(&self, now: Instant, timestamp: u64) -> Option<Instant> {
        if timestamp == 0 {
            return None;
        }
        // A timestamp of an earlier run is a random number, so it is very unlikely to fall within
        // the last hour.
        let at = Instant::from_nanos(timestamp.wrapping_sub(self.first));
        (at <= now && now.since(at) <= AGE_MAX).then_some(at)
    }

    /// Records that a peer responded to this node, the leader of `term`, after the instant `at`.
    pub(super) fn record_response(&mut self, from: NodeId, term: Term, at: Instant) {
        let peer = self.peers.entry(from).or_default();
        if peer.answered.is_none_or(|answered| answered < (term, at)) {
            peer.answered = Some((term, at));
        }
    }

    /// The last moment at which this node, the leader of `term`, certainly had no successor. `None`
    /// until a quorum has answered.
    pub(super) fn last_confirmed_leadership(
        &self,
        now: Instant,
        own: NodeId,
        term: Term,
        membership: &Membership,
    ) -> Option<Instant> {
        let responded_at = |id: NodeId| {
            if id == own {
                return Some(now);
            }
            let (answered_in, at) = self.peers.get(&id)?.answered?;
            (answered_in == term).then_some(at)
        };
        let moments = membership.members().filter_map(responded_at);
        moments.filter(|moment| membership.has_quorum(|id| responded_at(id) >= Some(*moment))).max()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const ONE: NodeId = NodeId(1);
    const TWO: NodeId = NodeId(2);

    fn at(seconds: u64) -> Instant {
        Instant::ORIGIN + Duration::from_secs(seconds)
    }

    #[test]
    fn a_message_that_was_held_up_is_as_old_as_what_its_sender_had_heard() {
        let (mut one, mut two) = (TimestampEchoes::new(u64::MAX - 5), TimestampEchoes::new(77));
        assert_eq!(
            two.on_timestamps(at(900), ONE, one.of_message(at(3), TWO, Duration::ZERO)),
            None,
            "it has heard nothing yet"
        );
        let answer = two.of_message(at(901), ONE, Duration::ZERO);
        assert_eq!(one.on_timestamps(at(60), TWO, answer), Some(at(3)));
    }

    #[test]
    fn what_was_meant_for_a_former_life_means_nothing() {
        let (before, mut two) = (TimestampEchoes::new(1 << 40), TimestampEchoes::new(77));
        two.on_timestamps(at(900), ONE, before.of_message(at(3), TWO, Duration::ZERO));
        let late = two.of_message(at(901), ONE, Duration::ZERO);
        for first in [0, 1 << 39, 1 << 50, u64::MAX] {
            assert_eq!(TimestampEchoes::new(first).on_timestamps(at(60), TWO, late), None, "{first}");
        }
    }

    #[test]
    fn a_leader_counts_from_the_quorum_that_answered_in_its_term() {
        let members = Membership::new([ONE, TWO, NodeId(3)]);
        let mut one = TimestampEchoes::new(1);
        let last_confirmed_leadership =
            |one: &TimestampEchoes| one.last_confirmed_leadership(at(10), ONE, Term(4), &members);
        assert_eq!(last_confirmed_leadership(&one), None);
        one.record_response(TWO, Term(3), at(9));
        assert_eq!(last_confirmed_leadership(&one), None, "that was as the leader of another term");
        one.record_response(TWO, Term(4), at(7));
        one.record_response(TWO, Term(4), at(6));
        assert_eq!(last_confirmed_leadership(&one), Some(at(7)));
        one.record_response(NodeId(3), Term(4), at(8));
        assert_eq!(last_confirmed_leadership(&one), Some(at(8)), "one of the two is enough");
        assert_eq!(
            TimestampEchoes::new(1).last_confirmed_leadership(at(10), ONE, Term(1), &Membership::new([ONE])),
            Some(at(10))
        );
    }
}
