//! Disks that lose data, and the rule that keeps every loss recoverable.
//!
//! # The rule
//!
//! A node counts as *lost* while its disk may have lost data, until its peers have repaired it or a
//! restart of the node has shown that nothing was lost. A disk is damaged only if the other nodes
//! still have a quorum of every membership that may be in effect, including the membership that
//! would result from a change for which an operator is waiting. Every possible quorum therefore
//! includes an intact disk with the acknowledged data, and any loss is a bug.
//!
//! # Caveats
//!
//! A loss, such as a flipped bit or a misdirected write, is *hidden* until the node notices it.
//! Until its next start, a node with a hidden loss does not also lose power, and a node that lost
//! power gets no flipped bits. The reason is the log's high-water mark, which records the last
//! flushed write. The mark is exact after a process exits, but only a lower bound after a power
//! cut. A flipped bit in the very last writes together with a power cut would be two faults of one
//! disk, and can look like a torn write. A flush that falsely reports success is the opposite case,
//! because its data is lost only in a power cut. After such a flush, the process exits first, and
//! then the power fails.

use crate::environment::disk::DiskFault;
use crate::world::node::{Found, Presence};
use crate::world::{FaultEnd, World};
use raft::NodeId;
use std::time::Duration;

/// The longest time for which a loss stays hidden.
const HIDDEN: (Duration, Duration) = (Duration::from_millis(10), Duration::from_secs(10));

impl World {
    /// Whether the nodes accepted by `counts`, with intact disks, are a quorum of every membership
    /// that may be in effect.
    pub(crate) fn has_intact_quorum(&self, counts: impl Fn(NodeId) -> bool) -> bool {
        self.memberships().iter().all(|membership| self.is_intact_quorum(membership, &counts))
    }

    pub(super) fn is_intact_quorum(&self, membership: &raft::Membership, counts: impl Fn(NodeId) -> bool) -> bool {
        membership.has_quorum(|id| {
            let node = &self.nodes[crate::world::node::index_of(id)];
            // A node has left only if a membership without it is committed.
            node.presence == Presence::Removed || (counts(id) && !node.damage.lost)
        })
    }

    /// Whether this node's disk may lose data.
    pub(super) fn may_lose(&self, node: usize) -> bool {
        let id = self.nodes[node].id;
        !self.nodes[node].damage.lost
            && self.nodes[node].presence == Presence::Active
            && self.has_intact_quorum(|other| other != id)
    }

    /// Loses the whole disk, the log, or the state.
    pub(crate) fn lose_disk(&mut self, node: usize) {
        if !self.may_lose(node) {
            return;
        }
        if self.nodes[node].process.is_some() && !self.nodes[node].damage.lost_power {
            match self.random.below(8) {
                0 => return self.delete_open_log(node),
                1..=3 => return self.copy_disks(node),
                _ => {}
            }
        }
        let leads = self.nodes[node].leads();
        if self.is_changing_members() {
            self.counters.count("disk: lost during a membership change");
        }
        if self.nodes[node].process.is_some() {
            self.kill(node);
        }
        let disks = &mut self.nodes[node].disks;
        let what = match self.random.below(4) {
            0 if self.random.chance(500) => {
                disks.lose_log();
                "disk: log lost"
            }
            0 => {
                disks.empty_log();
                "disk: log lost, directory left empty"
            }
            1 => {
                disks.lose_state();
                "disk: state lost"
            }
            2 => {
                disks.empty();
                "disk: all lost, directories left empty"
            }
            _ => {
                disks.wipe();
                "disk: all lost"
            }
        };
        self.nodes[node].damage.lost = true;
        if !self.nodes[node].disks.has_log_directory && !self.nodes[node].disks.has_state && self.random.chance(700) {
            self.reinstall(node);
        }
        self.counters.count(what);
        if leads {
            self.counters.count("disk: a leader's disk lost");
        }
        self.trace_line(format_args!("node {}: {what}", node + 1));
    }

