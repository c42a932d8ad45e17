//! Freeing the space of rows that compaction has made dead.
//!
//! Compaction sets the oldest revision C that can be read. Then a row's own key tells whether the
//! row is dead. A value is dead if it was superseded at or before C, and a change is dead if
//! its revision is before C. So dropping a row needs no look-up, and a
//! compaction filter drops dead rows whenever RocksDB compacts files. RocksDB compacts rows at the
//! bottom level again only if new rows arrive above them. To free the dead rows at the bottom
//! level, a [`Reclaimer`] goes through the tables.
//!
//! - `changes` has two regions, the changes and the superseded records (`tables/history.rs`). The
//!   files of each region fill up in the order of revisions. Dead files are dropped whole, without
//!   reading them, a few at a time. At most about one file in each region is left for RocksDB to
//!   compact.
//! - `history` is rewritten one span of keys at a time, without its dead rows. Such a *pass* over
//!   the table writes all live rows again. So a pass begins only when at least a third of the
//!   revisions are dead, or an hour after the last pass. The pass includes `current` if many keys
//!   were deleted.
//!
//! **Safety** comes from the order of the steps. First C becomes durable: otherwise a node that
//! loses its memtables would find holes at revisions that it believes are readable. Then readers
//! refuse revisions older than C, and check their revision again after they have read. Only then
//! may rows be dropped ([`Engine::discard`]), except those that a running scan has pinned (`pin`).
//! A snapshot of RocksDB does not protect dead rows from the filter. That is why readers check
//! twice, and why scans pin their revision.
//!
//! All decisions in this module use the revision up to which the engine may discard rows, not the
//! compacted revision. A pin can hold the discard revision below the compacted revision. So rows
//! that a pin keeps count as live. When the pin is released, they count as if they had been
//! compacted at that moment.
//!
//! **Throttling** keeps RocksDB compactions from disturbing clients. Every row of `history` and
//! `changes` that RocksDB compacts passes through the filter, which sleeps for seven eighths of the
//! time. No RocksDB compaction, automatic or manual, therefore keeps a processor busy for long. The
//! filter sleeps less as more is written (`engine/throttle.rs`) and as RocksDB's backlog grows, and
//! does not sleep at all while disk space is short ([`StateReader::pace_merges`]). RocksDB has an
//! additional thread, so that one long compaction does not hold up the compactions of the other tables.
//!
//! In addition to this throttling, each step of the reclaimer is small, and the caller pauses
//! between steps. Files are small and written to disk evenly (see `engine::rocks`), because an
//! fsync of the log waits for other disk traffic. After an MVCC compaction, each node waits for a
//! different delay before it starts to reclaim space. Manual compactions run concurrently with
//! automatic compactions, on the same few threads.
//!
//! All databases of a process share RocksDB's threads, so a sleeping RocksDB compaction of one
//! database blocks the other databases. Once a database has been replaced by another, its RocksDB
//! compactions therefore no longer sleep.
//!
//! Limitations:
//!
//! - Dead rows in files that receive no writes are removed only by the hourly pass.
//! - The reclaimer does not know which spans have dead rows, so a pass also rewrites spans that
//!   have no dead rows.

use super::engine::rocks::{KeySpan, RocksEngine, RocksStatistics};
use super::engine::throttle::{SLEEP_FACTOR, Throttle, ThrottledWork};
use super::engine::{Engine, Table};
use super::error::StateError;
use super::read::reader::StateReader;
use super::tables::layout;
use rocksdb::CompactionDecision;
use rocksdb::compaction_filter::CompactionFilter;
use rocksdb::compaction_filter_factory::{CompactionFilterContext, CompactionFilterFactory};
use std::collections::VecDeque;
use std::ffi::CStr;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

