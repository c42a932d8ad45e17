//! The work of a server's space thread, on the in-memory engine: sampling the size of the state,
//! dropping compacted rows, and measuring the room on the disk.

use crate::world::node::{Process, index_of};
use crate::world::{FaultEnd, InProcess, World};
use raft::{Entry, EntryKind, Role, Term};
use replica::consensus::driver::{Input, SpaceSample};
use replica::disk::reserve::{DiskUsage, FileSizes, Space};
use replica::errors::failure::NodeFailure;
use std::time::Duration;
use storage::payload::{BatchDecoder, Command};
use storage::state::{HistorySize, StateError};

/// How often the state's size is sampled.
const SAMPLE_INTERVAL: Duration = Duration::from_secs(1);
/// A volume is this much larger than five times the state, unless another program fills it.
const SPARE_BYTES: u64 = 1 << 20;
/// The approximate size of the rows of one old value, without its key and the value itself.
const VERSION_OVERHEAD_BYTES: u64 = 64;

impl World {
    /// Samples the state's size for the driver, and drops compacted rows.
    pub(crate) fn sample_space(&mut self, node: usize) {
        let flushes = self.random.chance(300);
        let process = self.nodes[node].process.as_ref().expect("events of earlier generations are dropped");
        let reader = process.machine.reader();
        let reclaim = || -> Result<(), StateError> {
            if reader.compacted_revision() > reader.release()? && flushes {
                // A row may be dropped only after the compaction is durable.
                reader.flush(true)?;
                reader.release()?;
            }
            Ok(())
        };
        if let Err(error) = reclaim() {
            return self.fail(node, &NodeFailure::State(error));
        }
        let sample = SpaceSample {
            bytes: reader.engine().bytes(),
            revision: reader.revision(),
            compacted: reader.compacted_revision(),
        };
        // Measuring is slow, and only a leader that is short of space uses the result.
        let size = if process.is_short_of_space { self.history_size(sample) } else { HistorySize::default() };
        if process.is_short_of_space && self.settings.compacts_early && self.checks.model().held(true).next().is_some()
        {
            self.counters.count("space: short while a revision was held");
        }
        self.push(node, Input::History(reader.restrictions().past.holds.clone(), size));
        self.push(node, Input::Space(sample));
        self.measure_room(node, sample.bytes);
        self.later(node, SAMPLE_INTERVAL, InProcess::Space);
    }

    /// Takes the sizes from the model, because the engine in memory has no files to estimate.
    fn history_size(&self, SpaceSample { compacted, revision: newest, .. }: SpaceSample) -> HistorySize {
        let changes = &self.checks.model().changes;
        let kept = &changes[changes.partition_point(|change| change.revision <= compacted)..];
        HistorySize::sample(compacted, newest, |revision| {
            let replaced = kept.iter().take_while(|it| it.revision <= revision).filter_map(|it| it.before.as_ref());
            replaced.map(|kv| (2 * kv.key.len() + kv.value.len()) as u64 + VERSION_OVERHEAD_BYTES).sum()
        })
    }

    /// Lets another program fill most of a node's volume for a while.
    pub(crate) fn crowd_disk(&mut self, node: usize) {
        self.nodes[node].free_bytes = Some(self.random.below(SPARE_BYTES / 2));
        self.end_fault_later(FaultEnd::Crowded(node));
    }

    /// Tells the driver about its own disk, and about the disks of the voters that respond.
    fn measure_room(&mut self, node: usize, state_bytes: u64) {
        let total_bytes = 5 * state_bytes + SPARE_BYTES;
        let space = Space { total_bytes, free_bytes: self.nodes[node].free_bytes.unwrap_or(total_bytes - state_bytes) };
        let usage = DiskUsage {
            of_state: space,
            of_log: space,
            has_limit: false,
            reserve_bytes: None,
            stored_bytes: state_bytes,
            unflushed_bytes: 0,
        };
        let process = self.nodes[node].process.as_ref().expect("the node is running");
        let sizes = || FileSizes { current_bytes: state_bytes / 2, directory_bytes: state_bytes };
        let room = usage.room(process.disk_rooms[0] == Some(0), sizes);
        let voters = process.driver.core().status().membership.voters().iter().map(|id| index_of(*id));
        let others = voters.filter(|other| *other != node && !self.network.is_cut(*other, node));
        let others_room = others.filter_map(|other| self.nodes[other].process.as_ref()?.disk_rooms[0]).min();
        if process.disk_rooms[0] == Some(0) && room.bytes > 0 {
            self.counters.count("space: a disk has room again");
        }
        self.push(node, Input::OwnDiskRoom(Some(room.bytes)));
        self.push(node, Input::OthersDiskRoom(others_room));
        self.push(node, Input::LowDisks(room.need.into_iter().collect()));
    }

    /// Checks the entries that a leader has created in `term` while it knew of a full disk.
    pub(crate) fn check_no_growth(&mut self, node: usize, term: Term, entries: &[Entry]) {
        let own = entries.iter().filter(|entry| entry.term == term && entry.kind == EntryKind::Command);
        for item in own.flat_map(|entry| BatchDecoder::new(&entry.payload)).flatten() {
            let adds_data = matches!(item.command, Command::Put(_) | Command::GrantLease { .. });
            assert!(!adds_data, "node {}: a disk is full, but the leader accepts {item:?}", node + 1);
            self.counters.count("space: a command was accepted while a disk was full");
        }
    }

    /// Whether the leader accepts writes again, unless a quota may prevent that.
    pub(crate) fn has_space(&self) -> bool {
        let leader = self.leader().and_then(|leader| self.nodes[leader].process.as_ref());
        leader.map(|leader| leader.driver.status()).is_none_or(|status| status.quota_bytes.is_some() || !status.is_full)
    }
}

impl Process {
    /// Returns the term, if this node is the leader and knows of a voter without room.
    pub(crate) fn leads_with_full_disk(&self) -> Option<Term> {
        let status = self.driver.core().status();
        (status.role == Role::Leader && self.disk_rooms.contains(&Some(0))).then_some(status.term)
    }

    /// Records what the driver is about to learn of the disks. Returns whether the input concerns them.
    pub(crate) fn note_disk_room(&mut self, input: &Input) -> bool {
        let (Input::OwnDiskRoom(room) | Input::OthersDiskRoom(room)) = input else { return false };
        self.disk_rooms[usize::from(matches!(input, Input::OthersDiskRoom(_)))] = *room;
        true
    }
}
