//! Linearizable reads without writing to the log: ReadIndex (Raft §8, thesis §6.4).
//!
//! A read may be served from the state machine once everything up to its *read index* is applied.
//! The read index is the leader's commit index at some time after the read arrived, and the index
//! is valid only if the leader was still the leader after that time. To confirm that it is still
//! the leader, the leader sends a *round* number with its appends, and peers echo that number.
//! Echoes from a quorum confirm the round, and with it every read that was queued before the round
//! started.
//!
//! The leader numbers its rounds from zero in each term, so an echo refers only to this leader's
//! term. A duplicate or late echo can only confirm a round that had started before the echo was sent.
//!
//! A follower batches its reads in the same way, but asks the leader for the read index instead of
//! starting rounds. Requests are numbered from a random start, so a reply to an earlier run of this
//! node matches no current request. A reply also serves the reads of earlier requests.
//!
//! While a round or a request is pending, later reads are queued for the next one. Two *shortcuts*
//! reduce every read to one round trip (`docs/decisions/0045-one-round-trip.md`). The next round or
//! request starts without waiting for the previous one, and a leader needs no round for a follower
//! with which it forms a quorum.
//!
//! Every read completes: either it gets a read index, or it is refused. A read is refused when the
//! node's role or the leader changes, or when the read has waited for an election timeout.
//!
//! Reads from the leader's lease need no round: see `lease.rs`.

use crate::state::Core;
use crate::{Actions, random::Random};
use crate::{Body, Instant, LogIndex, LogRange, Message, NodeId, ReadReady, Send, Term};
use alloc::collections::VecDeque;

/// This many confirmations may start in one heartbeat interval while others are pending. That bounds their number
/// and their cost, and by default a read waits a millisecond at most.
const OVERLAPS_PER_HEARTBEAT: u32 = 100;
/// This bit of a request says that its sender is not under repair, and so counts toward a quorum.
const INTACT: u64 = 1 << 63;

/// The origin of a read.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Requester {
    /// The caller, with its token.
    Local(u64),
    /// A follower, with its request.
    Peer(NodeId, u64),
}

/// A pending confirmation: a leader's round or a follower's request.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Confirmation {
    /// The number of the round or of the request.
    pub(crate) number: u64,
    pub(crate) started_at: Instant,
    pub(crate) sent_at: Instant,
    /// On the leader: the index for the reads of this round.
    pub(crate) index: LogIndex,
    reads: usize,
}

/// Reads that wait for an index.
#[derive(Debug, Clone)]
pub(crate) struct Reads {
    /// The reads of each confirmation in turn, and then those that are queued for the next one.
    waiting: VecDeque<Requester>,
    /// The number of reads that belong to a confirmation.
    confirming: usize,
    confirmations: VecDeque<Confirmation>,
    /// The arrival time of the oldest read that is queued for the next confirmation.
    gathering_since: Option<Instant>,
    /// The number of the newest request that this node has sent as a follower.
    request: u64,
}

pub(crate) fn is_from_intact_node(request: u64) -> bool {
    request & INTACT != 0
}

impl Core {
    /// Returns when the next confirmation should start, if any read waits for that.
    pub(crate) fn next_confirmation_at(&self) -> Option<Instant> {
        let since = self.reads.gathering_since?;
        let Some(newest) = self.reads.newest() else { return Some(since) };
        self.uses_shortcuts.then(|| newest.started_at + self.config.heartbeat_interval / OVERLAPS_PER_HEARTBEAT)
    }
}

impl Reads {
    pub(crate) fn new(random: &mut Random) -> Reads {
        // Uses only the lowest quarter of the numbers, so that counting up cannot reach the highest bit.
        let request = random.next() >> 2;
        Reads {
            waiting: VecDeque::new(),
            confirming: 0,
            confirmations: VecDeque::new(),
            gathering_since: None,
            request,
        }
    }

    /// Returns the number of waiting reads.
    pub(crate) fn len(&self) -> usize {
        self.waiting.len()
    }

    pub(crate) fn oldest(&self) -> Option<Confirmation> {
        self.confirmations.front().copied()
    }

    pub(crate) fn newest(&self) -> Option<Confirmation> {
        self.confirmations.back().copied()
    }

    /// Returns when the oldest read that is queued for the next round arrived.
    pub(crate) fn gathering_since(&self) -> Option<Instant> {
        self.gathering_since
    }

    /// Adds a local read.
    pub(crate) fn gather(&mut self, token: u64, now: Instant) {
        self.gathering_since.get_or_insert(now);
        self.waiting.push_back(Requester::Local(token));
    }

    /// Adds a follower's read. Followers resend unanswered requests, and a response to the newest one is enough.
    pub(crate) fn gather_from(&mut self, peer: NodeId, request: u64, now: Instant) {
        let requester = Requester::Peer(peer, request);
        if self.waiting.contains(&requester) {
            return;
        }
        self.gathering_since.get_or_insert(now);
        let is_from_peer = |other: &&mut Requester| matches!(other, Requester::Peer(id, _) if *id == peer);
        match self.waiting.range_mut(self.confirming..).find(is_from_peer) {
            Some(earlier) => *earlier = requester,
            None => self.waiting.push_back(requester),
        }
    }

