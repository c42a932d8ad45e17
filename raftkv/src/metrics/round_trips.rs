//! Measures the round-trip time to each peer, without sending additional messages.
//!
//! Each message from a peer carries the newest timestamp that the peer has received from this node
//! (see `crates/replica/src/consensus/driver/timestamp_echoes.rs`). A follower responds to a leader's message
//! immediately, or as soon as the entries in the message are on disk. The age of the timestamp in a
//! response is therefore the round-trip time, which under load includes the follower's fdatasync.

use super::{Histogram, PeerLabel, peer_label};
use crate::clock::Clock;
use parking_lot::RwLock;
use prometheus_client::metrics::family::Family;
use raft::{Body, Instant, Message, NodeId};
use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

/// Older timestamps are ignored, because they belong to an earlier run or to a delayed message.
const AGE_MAX: Duration = Duration::from_secs(60);
/// A new measurement has a weight of `1 / SMOOTHING` in the moving average, as in TCP.
const SMOOTHING: u64 = 8;

/// The smoothed round-trip times from this node to its peers.
pub(crate) struct RoundTrips {
    clock: Clock,
    /// This node's timestamp at time zero.
    first_timestamp: u64,
    /// The smoothed times, in nanoseconds. The write lock is taken only to add a peer.
    peers: RwLock<BTreeMap<NodeId, AtomicU64>>,
    histograms: Histograms,
}

type Histograms = Family<PeerLabel, Histogram, fn() -> Histogram>;

impl RoundTrips {
    /// Creates an empty set of measurements for a driver with this clock and this first timestamp.
    pub(crate) fn new(clock: Clock, first_timestamp: u64) -> RoundTrips {
        RoundTrips {
            clock,
            first_timestamp,
            peers: RwLock::default(),
            histograms: Family::new_with_constructor(Histogram::of_durations),
        }
    }

    /// All measurements for each peer.
    pub(crate) fn histograms(&self) -> Histograms {
        self.histograms.clone()
    }

    /// Takes a measurement from a received message, if it is a response to an append.
    pub(crate) fn heard(&self, from: NodeId, message: &Message) {
        if !matches!(message.body, Body::AppendReply { .. }) || message.marks.heard == 0 {
            return;
        }
        let sent = Instant::from_nanos(message.marks.heard.wrapping_sub(self.first_timestamp));
        let now = self.clock.now();
        if sent <= now && now.since(sent) <= AGE_MAX {
            self.measured(from, now.since(sent));
        }
    }

    /// Returns the round-trip time to a peer that has responded to this node as its leader.
    pub(crate) fn of(&self, peer: NodeId) -> Option<Duration> {
        let peers = self.peers.read();
        peers.get(&peer).map(|nanos| Duration::from_nanos(nanos.load(Ordering::Relaxed)))
    }

    fn measured(&self, peer: NodeId, time: Duration) {
        self.histograms.get_or_create(&peer_label(peer)).observe(time);
        let nanos = u64::try_from(time.as_nanos()).expect("a round-trip time is at most AGE_MAX");
        if let Some(known) = self.peers.read().get(&peer) {
            let before = known.load(Ordering::Relaxed);
            // If two responses arrive at the same time, one measurement may be lost.
            return known.store(before - before / SMOOTHING + nanos / SMOOTHING, Ordering::Relaxed);
        }
        self.peers.write().insert(peer, AtomicU64::new(nanos));
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use raft::{AppendOutcome, LogIndex, Term, Timestamps};

    const PEER: NodeId = NodeId(2);

    fn answer(heard: u64) -> Message {
        let outcome = AppendOutcome::Durable { match_index: LogIndex(1) };
        let body = Body::AppendReply { outcome, read_round: 0, repair: None };
        Message { marks: Timestamps { heard, ..Timestamps::default() }, ..Message::new(Term(1), body) }
    }

    #[test]
    fn an_answer_tells_the_round_trip_if_it_is_one_of_this_run() {
        let (clock, first) = (Clock::start(), u64::MAX - 5);
        let trips = RoundTrips::new(clock, first);
        trips.heard(PEER, &answer(0));
        trips.heard(PEER, &answer(1 << 60));
        assert_eq!(trips.of(PEER), None);
        let sent = clock.now();
        trips.heard(PEER, &answer(first.wrapping_add(sent.as_nanos())));
        let (measured, passed) = (trips.of(PEER), clock.now().since(sent));
        assert!(measured.is_some_and(|measured| measured <= passed), "{measured:?}, and {passed:?} have passed");
    }

    #[test]
    fn one_slow_answer_counts_for_an_eighth() {
        let trips = RoundTrips::new(Clock::start(), 0);
        trips.measured(PEER, Duration::from_millis(8));
        trips.measured(PEER, Duration::from_millis(80));
        assert_eq!(trips.of(PEER), Some(Duration::from_millis(17)));
    }
}
