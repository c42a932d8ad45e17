//! Lets a follower's own sync complete a commit (`docs/decisions/0045-one-round-trip.md`).
//!
//! If the leader and one follower are a quorum, an entry of this term that both have on disk is committed (Raft
//! §5.3). The leader learns that from the acknowledgement, and the follower would learn it one round trip after its
//! sync. After its own sync, the leader therefore sends a *promise*, with which the follower applies the rule itself.
//!
//! A follower can then serve an entry that the leader does not yet know to be committed. The leader's read index is
//! therefore its highest promise.
//!
//! Caveats: such a read index may never be committed, so the caller must refuse the reads that wait for it when the
//! leader changes. The leader's commit index no longer bounds what clients have seen.

use crate::follower::Follower;
use crate::leader::Leader;
use crate::progress::Replication;
use crate::state::Core;
use crate::{LogIndex, NodeId, Term};

/// The entries up to `index` are committed once the receiver has them on disk. It may be lost, duplicated or late.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub struct Promise {
    /// The leader's term.
    pub term: Term,
    /// The leader's log is durable up to here.
    pub index: LogIndex,
}

impl Leader {
    /// Returns whether this leader and one peer are a quorum.
    pub(crate) fn is_quorum_with(&self, core: &Core, peer: NodeId) -> bool {
        self.progress(peer).is_some_and(|progress| progress.counts())
            && core.membership().has_quorum(|id| id == core.id() || id == peer)
    }

    /// Returns an index above which no node has served anything.
    pub(crate) fn read_index(&self, core: &Core) -> LogIndex {
        core.commit.max(self.promised)
    }

    /// Makes the next promise that is due.
    pub(crate) fn next_promise(&mut self, core: &Core) -> Option<(NodeId, Promise)> {
        let index = core.writes.durable_index();
        // Once an entry of this term is committed, all later entries are of this term too (Raft §5.4.2).
        let may_promise = core.uses_shortcuts && core.knows_commit() && index > core.commit;
        // A lease read should not wait for a commit, and only the leader decides when a membership takes effect.
        if !may_promise || core.config.lease_reads || core.configurations.is_pending() {
            return None;
        }
        let is_due = |id: &NodeId| {
            self.progress(*id).is_some_and(|it| it.replication() == Replication::Replicate && it.commit_sent < index)
                && self.is_quorum_with(core, *id)
        };
        let to = self.peers.iter().map(|peer| peer.id).find(is_due)?;
        self.progress_mut(to)?.commit_sent = index;
        self.promised = index;
        Some((to, Promise { term: core.term(), index }))
    }
}

impl Follower {
    /// Records a promise. It ends with this state, so at the latest with the term.
    pub(crate) fn on_promise(&mut self, core: &Core, promise: Promise) {
        if promise.term == core.term() {
            self.promised = self.promised.max(promise.index);
        }
    }

    /// Commits the promised entries that this node could acknowledge.
    pub(crate) fn commit_promised(&self, core: &mut Core) {
        // A node under repair may have forgotten a vote for a later leader.
        if !core.is_under_repair() && !core.snapshot.is_installing() {
            core.commit_to(self.promised.min(self.match_index(core)));
        }
    }
}
