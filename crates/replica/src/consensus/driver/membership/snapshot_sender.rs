//! Decides when a node gives up a snapshot from a former leader.
//!
//! A transfer usually outlasts a change of the leader, because a large state would otherwise never arrive. But if
//! the sender has lost leadership for its poor links or its slow disk, the transfer may crawl without ever failing.

use super::fitness::Streak;
use crate::consensus::driver::{Driver, Host};
use raft::{Instant, NodeId};

/// The node from which a snapshot is being fetched.
#[derive(Debug)]
pub(in crate::consensus::driver) struct SnapshotSender {
    id: NodeId,
    outclassed: Streak,
}

impl SnapshotSender {
    pub(in crate::consensus::driver) fn new(id: NodeId) -> SnapshotSender {
        SnapshotSender { id, outclassed: Streak::default() }
    }
}

impl<H: Host> Driver<H> {
    /// Ends the fetch if the leader works better than the sender. The leader then offers its own snapshot.
    pub(in crate::consensus::driver) fn check_snapshot_sender(&mut self, now: Instant) {
        let Some(mut sender) = self.snapshot_sender.take() else { return };
        let condition = |id| self.fitness_of(now, id).map(|fitness| fitness.condition());
        let leader = self.node.status().leader.and_then(condition);
        sender.outclassed.observe(now, leader.is_some_and(|leader| condition(sender.id).is_none_or(|it| it > leader)));
        if sender.outclassed.has_lasted(now, self.confirmation()) {
            tracing::warn!(sender = %sender.id, "abandoning a snapshot, because the leader works better than its sender");
            self.host.abandon_snapshot();
        } else {
            self.snapshot_sender = Some(sender);
        }
    }
}