    /// Starts round `number` for all queued reads, which will get `index`.
    pub(crate) fn start_round(&mut self, number: u64, index: LogIndex, now: Instant) {
        let reads = self.waiting.len() - self.confirming;
        assert!(reads > 0, "round {number} started without a read");
        self.confirming += reads;
        self.gathering_since = None;
        self.confirmations.push_back(Confirmation { number, started_at: now, sent_at: now, index, reads });
    }

    /// Starts a follower's request for all queued reads.
    pub(crate) fn start_request(&mut self, is_intact: bool, now: Instant) -> u64 {
        self.request += 1;
        let number = if is_intact { self.request | INTACT } else { self.request };
        self.start_round(number, LogIndex::ZERO, now);
        number
    }

    /// Records that the newest request is sent again.
    pub(crate) fn repeated(&mut self, now: Instant) {
        if let Some(confirmation) = self.confirmations.back_mut() {
            confirmation.sent_at = now;
        }
    }

    /// Gives the reads of the oldest confirmation their index, or refuses them.
    pub(crate) fn complete_oldest(&mut self, index: Option<LogIndex>, term: Term, actions: &mut Actions) {
        let Confirmation { reads, .. } = self.confirmations.pop_front().expect("only a pending round is completed");
        self.confirming -= reads;
        self.waiting.drain(..reads).for_each(|requester| answer(requester, index, term, actions));
    }

    /// Handles the leader's response to `request`. Returns whether that request is pending.
    pub(crate) fn answered(
        &mut self,
        request: u64,
        index: Option<LogIndex>,
        term: Term,
        actions: &mut Actions,
    ) -> bool {
        let Some(position) = self.confirmations.iter().position(|it| it.number == request) else { return false };
        (0..=position).for_each(|_| self.complete_oldest(index, term, actions));
        true
    }

    /// Refuses all waiting reads.
    pub(crate) fn refuse_all(&mut self, term: Term, actions: &mut Actions) {
        self.confirmations.clear();
        self.confirming = 0;
        self.gathering_since = None;
        self.waiting.drain(..).for_each(|requester| answer(requester, None, term, actions));
    }
}

fn answer(requester: Requester, index: Option<LogIndex>, term: Term, actions: &mut Actions) {
    match (requester, index) {
        (Requester::Local(token), Some(index)) => actions.reads.push(ReadReady { token, index }),
        (Requester::Local(token), None) => actions.reads_refused.push(token),
        (Requester::Peer(to, request), index) => {
            let message = Message::new(term, Body::ReadIndexReply { request, index });
            actions.send.push(Send { to, message, entries: LogRange::EMPTY });
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn reads() -> Reads {
        Reads::new(&mut Random::new(1))
    }

    #[test]
    fn reads_that_come_during_a_round_wait_for_the_next() {
        let (mut reads, mut actions) = (reads(), Actions::default());
        reads.gather(1, Instant::ORIGIN);
        reads.start_round(1, LogIndex(5), Instant::ORIGIN);
        reads.gather(2, Instant::ORIGIN);
        reads.complete_oldest(Some(LogIndex(5)), Term(1), &mut actions);
        assert_eq!(actions.reads, [ReadReady { token: 1, index: LogIndex(5) }]);
        assert!(reads.gathering_since().is_some());
        assert_eq!(reads.len(), 1);
    }

    #[test]
    fn repeated_request_is_answered_once() {
        let (mut reads, mut actions) = (reads(), Actions::default());
        reads.gather_from(NodeId(2), 7, Instant::ORIGIN);
        reads.gather_from(NodeId(2), 7, Instant::ORIGIN);
        reads.start_round(1, LogIndex(5), Instant::ORIGIN);
        reads.gather_from(NodeId(2), 7, Instant::ORIGIN);
        reads.complete_oldest(Some(LogIndex(5)), Term(3), &mut actions);
        assert_eq!(actions.send.len(), 1);
        assert_eq!(reads.len(), 0);
    }

    /// A late or duplicate reply must not complete a later request.
    #[test]
    fn answer_to_another_request_answers_nothing() {
        let (mut reads, mut actions) = (reads(), Actions::default());
        reads.gather(1, Instant::ORIGIN);
        let request = reads.start_request(false, Instant::ORIGIN);
        assert!(!reads.answered(request - 1, Some(LogIndex(1)), Term(1), &mut actions));
        assert!(actions.reads.is_empty());
        assert!(reads.answered(request, Some(LogIndex(9)), Term(1), &mut actions));
        assert!(!reads.answered(request, Some(LogIndex(9)), Term(1), &mut actions));
        assert_eq!(actions.reads, [ReadReady { token: 1, index: LogIndex(9) }]);
    }

    #[test]
    fn two_lives_number_their_requests_differently() {
        let [one, other] = [1, 2].map(|seed| Reads::new(&mut Random::new(seed)).request);
        assert!(one.abs_diff(other) > 1 << 32, "{one} and {other}");
    }

    #[test]
    fn refusal_reaches_everybody() {
        let (mut reads, mut actions) = (reads(), Actions::default());
        reads.gather(1, Instant::ORIGIN);
        reads.start_round(1, LogIndex(5), Instant::ORIGIN);
        reads.gather(2, Instant::ORIGIN);
        reads.gather_from(NodeId(3), 4, Instant::ORIGIN);
        reads.refuse_all(Term(2), &mut actions);
        assert_eq!(actions.reads_refused, [1, 2]);
        assert_eq!(actions.send[0].message.body, Body::ReadIndexReply { request: 4, index: None });
        assert_eq!(reads.len(), 0);
    }
}