    /// Flips a bit, or misdirects the next write. The next start detects the damage at the latest.
    pub(crate) fn rot(&mut self, node: usize) {
        if !self.may_lose(node) || self.nodes[node].damage.lost_power {
            return;
        }
        let state = &mut self.nodes[node];
        let what = if self.random.chance(300) && state.process.is_some() {
            state.disks.log.fail_next(DiskFault::Misdirected);
            "disk: the next write is misdirected".to_owned()
        } else {
            let disk = if self.random.chance(150) { &state.disks.data } else { &state.disks.log };
            let Some((file, offset)) = disk.rot(&mut self.random, |_| true) else { return };
            self.counters.count("disk: bit rot");
            format!("disk: a bit flips in {file} at {offset}")
        };
        (state.damage.lost, state.damage.hidden) = (true, true);
        self.trace_line(format_args!("node {}: {what}", node + 1));
        self.schedule_detection(node);
    }

    /// Makes the next read, write or flush fail.
    pub(crate) fn fail_disk(&mut self, node: usize) {
        if !self.may_lose(node) || self.nodes[node].process.is_none() {
            return;
        }
        let fault = *self.random.pick(&[DiskFault::Read, DiskFault::Write, DiskFault::Sync, DiskFault::SyncForgets]);
        let state = &mut self.nodes[node];
        let disk = if self.random.chance(150) { &state.disks.data } else { &state.disks.log };
        disk.fail_next(fault);
        (state.damage.lost, state.damage.hidden) = (true, true);
        state.damage.forgotten = fault == DiskFault::SyncForgets;
        self.trace_line(format_args!("node {}: its disk is about to fail: {fault:?}", node + 1));
        self.schedule_detection(node);
    }

    /// Fills the disk.
    pub(crate) fn fill_disk(&mut self, node: usize) {
        let state = &mut self.nodes[node];
        state.damage.full = true;
        state.disks.log.set_full(true);
        state.disks.data.set_full(true);
        self.counters.count("disk: full");
        self.trace_line(format_args!("node {}: its disk is full", node + 1));
        self.end_fault_later(FaultEnd::Full(node));
    }

    pub(crate) fn free_disk_space(&mut self, node: usize) {
        let state = &mut self.nodes[node];
        state.damage.full = false;
        state.disks.log.set_full(false);
        state.disks.data.set_full(false);
    }

    /// Makes the disk work again. Lost data stays lost.
    pub(crate) fn restore_disk(&mut self, node: usize) {
        self.nodes[node].free_bytes = None;
        self.free_disk_space(node);
        self.remove_reverted_log(node);
        if self.nodes[node].damage.hidden {
            self.kill_if_up(node, false);
        }
    }

    /// Terminates the process soon, so that its next start finds the damage.
    fn schedule_detection(&mut self, node: usize) {
        let delay = self.random.latency(HIDDEN.0, HIDDEN.1);
        self.schedule.after(delay, crate::world::Event::FaultEnd(FaultEnd::Restart(node)));
    }

    /// Updates the damage record after a start has checked the whole disk, at which point any loss
    /// is known.
    pub(crate) fn settle_damage(&mut self, node: usize, found: Found) {
        let state = &mut self.nodes[node];
        let suspected = state.damage.lost;
        if suspected {
            state.refused_by.clear();
        }
        state.damage.hidden = false;
        state.damage.forgotten = false;
        state.damage.lost_power = false;
        state.damage.reinstalled &= !found.under_repair;
        state.damage.is_deleted = false;
        state.damage.reverted_in = state.damage.reverted_in.filter(|_| !found.under_repair);
        state.damage.lost = found.under_repair
            || state.damage.is_diverged
            || state.damage.reinstalled
            || state.damage.reverted_in.is_some();
        if found.lost.is_some() {
            self.counters.count("repair: a damaged log was moved aside");
        }
        if found.under_repair {
            self.counters.count("repair: a node started under repair");
        }
        assert!(
            suspected || !found.under_repair,
            "node {}: is under repair, but its disk was not damaged: {found:?}",
            node + 1
        );
    }
}
