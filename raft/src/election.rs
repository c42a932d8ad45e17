//! The voter's side of elections: responses to vote and pre-vote requests.
//!
//! A node grants one vote in a term, to a candidate whose log is at least as up to date as its own
//! (Raft §5.2, §5.4.1). It grants no vote while it hears from a live leader (thesis §4.2.3), unless
//! that leader itself requested the election (thesis §3.10). A pre-vote asks the same question for
//! the candidate's next term, and the response is not binding (thesis §9.6).
//!
//! A node that has lost persistent state grants no votes until it is repaired (`repair.rs`).
//! Learners respond like voters, because a candidate may know of a membership in which those
//! learners are voters (thesis §4.2.2). A node that refuses a vote because its own log is newer
//! than the candidate's log may be the only node that can be elected. It therefore starts an
//! election itself when there is no leader, even if it is not a voter in its own membership.
//!
//! When the link to the leader breaks, the leader's process has probably died. The election timeout
//! is then shortened to two heartbeat intervals, both for starting an election and for granting
//! votes. If the leader is in fact alive, the nodes that still hear from it reject the candidate.
//! With leases enabled, the leader relies on the full timeout, so the timeout is not shortened.
//!
//! A node with a higher term than all others must not remain stuck. A node therefore includes its
//! own term when it refuses a pre-vote or a vote, and when it replies to an append or a snapshot
//! offer from an older term. A node that learns of a higher term enters that term.

use crate::state::{Core, drop_message};
use crate::{Actions, AppendOutcome, Body, DropReason, LogIndex, LogPosition, NodeId, Term};
use core::time::Duration;

impl Core {
    /// Records that the link to the leader has broken.
    pub(crate) fn on_leader_unreachable(&mut self) {
        if self.is_leader_unreachable || self.config.lease_reads {
            return;
        }
        self.is_leader_unreachable = true;
        if self.is_reluctant {
            return;
        }
        // All followers notice the broken link at the same time, so jitter spreads out their
        // elections.
        let jitter = self.config.heartbeat_interval / 1000 * self.random.below(1000) as u32;
        let silent_at = self.leader_heard_at + self.election_timeout();
        self.election_at = self.election_at.min(silent_at.max(self.now) + jitter);
    }

    /// Returns the election timeout in effect. The shortened timeout applies only until the normal
    /// timeout would have expired, because it may be too short for an election on slow disks.
    pub(crate) fn election_timeout(&self) -> Duration {
        let usual = self.config.election_timeout;
        let is_short = self.is_leader_unreachable && self.now.since(self.leader_heard_at) < usual;
        if is_short { usual.min(2 * self.config.heartbeat_interval) } else { usual }
    }

    /// Responds to a pre-vote with whether this node would vote for the candidate in `term`.
    pub(crate) fn on_pre_vote(&mut self, from: NodeId, term: Term, last: LogPosition, actions: &mut Actions) {
        let free_to_vote = term > self.term()
            || (term == self.term() && self.leader.is_none() && self.hard_state.vote.is_none_or(|vote| vote == from));
        let could_vote = free_to_vote && !self.is_in_lease() && !self.is_under_repair();
        let granted = could_vote && last >= self.log.last();
        self.is_needed |= could_vote && !granted;
        let reply_term = if granted { term } else { self.term() };
        self.send_in_term(from, reply_term, Body::PreVoteReply { granted }, actions);
    }

    /// Responds to a vote request in the current term. A grant is sent later, by
    /// [`Core::release_vote`].
    pub(crate) fn on_vote(&mut self, from: NodeId, last: LogPosition, actions: &mut Actions) {
        let free_to_vote = match self.hard_state.vote {
            Some(vote) => vote == from,
            None => self.leader.is_none(),
        };
        if !free_to_vote || self.is_under_repair() || last < self.log.last() {
            self.send(from, Body::VoteReply { granted: false }, actions);
            return;
        }
        if self.hard_state.vote.is_none() {
            self.vote(from);
        }
        self.postpone_election();
        self.vote_owed = Some(from);
    }

    /// Sends a granted vote once it is durable (Raft Figure 2).
    pub(crate) fn release_vote(&mut self, actions: &mut Actions) {
        if self.writes.hard_state_is_durable()
            && let Some(candidate) = self.vote_owed.take()
        {
            assert_eq!(self.hard_state.vote, Some(candidate), "a vote is owed that was not given");
            self.send(candidate, Body::VoteReply { granted: true }, actions);
        }
    }

    /// Handles a message from an older term. If the sender waits for a reply, it gets one with the
    /// current term.
    pub(crate) fn on_older_term(&self, from: NodeId, body: &Body, actions: &mut Actions) {
        match body {
            Body::Vote { .. } => self.send(from, Body::VoteReply { granted: false }, actions),
            Body::Append { .. } | Body::SnapshotOffer { .. } => {
                let outcome = AppendOutcome::Durable { match_index: LogIndex::ZERO };
                self.send(from, Body::AppendReply { outcome, read_round: 0, repair: self.repair_report() }, actions);
            }
            Body::ReadIndex { request } => {
                self.send(from, Body::ReadIndexReply { request: *request, index: None }, actions);
            }
            Body::PreVote { .. }
            | Body::PreVoteReply { .. }
            | Body::VoteReply { .. }
            | Body::AppendReply { .. }
            | Body::ReadIndexReply { .. }
            | Body::TimeoutNow => drop_message(DropReason::StaleTerm, actions),
        }
    }
}
