//! Starts the repair of a node that has lost acknowledged entries without noticing.
//!
//! A disk that was reverted to a snapshot looks intact. Only a leader can prove the loss
//! (`raft/src/log_loss.rs`), and that knowledge ends with its term. The leader therefore sends the
//! node a *notice* for every refusal, until the node reports that it is under repair. The node keeps
//! its log and its state, because they are a true part of the history.
//!
//! A notice may be delayed or duplicated, and must not demote a node that has been repaired since.
//! So it quotes the timestamp of the refusal (`timestamp_echoes.rs`). The node accepts only
//! timestamps of its current process that are newer than the last notice that it accepted.
//!
//! Caveat: a loss stays unknown if the leader changes before the node has responded to it.

use super::{Driver, Host};
use crate::startup::peers::others_can_repair;
use raft::{Event, Instant, NodeId, RepairId, Term};

impl<H: Host> Driver<H> {
    /// Sends a notice if the refusal with this timestamp came from a peer that has lost its log.
    pub(super) fn report_if_lost(&mut self, peer: NodeId, timestamp: u64) {
        if self.node.peer_progress().any(|progress| progress.id == peer && progress.lost) {
            self.host.report_lost_log(peer, timestamp);
        }
    }

    /// Handles a leader's notice that this node has lost entries.
    pub(super) fn on_lost_log(&mut self, now: Instant, timestamp: u64, id: RepairId) {
        let status = self.node.status();
        let is_new = self.timestamp_echoes.instant_of(now, timestamp) > self.loss_noticed_at;
        if !is_new || status.repair.is_some() || !others_can_repair(status.id, status.membership) {
            return;
        }
        if !self.host.set_repair_marker(Some(id)) {
            return;
        }
        self.node.begin_repair(id);
        self.loss_noticed_at = Some(now);
        tracing::error!(
            "the leader has found that this node lost entries that it had acknowledged, as after a disk is reverted to a snapshot: it neither votes nor acknowledges until its peers have repaired it"
        );
        self.step(now, Event::Wake);
    }

    /// Ends the repair that an initial member with an empty directory has begun at its start.
    pub(super) fn on_all_members_new(&mut self) {
        // In a later term the others have created the cluster, and their leader repairs this node.
        if self.node.status().term == Term(0) && self.host.set_repair_marker(None) {
            tracing::info!("all initial members are new, so they create the cluster");
            self.cancel_repair();
        }
    }
}
