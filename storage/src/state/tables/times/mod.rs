//! The times at which the revisions were written (`docs/decisions/0035-times.md`).
//!
//! A *mark* gives the cluster time of a revision, and of the revisions that follow it within
//! [`RESOLUTION_MS`]. The marks are numbered consecutively, and neither their revisions nor their times ever
//! decrease, so a binary search finds a mark by either. A [`Period`] converts cluster time to wall clock
//! time. These rows of `meta` are absent until a leader has set the clock:
//!
//! | key | value |
//! |---|---|
//! | `mark/`, number (8) | the first revision of the mark (8), its cluster time (8) |
//! | `marks` | the fields of [`Marks`] (8 each) |
//! | `periods` | see `periods.rs` |
//!
//! Compaction makes old marks unnecessary. Their rows are removed a few at a time, so that no command
//! takes long.

mod periods;

pub use periods::Doubt;
pub(crate) use periods::{Date, PERIODS, Period, Periods, Reconciled};

use super::meta::{self, take_u64};
use crate::state::engine::{Engine, Table};
use crate::state::error::{CorruptRow, StateError};
use crate::state::tables::layout::LayoutError;
use bytes::Bytes;
use raft::LogIndex;

pub(crate) const MARKS: &[u8] = b"marks";
const MARK_PREFIX: &[u8] = b"mark/";

/// The revisions of one mark were written within less than this time.
pub const RESOLUTION_MS: u64 = 250;
/// The most rows that are removed for each new mark, and for each compaction.
const REMOVED_PER_MARK: u64 = 16;
const REMOVED_PER_COMPACTION: u64 = 1024;

/// The time of some consecutive revisions.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Mark {
    pub(crate) revision: u64,
    pub(crate) time_ms: u64,
}

/// The extent of the marks.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct Marks {
    /// The first mark that has a row.
    stored: u64,
    /// The first mark that is still needed.
    pub(crate) first: u64,
    /// The number of the next mark.
    pub(crate) end: u64,
    /// The revision of mark 0. It was the newest revision at the time of that mark, but was written earlier.
    pub(crate) undated_through: u64,
    /// A revision at this cluster time or later gets a new mark.
    next_at_ms: u64,
}

/// Receives the rows that a command changes.
pub(crate) trait Rows {
    fn put(&mut self, key: &[u8], value: &[u8]);
    fn remove(&mut self, key: &[u8]);
}

/// The state machine's part of the mapping.
#[derive(Debug, Default)]
pub(crate) struct Times {
    marks: Marks,
    periods: Periods,
    /// The marks of the current run, which the engine does not have yet.
    unwritten: Vec<Mark>,
}

impl Times {
    pub(crate) fn load<E: Engine>(engine: &E) -> Result<Times, StateError> {
        let marks = Marks::decode(engine.load(Table::Meta, MARKS)?)?;
        Ok(Times { marks, periods: Periods::decode(engine.load(Table::Meta, PERIODS)?)?, unwritten: Vec::new() })
    }

    /// Called before each run, when the engine has all marks.
    pub(crate) fn begin_run(&mut self) {
        self.unwritten.clear();
    }

    /// Called for the first entry of a term. The cluster time has stood still for an unknown time.
    pub(crate) fn begin_term(&mut self, index: LogIndex, now_ms: u64, rows: &mut impl Rows) {
        if self.periods.begin_term(index, self.marks.end, now_ms) {
            self.marks.next_at_ms = 0;
            self.write(rows);
        }
    }

    /// Applies [`SetClock`](crate::payload::HistoryCommand::SetClock). `now` has the newest revision.
    pub(crate) fn set_clock(
        &mut self,
        index: LogIndex,
        now: Mark,
        offset_ms: i64,
        is_confirmed: bool,
        rows: &mut impl Rows,
    ) {
        if self.periods.set_clock(index, self.marks.end, now.time_ms, offset_ms, is_confirmed) {
            self.marks.next_at_ms = 0;
        }
        if self.marks.end == 0 {
            self.marks.undated_through = now.revision;
            self.add(now, rows);
        }
        self.write(rows);
    }

    /// Applies [`DisputeClock`](crate::payload::HistoryCommand::DisputeClock).
    pub(crate) fn dispute(&mut self, by_ms: u64, rows: &mut impl Rows) {
        self.periods.dispute(by_ms);
        self.write(rows);
    }

    /// Records the first revision of an entry.
    pub(crate) fn record(&mut self, mark: Mark, rows: &mut impl Rows) {
        if self.marks.end > 0 && mark.time_ms >= self.marks.next_at_ms {
            self.add(mark, rows);
            self.marks.next_at_ms = mark.time_ms.saturating_add(RESOLUTION_MS);
            self.remove_unneeded(REMOVED_PER_MARK, rows);
            rows.put(MARKS, &self.marks.encode());
        }
    }

