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

use crate::consensus::driver::{Driver, Host};
use raft::{Instant, LogIndex, LogPosition, NodeId, PeerProgress, Replication, Term};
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

/// The followers and backups for which the log is kept.
#[derive(Debug, Default)]
pub(crate) struct LogRetention {
    /// The followers that needed a snapshot and have not caught up since.
    catching_up: BTreeSet<NodeId>,
    /// When each backup has last asked, and the last entry that it had.
    backups: BTreeMap<u64, (Instant, LogIndex)>,
    /// The size of the state at the last sample.
    pub(crate) state_bytes: u64,
}

impl LogRetention {
    /// Returns the last entry that all backups have.
    pub(super) fn needed_by_backups(&self, now: Instant) -> Option<LogIndex> {
        self.backups.values().filter(|(at, _)| now.since(*at) < BACKUP_SILENCE_MAX).map(|(_, index)| *index).min()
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

impl<H: Host> Driver<H> {
    /// Lowers the size above which the log is compacted, for a volume that has turned out to be small.
    pub(crate) fn retain_log_up_to(&mut self, bytes: u64) {
        self.config.log_retained_bytes = self.config.log_retained_bytes.min(bytes);
    }

    /// Retains the entries after `index` for a backup. Returns the term at that index.
    pub(crate) fn keep_log_for_backup(&mut self, now: Instant, backup: u64, index: LogIndex) -> Option<Term> {
        let backups = &mut self.retention.backups;
        let term = self.node.log().term(index);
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
    pub(crate) fn compact_log(&mut self, now: Instant) {
        let (status, bytes_max) = (self.node.status(), self.config.log_retained_bytes);
        // With large entries fewer are kept, so that they take at most half of the configured log
        // size.
        let entries = status.log_last.0 + 1 - status.log_first.0;
        let in_half = u128::from(entries) * u128::from(bytes_max / 2) / u128::from(self.log_bytes.max(1));
        let retained = RETAINED_ENTRIES.min(u64::try_from(in_half).unwrap_or(u64::MAX));
        let unneeded = LogIndex(self.applied.0.saturating_sub(retained));
        let droppable = self.retention.droppable(self.node.peer_progress(), unneeded, self.config.election_timeout);
        self.retention.backups.retain(|_, (_, index)| index.next() >= status.log_first);
        let of_backups = self.retention.needed_by_backups(now).filter(|_| self.space.low_disks.is_empty());
        let droppable = of_backups.map_or(droppable, |index| index.min(droppable));
        if self.log_bytes <= bytes_max || self.compacting {
            return;
        }
        let is_kept = self.log_bytes <= bytes_max.saturating_add(self.retention.state_bytes).saturating_mul(2);
        // Flushing twice a second for the whole transfer would leave many small files.
        if is_kept && droppable < unneeded && droppable < status.log_first {
            return;
        }
        self.host.request_flush();
        let flushed = LogIndex(self.flushed.min(self.applied).0.saturating_sub(retained));
        let up_to = if is_kept { flushed.min(droppable) } else { flushed };
        if status.installing_snapshot || up_to < status.log_first {
            return;
        }
        self.compact_log_through(up_to);
    }

    pub(super) fn compact_log_through(&mut self, up_to: LogIndex) {
        if let Some(term) = self.node.log().term(up_to) {
            self.compacting = true;
            self.host.compact(LogPosition { term, index: up_to });
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn droppable(retention: &mut LogRetention, replication: Replication, matched: u64, silent_s: u64) -> u64 {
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
        let retention = &mut LogRetention::default();
        assert_eq!(droppable(retention, Replication::Replicate, 10, 0), 1000, "it is only slow");
        assert_eq!(droppable(retention, Replication::Snapshot, 10, 0), 10);
        assert_eq!(droppable(retention, Replication::Snapshot, 10, 20), 10, "its link is saturated");
        assert_eq!(droppable(retention, Replication::Replicate, 600, 0), 600);
        assert_eq!(droppable(retention, Replication::Replicate, 1200, 0), 1000);
        assert_eq!(droppable(retention, Replication::Replicate, 900, 0), 1000, "it had caught up");
    }

    #[test]
    fn nothing_is_kept_for_a_follower_that_is_down() {
        let retention = &mut LogRetention::default();
        assert_eq!(droppable(retention, Replication::Snapshot, 10, 2), 1000);
        assert_eq!(droppable(retention, Replication::Snapshot, 10, 0), 10);
        assert_eq!(droppable(retention, Replication::Snapshot, 10, 30), 1000);
    }
}
