//! Estimates how much space a compaction would free (`docs/decisions/0043-holds.md`).

use super::reader::{StateReader, progress};
use crate::state::engine::rocks::RocksEngine;
use crate::state::engine::{Engine, Table};
use crate::state::error::StateError;
use crate::state::tables::{layout, meta};

/// An estimate divides the history into about this many parts of equal size.
const PARTS: u64 = 32;

/// Some revisions in ascending order, each with the size of the rows that a compaction to it makes dead. That
/// includes the rows that are already dead, but still take space.
#[derive(Debug, Clone, Default)]
pub struct HistorySize(Vec<(u64, u64)>);

impl HistorySize {
    /// Samples a function that never decreases. It bisects by size, because one revision may hold most of the history.
    pub fn sample(compacted: u64, newest: u64, dead_bytes: impl Fn(u64) -> u64) -> HistorySize {
        let point = |revision| (revision, dead_bytes(revision));
        let mut points = vec![point(compacted)];
        let mut later = vec![point(newest)];
        let part_bytes = later[0].1 / PARTS;
        while let (Some(&(from, from_bytes)), Some(&(to, to_bytes))) = (points.last(), later.last()) {
            if to > from + 1 && to_bytes > from_bytes + part_bytes {
                later.push(point(from.midpoint(to)));
            } else {
                points.extend(later.pop());
            }
        }
        HistorySize(points)
    }

    /// Returns how much a compaction to this revision frees at least.
    #[must_use]
    pub fn freed_by(&self, revision: u64) -> u64 {
        self.0.iter().rfind(|(sampled, _)| *sampled <= revision).map_or(0, |(_, bytes)| *bytes)
    }

    /// Returns the first sampled revision to which a compaction frees this much.
    #[must_use]
    pub fn revision_freeing(&self, bytes: u64) -> Option<u64> {
        self.0.iter().find(|(_, freed)| *freed >= bytes).map(|(revision, _)| *revision)
    }
}

impl StateReader<RocksEngine> {
    /// Estimates the size of the history from the indexes of the files.
    pub fn history_size(&self) -> Result<HistorySize, StateError> {
        let database = self.engine().database();
        let flushed = progress(self.engine().load_durable(Table::Meta, meta::PROGRESS)?.as_ref())?.revision;
        let newest = self.revision().max(flushed);
        let changes =
            |revision| database.approximate_bytes(Table::Changes, &[], &layout::change_key(revision, u32::MAX));
        let records = |revision| {
            database.approximate_bytes(
                Table::Changes,
                &layout::superseded_key(0, 0),
                &layout::superseded_key(revision, u32::MAX),
            )
        };
        // Neither of these is ordered by revision, so each is divided in proportion.
        let by_key = database.files(Table::History)?.bytes;
        let unflushed = self.statistics()?.memtable_bytes;
        let all_changes = changes(newest);
        Ok(HistorySize::sample(self.compacted_revision(), newest, |revision| {
            let changes = changes(revision);
            changes
                + records(revision)
                + share(by_key, changes, all_changes)
                + share(unflushed, revision.saturating_sub(flushed), newest - flushed)
        }))
    }
}

fn share(total: u64, part: u64, whole: u64) -> u64 {
    u64::try_from(u128::from(total) * u128::from(part) / u128::from(whole.max(1))).unwrap_or(total)
}