    /// Gives up the marks and the periods that only compacted revisions need.
    pub(crate) fn compact<E: Engine>(
        &mut self,
        engine: &E,
        revision: u64,
        rows: &mut impl Rows,
    ) -> Result<(), StateError> {
        if let Some(needed) = self.marks.last_where(|number| self.mark(engine, number), |it| it.revision <= revision)? {
            self.marks.first = needed;
            self.periods.remove_before(needed);
            self.remove_unneeded(REMOVED_PER_COMPACTION, rows);
            self.write(rows);
        }
        Ok(())
    }

    /// Returns the newest revision that was certainly written by this cluster time, or zero.
    pub(crate) fn written_by<E: Engine>(&self, engine: &E, time_ms: u64, newest: u64) -> Result<u64, StateError> {
        let mark = |number| self.mark(engine, number);
        match self.marks.last_where(mark, |it| it.time_ms.saturating_add(RESOLUTION_MS) <= time_ms)? {
            Some(number) => self.marks.last_revision(number, newest, mark),
            None => Ok(0),
        }
    }

    fn mark<E: Engine>(&self, engine: &E, number: u64) -> Result<Mark, StateError> {
        let first_unwritten = self.marks.end - self.unwritten.len() as u64;
        if let Some(position) = number.checked_sub(first_unwritten) {
            return Ok(self.unwritten[usize::try_from(position).expect("it is a position in a vector")]);
        }
        Ok(Mark::decode(number, engine.load(Table::Meta, &Mark::key(number))?)?)
    }

    fn add(&mut self, mark: Mark, rows: &mut impl Rows) {
        rows.put(&Mark::key(self.marks.end), [mark.revision, mark.time_ms].map(u64::to_be_bytes).as_flattened());
        self.unwritten.push(mark);
        self.marks.end += 1;
    }

    fn remove_unneeded(&mut self, count_max: u64, rows: &mut impl Rows) {
        let end = self.marks.first.min(self.marks.stored + count_max);
        (self.marks.stored..end).for_each(|number| rows.remove(&Mark::key(number)));
        self.marks.stored = end;
    }

    fn write(&self, rows: &mut impl Rows) {
        rows.put(MARKS, &self.marks.encode());
        rows.put(PERIODS, &self.periods.encode());
    }
}

impl Mark {
    pub(crate) fn key(number: u64) -> Vec<u8> {
        meta::numbered(MARK_PREFIX, number)
    }

    pub(crate) fn decode(number: u64, row: Option<Bytes>) -> Result<Mark, CorruptRow> {
        let parse = |mut rest: &[u8]| Ok(Mark { revision: take_u64(&mut rest)?, time_ms: take_u64(&mut rest)? });
        let mark = row.ok_or(LayoutError::Missing).and_then(|row| parse(&row));
        mark.map_err(|cause| CorruptRow::new(Table::Meta, &Mark::key(number), cause))
    }
}

impl Marks {
    /// Returns the last needed mark that `is_before` accepts. It must accept all earlier marks too.
    pub(crate) fn last_where<Error>(
        &self,
        mark: impl Fn(u64) -> Result<Mark, Error>,
        is_before: impl Fn(Mark) -> bool,
    ) -> Result<Option<u64>, Error> {
        let mut unknown = self.first..self.end;
        while !unknown.is_empty() {
            let middle = unknown.start.midpoint(unknown.end);
            unknown = if is_before(mark(middle)?) { middle + 1..unknown.end } else { unknown.start..middle };
        }
        Ok((unknown.start > self.first).then(|| unknown.start - 1))
    }

    /// Returns the last revision of a mark.
    fn last_revision<Error>(
        &self,
        number: u64,
        newest: u64,
        mark: impl Fn(u64) -> Result<Mark, Error>,
    ) -> Result<u64, Error> {
        Ok(if number + 1 < self.end { mark(number + 1)?.revision - 1 } else { newest })
    }

    fn encode(&self) -> Vec<u8> {
        let Marks { stored, first, end, undated_through, next_at_ms } = *self;
        [stored, first, end, undated_through, next_at_ms].map(u64::to_be_bytes).concat()
    }

    pub(crate) fn decode(row: Option<Bytes>) -> Result<Marks, CorruptRow> {
        let parse = |mut rest: &[u8]| {
            let mut next = || take_u64(&mut rest);
            Ok(Marks { stored: next()?, first: next()?, end: next()?, undated_through: next()?, next_at_ms: next()? })
        };
        row.map_or(Ok(Marks::default()), |row| parse(&row)).map_err(|cause| CorruptRow::new(Table::Meta, MARKS, cause))
    }
}
