//! The parts of a purge that need RocksDB (`state/purge.rs`).

use super::{Database, KeySpan};
use crate::state::engine::{EngineError, Table};
use rocksdb::{BottommostLevelCompaction, CompactOptions};
use std::collections::BTreeSet;
use std::path::PathBuf;

impl Database {
    /// Returns a sequence number that is higher than that of every existing snapshot, or equal to it if the
    /// snapshot sees all rows.
    pub(in crate::state) fn sequence(&self) -> u64 {
        self.db.latest_sequence_number()
    }

    /// Whether a snapshot still keeps rows that were overwritten up to this sequence number.
    pub(in crate::state) fn has_snapshot_before(&self, sequence: u64) -> Result<bool, EngineError> {
        let oldest = self.db.property_int_value("rocksdb.oldest-snapshot-sequence");
        // RocksDB reports zero if there is no snapshot.
        Ok(oldest
            .map_err(|source| self.error("read a property", source))?
            .is_some_and(|it| (1..sequence).contains(&it)))
    }

    /// Like [`rewrite`](Database::rewrite), but rewrites the lowest level in any case.
    pub(in crate::state) fn rewrite_completely(&self, table: Table, span: &KeySpan) {
        let mut options = CompactOptions::default();
        options.set_exclusive_manual_compaction(false);
        options.set_bottommost_level_compaction(BottommostLevelCompaction::Force);
        self.db.compact_range_cf_opt(self.family(table), Some(&span.first), Some(&span.last), &options);
    }

    /// Returns the paths of the table files that are in use.
    pub(in crate::state) fn live_paths(&self) -> Result<BTreeSet<PathBuf>, EngineError> {
        let files = self.db.live_files().map_err(|source| self.error("list the files", source))?;
        Ok(files.iter().map(|file| self.directory().join(file.name.trim_start_matches('/'))).collect())
    }
}