/// Bytes that one step rewrites or drops, approximately. That is a tenth of a second of one
/// thread's work, or most of a second if RocksDB compactions are throttled.
pub(super) const STEP_BYTES: u64 = 8 << 20;
/// The pause after each step. It is shorter if there are too many steps.
const STEP_INTERVAL: Duration = Duration::from_millis(500);
/// The pause after a step that only drops files. Such steps must keep up with the fastest writes.
const DROP_INTERVAL: Duration = Duration::from_millis(50);
/// The longest total of the pauses between all planned steps.
const PAUSES_MAX: Duration = Duration::from_secs(1800);
/// A table of up to this size is rewritten whenever it may have a dead row.
const SMALL_TABLE_BYTES: u64 = 64 << 20;
/// The shortest time between two flushes that make a compaction durable.
const FLUSH_INTERVAL: Duration = Duration::from_secs(5);
/// The longest time that dead rows stay at the bottom of `history`, apart from the duration of a
/// pass.
const PASS_INTERVAL_MAX: Duration = Duration::from_secs(3600);
/// RocksDB compactions are fully throttled up to this many files at level 0. RocksDB starts to
/// compact level 0 at 8 files, and that compaction must reach full speed before 8 more files have
/// arrived. Otherwise the next one starts at once, and the reclaimer and the compactions of lower
/// levels never get their turn.
const LEVEL0_FILES_THROTTLED_MAX: u64 = 7;
/// RocksDB compactions are throttled up to this many bytes of pending compaction. RocksDB slows
/// writers down at 64 GiB.
const PENDING_BYTES_THROTTLED_MAX: u64 = 4 << 30;
/// From this many files at level 0 on, the reclaimer adds no work. RocksDB starts to compact them
/// at 8, and slows writers down at 24.
const LEVEL0_FILES_BUSY: u64 = 18;
/// A pass includes `current` if more than one in this many of its rows is a tombstone. Rewriting
/// moves the tombstones down to the rows that they delete.
const DELETED_SHARE: u64 = 64;
/// Up to this size of `current`, a single tombstone is enough to include it in a pass.
const DELETES_CHEAP_BYTES: u64 = 1 << 30;

/// Whether no read at `compacted` or later needs this row.
pub(crate) fn is_dead(table: Table, key: &[u8], compacted: u64) -> bool {
    match table {
        Table::Meta | Table::Current => false,
        // A malformed row is kept, so that a reader finds and reports it.
        Table::History => layout::split_history_key(key).is_ok_and(|(_, superseded_at)| superseded_at <= compacted),
        Table::Changes => match layout::superseded_at(key) {
            Some(superseded_at) => superseded_at <= compacted,
            None => key.first_chunk::<8>().is_some_and(|revision| u64::from_be_bytes(*revision) < compacted),
        },
    }
}

/// Whether a row belongs to the second region of `changes`.
pub(crate) fn is_superseded_record(table: Table, key: &[u8]) -> bool {
    table == Table::Changes && layout::superseded_at(key).is_some()
}

/// The spans of `changes` in which all rows are dead at `compacted`, which must not be zero.
fn dead_changes(compacted: u64) -> [KeySpan; 2] {
    let span = |first: &[u8], last: &[u8]| KeySpan { first: first.to_vec(), last: last.to_vec() };
    [
        span(&[], &layout::change_key(compacted - 1, u32::MAX)),
        span(&layout::superseded_key(0, 0), &layout::superseded_key(compacted, u32::MAX)),
    ]
}

/// The revision up to which RocksDB may drop rows, shared with its filters.
#[derive(Debug, Clone, Default)]
pub(super) struct Horizon(Arc<AtomicU64>);

impl Horizon {
    pub(super) fn get(&self) -> u64 {
        self.0.load(Ordering::Acquire)
    }

    pub(super) fn advance(&self, revision: u64) {
        self.0.fetch_max(revision, Ordering::AcqRel);
    }
}

/// Creates one filter for each RocksDB compaction of a table.
pub(super) struct DeadRowFilters {
    pub(super) table: Table,
    pub(super) horizon: Horizon,
    pub(super) throttle: Throttle,
}

/// Drops the dead rows during one RocksDB compaction. It reads the horizon again for each row,
/// because the flush that makes an MVCC compaction durable often triggers a RocksDB compaction.
/// With a fixed horizon, RocksDB would rewrite all the rows that become dead a moment later.
pub(super) struct DeadRowFilter {
    table: Table,
    horizon: Horizon,
    work: ThrottledWork,
}

