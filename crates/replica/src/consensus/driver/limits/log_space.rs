//! Decides when the beginning of the log is dropped.
//!
//! A follower that receives a snapshot needs all entries after that snapshot. If the leader dropped
//! those entries during a slow transfer, the follower would need one snapshot after another. The
//! leader therefore keeps its log until such a follower has caught up or stops responding, or the
//! log exceeds a limit.
//!
//! That limit is twice the usual size of the log plus twice the size of the state. A follower can
//! catch up only if its link carries data faster than clients write it. In that case, the data
//! written during the transfer is smaller than the state. The factor of two allows for the
//! compression of the state.
//!
//! Within the same limit, any node keeps the entries that a continuous backup has not stored yet, unless disk
//! space is short.

use crate::consensus::driver::applying::progress::Applying;
use crate::consensus::driver::{DriverConfig, Host};
use raft::{Instant, LogIndex, LogPosition, Node, NodeId, PeerProgress, Replication, Term};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// The log keeps this many entries that RocksDB has flushed, so that a follower that is slightly
/// behind needs no snapshot.
const RETAINED_ENTRIES: u64 = 4096;
/// The log is not retained for a follower that is silent for longer. On a saturated link, its
/// responses can take much longer than an election timeout.
const SILENCE_MAX: Duration = Duration::from_secs(30);
/// The log is retained for a backup this long after its last request. That covers an outage of its destination.
const BACKUP_SILENCE_MAX: Duration = Duration::from_secs(3600);
/// Beyond this number of backups, the log is not retained for the one that has been silent the longest.
const BACKUPS_MAX: usize = 16;

/// The size of the log, and the followers and backups for which it is kept.
#[derive(Debug, Default)]
pub(crate) struct LogSpace {
    bytes: u64,
    /// The size above which the log is compacted.
    bytes_max: u64,
    is_compacting: bool,
    /// The followers that needed a snapshot and have not caught up since.
    catching_up: BTreeSet<NodeId>,
    /// When each backup has last asked, and the last entry that it had.
    backups: BTreeMap<u64, (Instant, LogIndex)>,
    /// The size of the state at the last sample.
    state_bytes: u64,
}

impl LogSpace {
    pub(crate) fn new(bytes: u64, config: &DriverConfig) -> LogSpace {
        LogSpace { bytes, bytes_max: config.log_retained_bytes, ..LogSpace::default() }
    }

    pub(crate) fn bytes(&self) -> u64 {
        self.bytes
    }

    pub(super) fn state_bytes(&self) -> u64 {
        self.state_bytes
    }

    pub(super) fn is_compacting(&self) -> bool {
        self.is_compacting
    }

    pub(crate) fn on_resized(&mut self, bytes: u64) {
        self.bytes = bytes;
    }

    pub(crate) fn on_compacted(&mut self, bytes: u64) {
        self.is_compacting = false;
        self.bytes = bytes;
    }

    pub(super) fn on_state_sampled(&mut self, bytes: u64) {
        self.state_bytes = bytes;
    }

    /// Returns the last entry that all backups have.
    pub(super) fn needed_by_backups(&self, now: Instant) -> Option<LogIndex> {
        self.backups.values().filter(|(at, _)| now.since(*at) < BACKUP_SILENCE_MAX).map(|(_, index)| *index).min()
    }

    /// Lowers the size above which the log is compacted, for a volume that has turned out to be small.
    pub(crate) fn retain_up_to(&mut self, bytes: u64) {
        self.bytes_max = self.bytes_max.min(bytes);
    }

    /// Retains the entries after `index` for a backup. Returns the term at that index.
    pub(crate) fn keep_for_backup(&mut self, now: Instant, backup: u64, index: LogIndex, node: &Node) -> Option<Term> {
        let backups = &mut self.backups;
        let term = node.log().term(index);
        // A backup whose entries are gone has to start again anyway.
        if term.is_none() || backup == 0 {
            backups.remove(&backup);
            return term;
        }
        backups.insert(backup, (now, index));
        if backups.len() > BACKUPS_MAX {
            let silent = backups.iter().min_by_key(|(_, (at, _))| *at).map(|(backup, _)| *backup);
            backups.retain(|backup, _| Some(*backup) != silent);
        }
        term
    }

