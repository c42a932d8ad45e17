//! Repairs a member that has lost persistent state: its log or part of it, its vote, or its whole
//! disk.
//!
//! Such a node is *amnesiac*. It may have voted in a term that it no longer knows, and acknowledged
//! entries that it no longer has. If it voted or acknowledged again, an entry that was committed
//! with its earlier acknowledgement could be lost. Its peers must therefore first stop relying on
//! its earlier votes and acknowledgements, and they agree on that through the log:
//!
//! ```text
//!   node:   notices the loss, chooses an ID, records it durably (Restored::repair)
//!   node:   neither votes nor starts elections; its responses to appends report the ID
//!   leader: does not count such responses. It starts a read round, and when the ID is reported
//!           again with the echo of that round, it appends a membership in which the node is a
//!           learner under repair with that ID
//!           ... committed by a majority without the node ...
//!   node:   has applied a committed membership with its own ID: it is a normal learner now,
//!           and records that durably. From then on its responses report that it is repaired, with
//!           the ID, until the membership no longer lists the repair
//!   leader: makes the node a voter again, if it was one, once it has caught up
//! ```
//!
//! Why this is safe: let B be the amnesiac node, and let the membership that removes B's vote be
//! committed at index d. The quorum that commits this membership is a majority of the old voters
//! that does not include B, because responses from B do not count. A candidate without the entry at
//! d could win only with an earlier vote of B and the votes of enough other nodes to complete a
//! majority. One of these other nodes has the entry at d. Either that node refuses the candidate,
//! whose log is behind, or it voted before it got the entry. The second case is impossible: the
//! node would have voted in a higher term, and would therefore have refused the entry. A candidate
//! with the entry at d does not count B's vote. So nothing depends on B's earlier vote. Entries
//! that B had acknowledged are in the logs of all future leaders, as long as at least one other
//! node that has these entries keeps them. The ID distinguishes this loss from earlier losses: when
//! the leader sends the log to B again, a membership from an earlier repair does not end this
//! repair.
//!
//! The report that the node is repaired also carries the ID. A response without an ID may be a
//! delayed message from before the loss, and then refers to a log that no longer exists. A report
//! of a loss may also be delayed, and refer to a loss that has been repaired since. Acting on such
//! a report would demote a healthy voter to a learner. When the first report of a loss arrives, the
//! leader therefore waits for a second report of the same loss, and trusts the second report only
//! under two conditions. It must have been sent after the first report had arrived, which the echo
//! of a read round proves (thesis §6.4). In addition, no different report that was also sent after
//! that moment may have arrived before it.
//!
//! Caveat: a loss that the node does not notice cannot be repaired. Losses are detected by the
//! storage and recovery code, not by the core.

use crate::leader::Leader;
use crate::state::Core;
use crate::{Actions, LogIndex, NodeId, RepairId, RepairReport};

impl Core {
    /// Returns whether this node has lost persistent state and is not repaired yet.
    pub(crate) fn is_under_repair(&self) -> bool {
        self.repair.is_some()
    }

    /// Returns the report about this node's loss, which is part of every response to an append.
    pub(crate) fn repair_report(&self) -> Option<RepairReport> {
        let pending = self.repair.map(|id| RepairReport { id, done: false });
        pending.or_else(|| {
            let repair = self.configurations.committed().repair_of(self.id())?;
            Some(RepairReport { id: repair.id, done: true })
        })
    }

    /// Asks the caller to record that this node is repaired, once it has applied the proof: a
    /// committed membership with the ID of its loss.
    pub(crate) fn release_repaired(&mut self, actions: &mut Actions) {
        let Some(id) = self.repair else { return };
        let proven = self.configurations.committed_index() <= self.handed_out
            && self.configurations.committed().repair_of(self.id()).is_some_and(|repair| repair.id == id)
            && !self.configurations.committed().is_voter(self.id());
        if proven && !self.repaired_requested {
            self.repaired_requested = true;
            actions.repaired = true;
        }
    }

    /// Handles the caller's confirmation that it has durably recorded the repair.
    pub(crate) fn on_repaired(&mut self) {
        assert!(
            self.repaired_requested,
            "node {} was reported as repaired too early, its repair is {:?}",
            self.id(),
            self.repair
        );
        self.repair = None;
        self.repaired_requested = false;
    }
}

impl Leader {
    /// Returns whether a response from `from` with the report `repair` and the echo `echoed` may be
    /// processed. Starts a read round when a new loss is reported, and resets the peer's progress
    /// when the loss is confirmed. `from_index` is the index in the response.
    pub(crate) fn note_repair(
        &mut self,
        core: &Core,
        from: NodeId,
        repair: Option<RepairReport>,
        from_index: LogIndex,
        echoed: u64,
        actions: &mut Actions,
    ) -> bool {
        let committed = core.configurations.committed();
        let is_known_as_learner =
            |id: RepairId| committed.repair_of(from).is_some_and(|repair| repair.id == id) && !committed.is_voter(from);
        let next_round = self.read_round + 1;
        let Some(progress) = self.progress_mut(from) else { return false };
        let is_over = |(id, round)| {
            repair == Some(RepairReport { id, done: true })
                || (echoed >= round && repair != Some(RepairReport { id, done: false }))
        };
        if progress.reported.is_some_and(is_over) {
            // Other reports that echo this round may still be in transit.
            progress.reported = None;
        }
        match (progress.repair, repair) {
            (None, None | Some(RepairReport { done: true, .. })) => true,
            // The node can be repaired only after it was demoted to a learner.
            (Some(known), Some(RepairReport { id, done: true })) if known == id && is_known_as_learner(known) => {
                progress.repair = None;
                true
            }
            // From before the loss: the answer refers to a log that no longer exists.
            (Some(_), None | Some(RepairReport { done: true, .. })) => false,
            (Some(known), Some(RepairReport { id, .. })) if known == id => true,
            (_, Some(RepairReport { id, .. })) => match progress.reported {
                Some((reported, round)) if reported == id && echoed >= round => {
                    progress.forget(from_index.next(), id, core.now, &core.config);
                    true
                }
                Some((reported, _)) if reported == id => false,
                _ => {
                    progress.reported = Some((id, next_round));
                    self.start_round_with_peer(core, from, actions);
                    false
                }
            },
        }
    }
}