impl CompactionFilterFactory for DeadRowFilters {
    type Filter = DeadRowFilter;

    fn create(&mut self, _context: CompactionFilterContext) -> DeadRowFilter {
        let work = ThrottledWork::new(self.throttle.clone());
        DeadRowFilter { table: self.table, horizon: self.horizon.clone(), work }
    }

    fn name(&self) -> &CStr {
        c"raftkv dead rows"
    }
}

impl CompactionFilter for DeadRowFilter {
    fn filter(&mut self, _level: u32, key: &[u8], value: &[u8]) -> CompactionDecision {
        self.work.row(key.len() + value.len());
        if is_dead(self.table, key, self.horizon.get()) { CompactionDecision::Remove } else { CompactionDecision::Keep }
    }

    fn name(&self) -> &CStr {
        c"raftkv dead rows"
    }
}

/// The result of one step of a [`Reclaimer`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Reclaimed {
    /// There was nothing to do.
    Nothing,
    /// RocksDB has more urgent work. Try again in about a second.
    Later,
    /// A step was done, and there may be more.
    Step {
        /// How long to pause before the next step.
        rest: Duration,
    },
}

/// One step of freeing space in `changes`.
#[derive(Debug)]
enum DropChanges {
    /// Drop the files within a span. All their rows are dead.
    Files(KeySpan),
    /// Drop the last files within a span of dead rows, and compact the file that is partly dead.
    Rest(KeySpan),
}

/// Frees the space of dead rows in a node's tables, step by step. It has no state that must survive
/// a restart.
#[derive(Debug)]
pub struct Reclaimer {
    /// The database that the plans below are for. Installing a snapshot replaces it.
    directory: PathBuf,
    drops: VecDeque<DropChanges>,
    /// Spans that this pass still has to rewrite.
    rewrites: VecDeque<(Table, KeySpan)>,
    /// How long to pause after each step.
    pause: Duration,
    /// How long to wait after a new compaction before starting on it.
    delay: Duration,
    /// The durable compacted revision, as of the last step.
    durable: u64,
    /// When to make a newer compaction durable.
    flush_at: Option<Instant>,
    /// When a compaction was last made durable.
    flushed_at: Option<Instant>,
    /// The revision up to which freeing the rows of `changes` has been planned.
    changes_freed: u64,
    pass: Pass,
}

/// The last pass through `history`.
#[derive(Debug, Clone, Copy)]
struct Pass {
    /// The discard revision at that time. Rows that died later may still be there.
    compacted: u64,
    /// When it began.
    began_at: Instant,
    /// Whether dead rows may be left from before this pass: it is unknown how far the process got
    /// before its restart.
    may_have_left_rows: bool,
}

impl Pass {
    /// Whether another pass is worth its cost.
    fn is_due(&self, now: Instant, compacted: u64, newest: u64, table_bytes: u64) -> bool {
        let dead = compacted.saturating_sub(self.compacted);
        let kept = newest.saturating_sub(compacted);
        let may_help = dead > 0 || (self.may_have_left_rows && compacted > 0);
        let costs_little = table_bytes <= SMALL_TABLE_BYTES;
        let is_worth_it = dead > 0 && dead >= kept / 2;
        let is_overdue = now.saturating_duration_since(self.began_at) >= PASS_INTERVAL_MAX;
        may_help && (costs_little || is_worth_it || is_overdue)
    }
}

impl Reclaimer {
    /// Creates a reclaimer that knows of no earlier passes. It starts `delay` after it notices a
    /// compaction. All nodes compact at the same moment, so each node gets a different delay. The
    /// nodes then do not all reclaim space at once, and a write finds a quorum that is not busy.
    #[must_use]
    pub fn new(now: Instant, delay: Duration) -> Reclaimer {
        Reclaimer {
            directory: PathBuf::new(),
            drops: VecDeque::new(),
            rewrites: VecDeque::new(),
            pause: STEP_INTERVAL,
            delay,
            durable: 0,
            flush_at: None,
            flushed_at: None,
            changes_freed: 0,
            pass: Pass { compacted: 0, began_at: now, may_have_left_rows: true },
        }
    }

