//! Linearizable reads without writing to the log: ReadIndex (Raft §8, thesis §6.4).
//!
//! A read may be served from the state machine once everything up to its *read index* is applied.
//! The read index is the leader's commit index at some time after the read arrived, and the index
//! is valid only if the leader was still the leader after that time. To confirm that it is still
//! the leader, the leader sends a *round* number with its appends, and peers echo that number.
//! Echoes from a quorum confirm the round, and with it every read that was queued before the round
//! started.
//!
//! Only one round is pending at a time, and later reads are queued for the next round. The leader
//! numbers its rounds from zero in each term, so an echo refers only to this leader's term. A
//! duplicate or late echo can only confirm a round that had started before the echo was sent.
//!
//! A follower batches its reads in the same way, but asks the leader for the read index instead of
//! starting rounds: one request is pending, and later reads are queued for the next request.
//! Requests are numbered from a random start, so a reply to an earlier run of this node matches no
//! current request.
//!
//! Every read completes: either it gets a read index, or it is refused. A read is refused when the
//! node's role or the leader changes, or when the read has waited for an election timeout.
//!
//! Reads from the leader's lease need no round: see `lease.rs`.

use crate::{Actions, random::Random};
use crate::{Body, Instant, LogIndex, LogRange, Message, NodeId, ReadReady, Send, Term};
use alloc::vec::Vec;

/// The origin of a read.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Requester {
    /// The caller, with its token.
    Local(u64),
    /// A follower, with its request.
    Peer(NodeId, u64),
}

/// The pending confirmation: a leader's round or a follower's request.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Confirmation {
    /// The number of the round or of the request.
    pub(crate) number: u64,
    pub(crate) started_at: Instant,
    pub(crate) sent_at: Instant,
    /// On the leader: the index for the reads of this round.
    index: LogIndex,
}

/// Reads that wait for an index.
#[derive(Debug, Clone)]
pub(crate) struct Reads {
    gathering: Vec<Requester>,
    confirming: Vec<Requester>,
    confirmation: Option<Confirmation>,
    /// The arrival time of the oldest read that is queued for the next round.
    gathering_since: Option<Instant>,
    /// The number of the newest request that this node has sent as a follower.
    request: u64,
}

impl Reads {
    pub(crate) fn new(random: &mut Random) -> Reads {
        // Uses only the lower half of the numbers, so that counting up cannot overflow.
        let request = random.next() >> 1;
        Reads { gathering: Vec::new(), confirming: Vec::new(), confirmation: None, gathering_since: None, request }
    }

    /// Returns the number of waiting reads.
    pub(crate) fn len(&self) -> usize {
        self.gathering.len() + self.confirming.len()
    }

    /// Returns the pending confirmation.
    pub(crate) fn confirmation(&self) -> Option<Confirmation> {
        self.confirmation
    }

    /// Returns whether the next confirmation should start.
    pub(crate) fn wants_confirmation(&self) -> bool {
        self.confirmation.is_none() && !self.gathering.is_empty()
    }

    /// Returns when the oldest read that is queued for the next round arrived.
    pub(crate) fn gathering_since(&self) -> Option<Instant> {
        self.gathering_since
    }

    /// Adds a local read.
    pub(crate) fn gather(&mut self, token: u64, now: Instant) {
        self.gathering_since.get_or_insert(now);
        self.gathering.push(Requester::Local(token));
    }

    /// Adds a follower's read. Followers resend unanswered requests, and one response is enough.
    pub(crate) fn gather_from(&mut self, peer: NodeId, request: u64, now: Instant) {
        let requester = Requester::Peer(peer, request);
        if self.confirming.contains(&requester) {
            return;
        }
        self.gathering_since.get_or_insert(now);
        let earlier = self.gathering.iter_mut().find(|other| matches!(other, Requester::Peer(id, _) if *id == peer));
        match earlier {
            Some(Requester::Peer(_, earlier)) => *earlier = request,
            Some(Requester::Local(_)) | None => self.gathering.push(requester),
        }
    }

