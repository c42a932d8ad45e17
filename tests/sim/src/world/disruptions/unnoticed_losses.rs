//! Losses that a start would not find by itself: a log that is deleted while its node runs, and a
//! disk that is reverted to an earlier copy.
//!
//! A reverted node looks intact, and no protocol is safe if it votes before somebody has noticed
//! the loss. Until the node has learned of its loss, the simulator therefore lets it take part only
//! in the replication of the term in which it was reverted. If that term's leader does not start the
//! repair in time, an operator removes the log.

use crate::environment::disk::SimDisk;
use crate::environment::network::Delivery;
use crate::world::node::disks::Disks;
use crate::world::node::index_of;
use crate::world::{AtNode, Event, FaultEnd, Phase, World};
use raft::{Body, LogIndex, Message, NodeId, RepairId, Role, Term};
use replica::consensus::driver::Input;
use replica::errors::failure::NodeFailure;
use replica::startup::peers::others_can_repair;
use std::time::Duration;
use storage::wal::disk::Disk;

/// The age of a copy when the disk is reverted to it.
const COPY_AGE: (Duration, Duration) = (Duration::from_millis(200), Duration::from_secs(3));
/// How long the operator waits for a reverted node's repair to begin.
const PATIENCE: Duration = Duration::from_secs(8);

impl World {
    /// Deletes the files of a running node's log. The node can still write to them.
    pub(crate) fn delete_open_log(&mut self, node: usize) {
        let state = &mut self.nodes[node];
        let log = &state.disks.log;
        let deleted = log.list().and_then(|names| names.iter().try_for_each(|name| log.remove(name)));
        deleted.and_then(|()| log.sync_directory()).expect("the disk has no other fault");
        (state.damage.lost, state.damage.hidden, state.damage.is_deleted) = (true, true, true);
        self.trace_line(format_args!("node {}: its log is deleted while it runs", node + 1));
    }

    /// Runs the periodic check of the server's log thread.
    pub(crate) fn check_files(&mut self, node: usize) {
        let Some(process) = &mut self.nodes[node].process else { return };
        match process.log.check_files() {
            Ok(()) => assert!(!self.nodes[node].damage.is_deleted, "node {}: goes on without its log", node + 1),
            Err(error) => {
                if self.nodes[node].damage.is_deleted {
                    self.counters.count("repair: a running node missed its log");
                }
                self.fail(node, &error);
            }
        }
    }

    /// Copies the disks of a running node, and schedules the return to that copy.
    pub(crate) fn copy_disks(&mut self, node: usize) {
        let Disks { log, data, engine, .. } = &self.nodes[node].disks;
        let [log, data] = [log, data].map(|disk| SimDisk::with_files(self.random.next(), &disk.files()));
        let copy = Box::new(Disks { log, data, engine: engine.fork(), ..self.nodes[node].disks });
        let end = FaultEnd::Revert { node, generation: self.nodes[node].generation, copy };
        let age = self.random.duration(COPY_AGE.0, COPY_AGE.1);
        if self.can_be_reverted(node).is_some() {
            self.schedule.after(age, Event::FaultEnd(end));
        }
    }

    /// Returns the term of a follower that other voters could repair.
    fn can_be_reverted(&self, node: usize) -> Option<Term> {
        let status = self.nodes[node].process.as_ref()?.driver.core().status();
        let is_suitable = status.role == Role::Follower && others_can_repair(status.id, status.membership);
        (is_suitable && self.may_lose(node)).then_some(status.term)
    }

    pub(crate) fn revert(&mut self, node: usize, generation: u64, copy: Disks) {
        let is_due = self.phase == Phase::Faulty && self.nodes[node].generation == generation;
        let Some(term) = self.can_be_reverted(node).filter(|_| is_due) else { return };
        self.kill(node);
        let state = &mut self.nodes[node];
        (state.disks, state.damage.lost, state.damage.reverted_in) = (copy, true, Some(term));
        // The node cannot know that it has served stale reads from a later state.
        state.applied_ever = LogIndex::ZERO;
        self.trace_line(format_args!("node {}: its disk is reverted in term {term}", node + 1));
        self.schedule.after(Duration::ZERO, Event::Node { node, what: AtNode::Start });
        self.schedule.after(PATIENCE, Event::FaultEnd(FaultEnd::RemoveRevertedLog(node)));
    }

    /// Removes the log of a reverted node whose repair has not begun.
    pub(crate) fn remove_reverted_log(&mut self, node: usize) {
        if self.nodes[node].damage.reverted_in.take().is_some() {
            self.kill_if_up(node, false);
            self.nodes[node].disks.lose_log();
        }
    }

    /// Whether a message is withheld because its sender or its receiver has an unnoticed loss.
    pub(crate) fn is_withheld(&self, from: usize, to: usize, message: &Message) -> bool {
        let is_replication = matches!(message.body, Body::Append { .. } | Body::AppendReply { .. });
        let reverted_in = [from, to].map(|node| self.nodes[node].damage.reverted_in);
        reverted_in.into_iter().flatten().any(|term| !is_replication || message.term != term)
    }

    /// Sends a leader's notice that `peer` has lost its log.
    pub(crate) fn report_lost_log(&mut self, node: usize, peer: NodeId, timestamp: u64) {
        let copies = match self.network.delivery(node, index_of(peer)) {
            Delivery::Cut | Delivery::Lost => Vec::new(),
            Delivery::Sent(copy) => vec![copy],
            Delivery::Twice(first, second) => vec![first, second],
        };
        for copy in copies {
            self.schedule.after(copy.delay, Event::Node { node: index_of(peer), what: AtNode::LostLog { timestamp } });
        }
    }

    pub(crate) fn hear_of_lost_log(&mut self, node: usize, timestamp: u64) {
        let repair = RepairId(self.random.next());
        self.push(node, Input::LostLog { timestamp, repair });
    }

    /// Called when a driver has begun a repair, or has found that none is needed.
    pub(crate) fn repair_marked(&mut self, node: usize, has_begun: bool, result: std::io::Result<()>) {
        let state = &mut self.nodes[node];
        if let Err(source) = result {
            let path = state.process.as_ref().expect("its driver has just run").repair.path();
            self.fail(node, &NodeFailure::Marker { path, source });
        } else if has_begun {
            assert!(state.damage.lost, "node {}: is repaired, but has lost nothing", node + 1);
            state.damage.reverted_in = None;
            self.counters.count("repair: a leader told a node of its loss");
        } else {
            state.damage.lost = state.damage.hidden || state.damage.is_diverged;
            self.counters.count("repair: all initial members confirmed that they are new");
        }
    }
}