    /// Does the next step, if there is one. Blocks while RocksDB flushes or rewrites: about a
    /// second when its compactions are throttled, and longer if there are many newer rows above the
    /// span. Do not call it on a thread that others wait for. `now` is the caller's monotonic
    /// clock.
    ///
    /// # Errors
    /// When the engine fails, or a row of `meta` is damaged.
    pub fn step(&mut self, reader: &StateReader<RocksEngine>, now: Instant) -> Result<Reclaimed, StateError> {
        let engine = reader.engine();
        let is_another = self.directory != engine.directory();
        if is_another {
            *self = Reclaimer { directory: engine.directory().to_owned(), ..Reclaimer::new(now, self.delay) };
        }
        reader.expire_old_pins(now);
        self.release(reader, now)?;
        let discard_before = engine.discard_before();
        if is_another {
            self.pass.compacted = discard_before;
        }
        self.plan(reader, discard_before, now)?;
        if self.drops.is_empty() && self.rewrites.is_empty() {
            return Ok(Reclaimed::Nothing);
        }
        let statistics = engine.statistics()?;
        if statistics.level0_files_max >= LEVEL0_FILES_BUSY || statistics.is_behind() {
            return Ok(Reclaimed::Later);
        }
        // Steps on `changes` cost almost nothing, so they do not wait for the end of a pass.
        match self.drops.pop_front() {
            Some(DropChanges::Files(span)) => {
                engine.database().delete_files(Table::Changes, &span)?;
                return Ok(Reclaimed::Step { rest: self.pause.min(DROP_INTERVAL) });
            }
            Some(DropChanges::Rest(span)) => {
                engine.database().delete_files(Table::Changes, &span)?;
                engine.database().rewrite(Table::Changes, &span);
            }
            None => self.rewrites.pop_front().iter().for_each(|(table, span)| engine.database().rewrite(*table, span)),
        }
        Ok(Reclaimed::Step { rest: self.pause })
    }

    /// Tells the engine which rows it may drop. Makes the newest compaction durable when its delay
    /// is over.
    fn release(&mut self, reader: &StateReader<RocksEngine>, now: Instant) -> Result<(), StateError> {
        let compacted = reader.release()?;
        if compacted > self.durable {
            // Another flush made a compaction durable. A newer compaction gets a delay of its own.
            (self.durable, self.flush_at) = (compacted, None);
        }
        if reader.compacted_revision() == compacted {
            return Ok(());
        }
        let earliest = self.flushed_at.map_or(now, |at| at + FLUSH_INTERVAL).max(now + self.delay);
        if now < *self.flush_at.get_or_insert(earliest) {
            return Ok(());
        }
        // Rows may be dropped only once the compaction that made them dead is durable.
        self.flushed_at = Some(now);
        reader.flush(true)?;
        (self.durable, self.flush_at) = (reader.release()?, None);
        Ok(())
    }

    /// Plans the next steps: for `changes` at once, for the other tables when the last pass is
    /// done. Rows that are dead at `compacted` may be dropped.
    fn plan(&mut self, reader: &StateReader<RocksEngine>, compacted: u64, now: Instant) -> Result<(), StateError> {
        let engine = reader.engine();
        if compacted > self.changes_freed {
            self.changes_freed = compacted;
            let (files, dead) = (engine.database().spans(Table::Changes, STEP_BYTES)?, dead_changes(compacted));
            self.drops.clear();
            for KeySpan { first, last } in &dead {
                let ends = files.iter().map(|span| &span.last).filter(|end| (first..=last).contains(end));
                self.drops
                    .extend(ends.map(|end| DropChanges::Files(KeySpan { first: first.clone(), last: end.clone() })));
            }
            self.drops.extend(dead.map(DropChanges::Rest));
            self.pause = pause_between(self.drops.len() + self.rewrites.len());
        }
        if compacted == 0 || !self.rewrites.is_empty() {
            return Ok(());
        }
        let files = engine.database().files(Table::History)?;
        if self.pass.is_due(now, compacted, reader.revision(), files.bytes) {
            self.pass = Pass { compacted, began_at: now, may_have_left_rows: false };
            self.push_spans(Table::History, engine.database().spans(Table::History, STEP_BYTES)?);
            let current = engine.database().files(Table::Current)?;
            let is_cheap = current.deletes > 0 && current.bytes <= DELETES_CHEAP_BYTES;
            if is_cheap || current.deletes > current.rows / DELETED_SHARE {
                self.push_spans(Table::Current, engine.database().spans(Table::Current, STEP_BYTES)?);
            }
            self.pause = pause_between(self.drops.len() + self.rewrites.len());
        }
        Ok(())
    }