    /// Starts round `number` for all queued reads, which will get `index`.
    pub(crate) fn start_round(&mut self, number: u64, index: LogIndex, now: Instant) {
        assert!(self.confirmation.is_none(), "round {number} started while one is under way");
        core::mem::swap(&mut self.gathering, &mut self.confirming);
        self.gathering_since = None;
        self.confirmation = Some(Confirmation { number, started_at: now, sent_at: now, index });
    }

    /// Starts a follower's request for all queued reads.
    pub(crate) fn start_request(&mut self, now: Instant) -> u64 {
        self.request += 1;
        self.start_round(self.request, LogIndex::ZERO, now);
        self.request
    }

    /// Records that the pending request is sent again.
    pub(crate) fn repeated(&mut self, now: Instant) {
        if let Some(confirmation) = &mut self.confirmation {
            confirmation.sent_at = now;
        }
    }

    /// Ends the leader's round successfully: all its reads get their index.
    pub(crate) fn confirmed(&mut self, term: Term, actions: &mut Actions) {
        let confirmation = self.confirmation.take().expect("only a round under way is confirmed");
        for requester in self.confirming.drain(..) {
            answer(requester, Some(confirmation.index), term, actions);
        }
    }

    /// Handles the leader's response to `request`. Returns whether that is the pending request.
    pub(crate) fn answered(
        &mut self,
        request: u64,
        index: Option<LogIndex>,
        term: Term,
        actions: &mut Actions,
    ) -> bool {
        if self.confirmation.is_none_or(|confirmation| confirmation.number != request) {
            return false;
        }
        self.confirmation = None;
        for requester in self.confirming.drain(..) {
            answer(requester, index, term, actions);
        }
        true
    }

    /// Refuses all waiting reads.
    pub(crate) fn refuse_all(&mut self, term: Term, actions: &mut Actions) {
        self.confirmation = None;
        self.gathering_since = None;
        for requester in self.confirming.drain(..).chain(self.gathering.drain(..)) {
            answer(requester, None, term, actions);
        }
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
        assert!(!reads.wants_confirmation());
        reads.confirmed(Term(1), &mut actions);
        assert_eq!(actions.reads, [ReadReady { token: 1, index: LogIndex(5) }]);
        assert!(reads.wants_confirmation());
        assert_eq!(reads.len(), 1);
    }

    #[test]
    fn repeated_request_is_answered_once() {
        let (mut reads, mut actions) = (reads(), Actions::default());
        reads.gather_from(NodeId(2), 7, Instant::ORIGIN);
        reads.gather_from(NodeId(2), 7, Instant::ORIGIN);
        reads.start_round(1, LogIndex(5), Instant::ORIGIN);
        reads.gather_from(NodeId(2), 7, Instant::ORIGIN);
        reads.confirmed(Term(3), &mut actions);
        assert_eq!(actions.send.len(), 1);
        assert_eq!(reads.len(), 0);
    }

    /// A late or duplicate reply must not complete a later request.
    #[test]
    fn answer_to_another_request_answers_nothing() {
        let (mut reads, mut actions) = (reads(), Actions::default());
        reads.gather(1, Instant::ORIGIN);
        let request = reads.start_request(Instant::ORIGIN);
        assert!(!reads.answered(request - 1, Some(LogIndex(1)), Term(1), &mut actions));
        assert!(actions.reads.is_empty());
        assert!(reads.answered(request, Some(LogIndex(9)), Term(1), &mut actions));
        assert!(!reads.answered(request, Some(LogIndex(9)), Term(1), &mut actions));
        assert_eq!(actions.reads, [ReadReady { token: 1, index: LogIndex(9) }]);
    }

    #[test]
    fn two_lives_number_their_requests_differently() {
        let one = Reads::new(&mut Random::new(1)).start_request(Instant::ORIGIN);
        let other = Reads::new(&mut Random::new(2)).start_request(Instant::ORIGIN);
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
