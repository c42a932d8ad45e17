//! Tracks how old the state is, for stale reads with a maximum age.
//!
//! A leader announces its commit index c. Let t be the last moment at which that leader had
//! certainly not been deposed, and had promised no later entry (`writes/promises.rs`). No entry after c was
//! committed before t. Once this node has applied c, its state is therefore at least as new as the
//! cluster's state at t. A leader uses its own commit index in the same way.
//!
//! This reasoning holds only if the leader knows which entries are committed. A leader knows that
//! once it has committed an entry of its own term (Raft §8). Until then, it knows only the commit
//! index that it learned as a follower, and the previous leader may have acknowledged later
//! entries. So an announcement counts only if the entry at c has the same term as the announcement.
//! This node checks that condition in its own log.
//!
//! `timestamp_echoes.rs` determines t on this node's clock. It errs on the safe side: the computed
//! age of the state is never too small, however long a message was in transit or a process was
//! paused. In a healthy group, the computed age is too large by about two heartbeats and two
//! message delays. Clocks only need to run at about the same speed.

use raft::{Instant, LogIndex, LogView, Term};

/// A leader's commit index at a moment.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct LeaderCommit {
    /// The index was committed at this moment.
    pub(super) at: Instant,
    /// The leader's term.
    pub(super) term: Term,
    /// The commit index.
    pub(super) commit: LogIndex,
}

impl LeaderCommit {
    /// Whether the leader had committed an entry of its own term. Only this node's log can tell,
    /// while it has the entry.
    fn is_from_own_term(&self, log: LogView<'_>) -> bool {
        log.term(self.commit) == Some(self.term)
    }
}

/// Tracks the latest instant at which the local state is known to have been up to date.
#[derive(Debug, Default)]
pub(super) struct FreshnessTracker {
    /// The oldest announcement whose index is not applied yet. Newer announcements do not replace
    /// it, because under load the pending index would then never be reached.
    pending: Option<LeaderCommit>,
    fresh_at: Option<Instant>,
}

impl FreshnessTracker {
    /// A leader announced its commit index; this node has applied everything up to `applied`.
    pub(super) fn on_leader_commit(&mut self, announced: LeaderCommit, applied: LogIndex, log: LogView<'_>) {
        if announced.commit > applied {
            self.pending.get_or_insert(announced);
        } else if announced.is_from_own_term(log) {
            self.pending = None;
            self.fresh_at = self.fresh_at.max(Some(announced.at));
        }
    }

    /// Called when this node has applied more entries.
    pub(super) fn applied(&mut self, applied: LogIndex, log: LogView<'_>) {
        if let Some(announced) = self.pending.take_if(|announced| announced.commit <= applied)
            && announced.is_from_own_term(log)
        {
            self.fresh_at = self.fresh_at.max(Some(announced.at));
        }
    }

    /// Returns the latest instant at which the state is known to have been up to date.
    pub(super) fn fresh_at(&self) -> Option<Instant> {
        self.fresh_at
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use raft::{Config, Membership, Node, NodeId, Restored};

    fn announced(nanos: u64, term: u64, commit: u64) -> LeaderCommit {
        LeaderCommit { at: Instant::from_nanos(nanos), term: Term(term), commit: LogIndex(commit) }
    }

    /// A node whose log has entries 1 to 5 of term 1 and 6 to 9 of term 2.
    fn node() -> Node {
        let restored = Restored {
            hard_state: raft::HardState { term: Term(2), vote: None },
            log_last: LogIndex(9),
            term_runs: vec![(LogIndex(1), Term(1)), (LogIndex(6), Term(2))],
            ..Restored::new(Membership::new((1..=3).map(NodeId)))
        };
        Node::new(Config::new(NodeId(1)), restored, Instant::ORIGIN, 1)
    }

    #[test]
    fn a_word_counts_once_its_index_is_applied() {
        let (node, mut tracker) = (node(), FreshnessTracker::default());
        tracker.on_leader_commit(announced(10, 1, 5), LogIndex(4), node.log());
        assert_eq!(tracker.fresh_at(), None);
        tracker.on_leader_commit(announced(20, 2, 9), LogIndex(4), node.log());
        tracker.applied(LogIndex(5), node.log());
        assert_eq!(tracker.fresh_at(), Some(Instant::from_nanos(10)), "the newer word is not true yet");
        tracker.on_leader_commit(announced(30, 1, 5), LogIndex(5), node.log());
        assert_eq!(tracker.fresh_at(), Some(Instant::from_nanos(30)));
    }

    #[test]
    fn a_leader_that_has_not_committed_in_its_term_does_not_know_what_is_committed() {
        let (node, mut tracker) = (node(), FreshnessTracker::default());
        tracker.on_leader_commit(announced(10, 2, 5), LogIndex(5), node.log());
        tracker.on_leader_commit(announced(20, 3, 8), LogIndex(5), node.log());
        tracker.applied(LogIndex(8), node.log());
        assert_eq!(tracker.fresh_at(), None);
        tracker.on_leader_commit(announced(30, 2, 8), LogIndex(8), node.log());
        assert_eq!(tracker.fresh_at(), Some(Instant::from_nanos(30)));
    }

    #[test]
    fn freshness_never_goes_back() {
        let (node, mut tracker) = (node(), FreshnessTracker::default());
        tracker.on_leader_commit(announced(30, 1, 1), LogIndex(1), node.log());
        tracker.on_leader_commit(announced(20, 1, 1), LogIndex(1), node.log());
        assert_eq!(tracker.fresh_at(), Some(Instant::from_nanos(30)));
    }
}