    fn push_spans(&mut self, table: Table, spans: Vec<KeySpan>) {
        self.rewrites.extend(spans.into_iter().map(|span| (table, span)));
    }
}

/// The pause between steps, if there are this many.
fn pause_between(steps: usize) -> Duration {
    u32::try_from(steps).map_or(Duration::ZERO, |steps| PAUSES_MAX / steps.max(1)).min(STEP_INTERVAL)
}

impl<E: Engine> StateReader<E> {
    /// Tells the engine which rows it may drop: those that are dead at the durable compacted
    /// revision, except pinned ones. From then on readers refuse revisions before it. Returns that
    /// revision, or zero if nothing is compacted.
    ///
    /// # Errors
    /// When the engine fails, or the row is damaged.
    pub fn release(&self) -> Result<u64, StateError> {
        let compacted = self.durably_compacted()?;
        self.publish_compacted(compacted);
        self.discard(compacted);
        Ok(compacted)
    }
}

impl StateReader<RocksEngine> {
    /// Throttles RocksDB compactions of `history` and `changes`, unless RocksDB is behind. Call it
    /// about once a second with current statistics; before the first call, compactions are not
    /// throttled. When disk space is short, call [`hurry_merges`](Self::hurry_merges) instead.
    pub fn pace_merges(&self, statistics: &RocksStatistics) {
        self.engine().database().throttle_merges(sleep_factor(statistics));
    }

    /// Returns the size of the files with the latest version of each key. Deleting all keys writes at
    /// most about this much history.
    ///
    /// # Errors
    /// Fails if RocksDB cannot list its files.
    pub fn current_bytes(&self) -> Result<u64, StateError> {
        Ok(self.engine().database().files(Table::Current)?.bytes)
    }

    /// Returns the size of all files of the database, including those that RocksDB is still writing.
    ///
    /// # Errors
    /// Fails if the directory cannot be listed.
    pub fn directory_bytes(&self) -> std::io::Result<u64> {
        let files = std::fs::read_dir(self.engine().directory())?;
        Ok(files.filter_map(|file| file.ok()?.metadata().ok()).map(|file| file.len()).sum())
    }

    /// Stops throttling RocksDB compactions.
    pub fn hurry_merges(&self) {
        self.engine().database().throttle_merges(0);
    }
}

/// Returns the sleep factor, which falls by one for each additional level-0 file. A jump to full
/// speed would take a processor away from clients.
fn sleep_factor(statistics: &RocksStatistics) -> u32 {
    if statistics.compaction_pending_bytes > PENDING_BYTES_THROTTLED_MAX || statistics.is_behind() {
        return 0;
    }
    let further = statistics.level0_files_max.saturating_sub(LEVEL0_FILES_THROTTLED_MAX);
    SLEEP_FACTOR.saturating_sub(further.try_into().unwrap_or(u32::MAX))
}

/// Totals over the files of one table.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(super) struct TableFiles {
    pub(super) bytes: u64,
    pub(super) rows: u64,
    pub(super) deletes: u64,
}

#[cfg(test)]
mod tests {
    use super::*;

    fn history(superseded_at: u64) -> Vec<u8> {
        let mut key = Vec::new();
        layout::history_key(b"k", superseded_at, &mut key);
        key
    }

