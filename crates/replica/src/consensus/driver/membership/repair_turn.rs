//! Decides when a node may set its damaged state aside (`docs/decisions/0041-scrubbing.md`).
//!
//! A damaged node still votes and acknowledges entries, and most of its data is still readable. A repair gives
//! up both for a while. The node therefore waits until the leader has found its own copy intact, and until the
//! other voters form a majority without it. Damaged voters take turns in the order of their IDs.
//!
//! A node whose damage keeps it from applying entries waits too, because a vote and an acknowledgement need only the log.

use super::fitness::Streak;
use super::probes::PROBE_INTERVAL;
use crate::consensus::driver::{Driver, Host};
use protocol::proto::replica::Condition;
use raft::{Instant, NodeId, Role};
use std::time::Duration;

/// The progress toward a repair, on the damaged node and on the leader.
#[derive(Debug, Default)]
pub(in crate::consensus::driver) struct RepairTurn {
    dispensable: Streak,
    /// On a leader: for how long a member has needed a repair.
    needed: Streak,
    /// Whether a scrub that began during that time has found the state intact.
    pub(super) is_verified: bool,
}

impl RepairTurn {
    pub(super) fn on_scrub(&mut self, now: Instant, since_start: Option<Duration>) {
        self.is_verified = since_start.is_some_and(|time| self.needed.has_lasted(now, time));
    }

    pub(in crate::consensus::driver) fn needs_scrub(&self, now: Instant) -> bool {
        !self.is_verified && self.needed.has_lasted(now, Duration::ZERO)
    }
}

impl<H: Host> Driver<H> {
    pub(in crate::consensus::driver) fn follow_repair_turn(&mut self, now: Instant) {
        let is_needed = self.node.status().role == Role::Leader && self.probes.has_damaged_peer(now);
        self.repair_turn.needed.observe(now, is_needed);
        let is_dispensable = self.fitness.symptoms.needs_repair && self.is_dispensable(now);
        self.repair_turn.dispensable.observe(now, is_dispensable);
    }

    /// The wait outlasts the last report of a voter that has begun its repair without knowing of this node's damage.
    pub(in crate::consensus::driver) fn may_begin_repair(&self, now: Instant) -> bool {
        self.repair_turn.dispensable.has_lasted(now, self.stall_time() + 3 * PROBE_INTERVAL)
    }

    fn is_dispensable(&self, now: Instant) -> bool {
        let status = self.node.status();
        let voters = status.membership.voters();
        let leader = status.leader.and_then(|leader| self.fitness_of(now, leader));
        let has_intact_copy = leader.is_some_and(|it| it.is_verified && it.condition() < Condition::Damaged);
        let goes_first = |id: &NodeId| *id < status.id && self.fitness_of(now, *id).is_some_and(|it| it.needs_repair);
        has_intact_copy
            && !status.membership.is_joint()
            // No other repair relies on a node that does not count.
            && !(self.counts() && voters.iter().any(goes_first))
            && self.has_majority_without_this_node(now)
    }

    pub(super) fn has_majority_without_this_node(&self, now: Instant) -> bool {
        let voters = self.node.status().membership.voters();
        let others = voters.iter().filter_map(|id| self.fitness_of(now, *id));
        others.filter(|it| it.counts && (it.condition() < Condition::Stalled || it.needs_repair)).count()
            > voters.len() / 2
    }
}