    /// Drops the beginning of the log, if the log is too large.
    pub(crate) fn compact_if_large(
        &mut self,
        now: Instant,
        node: &Node,
        applying: &Applying,
        is_short_of_disk: bool,
        host: &mut impl Host,
    ) {
        let status = node.status();
        let bytes_max = self.bytes_max;
        // With large entries fewer are kept, so that they take at most half of the configured log
        // size.
        let entries = status.log_last.0 + 1 - status.log_first.0;
        let in_half = u128::from(entries) * u128::from(bytes_max / 2) / u128::from(self.bytes.max(1));
        let retained = RETAINED_ENTRIES.min(u64::try_from(in_half).unwrap_or(u64::MAX));
        let unneeded = LogIndex(applying.applied().0.saturating_sub(retained));
        let droppable = self.droppable(node.peer_progress(), unneeded, node.timing().election_timeout);
        self.backups.retain(|_, (_, index)| index.next() >= status.log_first);
        let of_backups = self.needed_by_backups(now).filter(|_| !is_short_of_disk);
        let droppable = of_backups.map_or(droppable, |index| index.min(droppable));
        if self.bytes <= bytes_max || self.is_compacting {
            return;
        }
        let is_kept = self.bytes <= bytes_max.saturating_add(self.state_bytes).saturating_mul(2);
        // Flushing twice a second for the whole transfer would leave many small files.
        if is_kept && droppable < unneeded && droppable < status.log_first {
            return;
        }
        host.request_flush();
        let flushed = LogIndex(applying.stored().0.saturating_sub(retained));
        let up_to = if is_kept { flushed.min(droppable) } else { flushed };
        if status.installing_snapshot || up_to < status.log_first {
            return;
        }
        self.compact_through(up_to, node, host);
    }

    pub(super) fn compact_through(&mut self, up_to: LogIndex, node: &Node, host: &mut impl Host) {
        if let Some(term) = node.log().term(up_to) {
            self.is_compacting = true;
            host.compact(LogPosition { term, index: up_to });
        }
    }

    /// Returns the last entry that may be dropped, given that everything up to `unneeded` would be
    /// dropped without followers that catch up.
    fn droppable(
        &mut self,
        peers: impl Iterator<Item = PeerProgress>,
        unneeded: LogIndex,
        heard: Duration,
    ) -> LogIndex {
        let (before, mut droppable) = (std::mem::take(&mut self.catching_up), unneeded);
        for peer in peers.filter(|peer| peer.heard) {
            let is_known = before.contains(&peer.id);
            let is_behind = peer.replication == Replication::Snapshot || (is_known && peer.matched < unneeded);
            if is_behind && peer.silent_for < if is_known { SILENCE_MAX } else { heard } {
                self.catching_up.insert(peer.id);
                droppable = droppable.min(peer.matched);
            }
        }
        droppable
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn droppable(retention: &mut LogSpace, replication: Replication, matched: u64, silent_s: u64) -> u64 {
        let peer = PeerProgress {
            id: NodeId(2),
            replication,
            matched: LogIndex(matched),
            next: LogIndex(matched + 1),
            inflight_messages: 0,
            inflight_bytes: 0,
            heard: true,
            silent_for: Duration::from_secs(silent_s),
            repair: None,
            lost: false,
        };
        retention.droppable([peer].into_iter(), LogIndex(1000), Duration::from_secs(1)).0
    }

    #[test]
    fn the_log_is_kept_from_a_snapshot_until_the_follower_has_caught_up() {
        let retention = &mut LogSpace::default();
        assert_eq!(droppable(retention, Replication::Replicate, 10, 0), 1000, "it is only slow");
        assert_eq!(droppable(retention, Replication::Snapshot, 10, 0), 10);
        assert_eq!(droppable(retention, Replication::Snapshot, 10, 20), 10, "its link is saturated");
        assert_eq!(droppable(retention, Replication::Replicate, 600, 0), 600);
        assert_eq!(droppable(retention, Replication::Replicate, 1200, 0), 1000);
        assert_eq!(droppable(retention, Replication::Replicate, 900, 0), 1000, "it had caught up");
    }

    #[test]
    fn nothing_is_kept_for_a_follower_that_is_down() {
        let retention = &mut LogSpace::default();
        assert_eq!(droppable(retention, Replication::Snapshot, 10, 2), 1000);
        assert_eq!(droppable(retention, Replication::Snapshot, 10, 0), 10);
        assert_eq!(droppable(retention, Replication::Snapshot, 10, 30), 1000);
    }
}
