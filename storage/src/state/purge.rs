//! Removes every compacted value from the files of a database (`docs/decisions/0037-purge.md`).
//!
//! The reclaimer frees space, and leaves dead rows where removing them would cost more than it gains. A *purge*
//! rewrites all files of all tables instead. That also drops the overwritten versions of rows in `current` and
//! `meta`, provided that no snapshot of RocksDB can still see them.

use super::reclaim::STEP_BYTES;
use crate::state::engine::rocks::{KeySpan, RocksEngine};
use crate::state::engine::{Engine, Table};
use crate::state::error::StateError;
use crate::state::read::reader::StateReader;
use std::collections::{BTreeSet, VecDeque};
use std::path::PathBuf;

/// A purge of one database, which advances step by step.
#[derive(Debug)]
pub struct StatePurge {
    revision: u64,
    /// Everything up to this sequence number of RocksDB was flushed when the purge began.
    sequence: u64,
    /// `None` until no reader needs the old rows.
    spans: Option<VecDeque<(Table, KeySpan)>>,
    spans_total: usize,
    /// The files that were in use before the first span was rewritten.
    old_files: BTreeSet<PathBuf>,
    /// The files that were no longer in use after the last span, and still exist.
    replaced_files: Option<Vec<PathBuf>>,
}

/// What a purge does next.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum PurgeProgress {
    /// It waits for reads that still use the old rows or files.
    Waiting,
    /// It rewrites further files, and has done this percentage.
    Rewriting(usize),
    /// No file of the database has a value that is compacted at the purge's revision.
    Done,
}

impl StatePurge {
    /// Begins to purge the values that are compacted now. Blocks during a flush.
    ///
    /// # Errors
    /// Fails if the engine fails.
    pub fn begin(reader: &StateReader<RocksEngine>) -> Result<StatePurge, StateError> {
        let revision = reader.compacted_revision();
        // A compaction is published before it is written.
        while reader.durably_compacted()? < revision {
            reader.flush(true)?;
        }
        reader.flush(true)?;
        let sequence = reader.engine().database().sequence();
        Ok(StatePurge {
            revision,
            sequence,
            spans: None,
            spans_total: 0,
            old_files: BTreeSet::new(),
            replaced_files: None,
        })
    }

    /// Does the next step, which blocks for up to a few seconds. `reader` must be the same as at the start.
    ///
    /// # Errors
    /// Fails if the engine fails.
    pub fn step(&mut self, reader: &StateReader<RocksEngine>) -> Result<PurgeProgress, StateError> {
        let database = reader.engine().database();
        let Some(spans) = &mut self.spans else { return self.plan(reader) };
        if let Some((table, span)) = spans.pop_front() {
            database.rewrite_completely(table, &span);
            reader.check_background_work()?;
            return Ok(PurgeProgress::Rewriting(100 - 100 * spans.len() / self.spans_total));
        }
        let live = database.live_paths()?;
        // RocksDB reports no error if it skips a manual compaction.
        if !self.old_files.is_disjoint(&live) {
            return self.plan(reader);
        }
        // A cursor keeps its files, including files that RocksDB has written and replaced during the purge.
        let replaced = self.replaced_files.get_or_insert_with(|| {
            let files = std::fs::read_dir(reader.engine().directory()).into_iter().flatten().flatten();
            files.map(|file| file.path()).filter(|path| path.extension().is_some_and(|it| it == "sst")).collect()
        });
        replaced.retain(|path| !live.contains(path) && path.exists());
        let is_done = replaced.is_empty() && !self.old_files.iter().any(|path| path.exists());
        Ok(if is_done { PurgeProgress::Done } else { PurgeProgress::Waiting })
    }

    fn plan(&mut self, reader: &StateReader<RocksEngine>) -> Result<PurgeProgress, StateError> {
        let database = reader.engine().database();
        reader.end_pins_for_purge();
        reader.release()?;
        if reader.engine().discard_before() < self.revision || database.has_snapshot_before(self.sequence)? {
            return Ok(PurgeProgress::Waiting);
        }
        self.old_files = database.live_paths()?;
        let mut spans = VecDeque::new();
        for table in Table::ALL {
            spans.extend(database.spans(table, STEP_BYTES)?.into_iter().map(|span| (table, span)));
        }
        self.spans_total = spans.len();
        self.spans = Some(spans);
        Ok(PurgeProgress::Rewriting(0))
    }
}