    #[test]
    fn rows_needed_at_the_oldest_readable_revision_are_not_dead() {
        assert!(is_dead(Table::History, &history(7), 7));
        assert!(!is_dead(Table::History, &history(8), 7));
        assert!(is_dead(Table::Changes, &layout::change_key(6, u32::MAX), 7));
        assert!(!is_dead(Table::Changes, &layout::change_key(7, 0), 7));
        assert!(!is_dead(Table::Current, b"", u64::MAX) && !is_dead(Table::Meta, b"", u64::MAX));
    }

    #[test]
    fn a_running_merge_uses_a_horizon_that_advances() {
        let horizon = Horizon::default();
        let context = CompactionFilterContext { is_full_compaction: false, is_manual_compaction: false };
        let mut filters =
            DeadRowFilters { table: Table::History, horizon: horizon.clone(), throttle: Throttle::default() };
        let mut filter = filters.create(context);
        let mut is_dropped = || matches!(filter.filter(0, &history(7), b""), CompactionDecision::Remove);
        assert!(!is_dropped());
        horizon.advance(7);
        assert!(is_dropped());
    }

    #[test]
    fn merges_are_throttled_unless_they_fall_behind() {
        let calm = RocksStatistics { level0_files_max: LEVEL0_FILES_THROTTLED_MAX, ..RocksStatistics::default() };
        let with_files = |level0_files_max| sleep_factor(&RocksStatistics { level0_files_max, ..calm });
        assert_eq!([0, 7, 8, 13, LEVEL0_FILES_BUSY].map(with_files), [7, 7, 6, 1, 0]);
        assert_eq!(with_files(14), 0, "a compaction of 8 files must be able to finish before 8 more arrive");
        assert_eq!(
            sleep_factor(&RocksStatistics { compaction_pending_bytes: PENDING_BYTES_THROTTLED_MAX + 1, ..calm }),
            0
        );
        assert_eq!(sleep_factor(&RocksStatistics { delayed_write_bytes_per_second: 1, ..calm }), 0);
        assert_eq!(sleep_factor(&RocksStatistics { write_stopped: true, ..calm }), 0);
    }

    #[test]
    fn a_malformed_row_is_kept() {
        assert!(!is_dead(Table::History, b"short", u64::MAX));
        assert!(!is_dead(Table::Changes, b"short", u64::MAX));
    }

    #[test]
    fn steps_are_half_a_second_apart_unless_there_are_too_many() {
        assert_eq!(pause_between(0), STEP_INTERVAL);
        assert_eq!(pause_between(3600), STEP_INTERVAL);
        // The steps for 100 GiB.
        let many = pause_between(12_800);
        assert!(many < STEP_INTERVAL && many * 12_800 <= PAUSES_MAX && many > Duration::from_millis(100), "{many:?}");
    }

    #[test]
    fn a_pass_begins_when_it_is_worth_its_cost_or_after_an_hour() {
        let start = Instant::now();
        let large = SMALL_TABLE_BYTES + 1;
        let pass = Pass { compacted: 1000, began_at: start, may_have_left_rows: false };
        assert!(!pass.is_due(start, 1000, 5000, 1), "nothing is dead");
        assert!(pass.is_due(start, 1001, 5000, 1), "it costs next to nothing");
        assert!(!pass.is_due(start, 1001, 5000, large));
        assert!(!pass.is_due(start, 2000, 5000, large), "a thousand are dead, three thousand are kept");
        assert!(pass.is_due(start, 3000, 5000, large));
        let later = start + PASS_INTERVAL_MAX;
        assert!(pass.is_due(later, 1001, 5000, large));
        assert!(!pass.is_due(later, 1000, 5000, large));
        let first = Pass { may_have_left_rows: true, ..pass };
        assert!(!first.is_due(start, 1000, 5000, large) && first.is_due(start, 1000, 5000, 1));
        assert!(first.is_due(later, 1000, 5000, large), "dead rows may be left from before");
        assert!(!Pass { compacted: 0, ..first }.is_due(later, 0, 5000, 1), "nothing was ever compacted");
    }
}
