//! Finds the revision at a wall clock time, and the time of a revision (`tables/times/`).

use super::reader::{StateReader, progress};
use crate::payload::BatchDecoder;
use crate::state::engine::{Engine, Snapshot, Table};
use crate::state::error::ReadError;
use crate::state::tables::meta;
use crate::state::tables::times::{MARKS, Mark, Marks, PERIODS, Period, Periods};
use raft::{Entry, EntryKind};

/// The times of the readable revisions, as of one moment. All times are milliseconds since 1970.
///
/// It holds a snapshot of the engine, so it should not be kept.
#[derive(Debug)]
pub struct Timeline<S> {
    snapshot: S,
    /// Only the marks of readable revisions whose periods have an offset.
    marks: Marks,
    periods: Vec<Period>,
    /// The last revision of those marks.
    newest: u64,
    compacted: u64,
}

/// The start of a timeline.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[expect(clippy::exhaustive_structs, reason = "internal")]
pub struct OldestTime {
    /// The first time that has a readable revision.
    pub time_ms: u64,
    /// Whether earlier revisions were compacted. Otherwise they have no time.
    pub is_compacted: bool,
}

impl<E: Engine> StateReader<E> {
    /// Returns the times of the revisions.
    ///
    /// # Errors
    /// Fails if the rows cannot be read, as do the methods of the result.
    #[doc(hidden)]
    pub fn timeline(&self) -> Result<Timeline<E::Snapshot<'_>>, ReadError> {
        let snapshot = self.engine().snapshot();
        let row = |key| snapshot.load(Table::Meta, key);
        let newest = progress(row(meta::PROGRESS)?.as_ref())?.revision;
        self.publish(newest);
        let compacted = meta::decode_u64(meta::COMPACTED, &row(meta::COMPACTED)?.unwrap_or_default())?;
        let (mut marks, periods) = (Marks::decode(row(MARKS)?)?, Periods::decode(row(PERIODS)?)?.reconciled());
        marks.first = marks.first.max(periods.first().map_or(0, |period| period.first_mark));
        let mut timeline = Timeline { snapshot, marks, periods, newest, compacted };
        if let Some(&Period { offset_ms: None, first_mark, .. }) = timeline.periods.last()
            && first_mark < marks.end
        {
            // Compaction may have passed the start of the period.
            timeline.marks.end = first_mark.max(marks.first);
            timeline.newest = timeline.mark(timeline.marks.end)?.revision - 1;
        }
        timeline.marks.first = timeline.mark_of(compacted)?.unwrap_or(marks.first);
        if compacted > timeline.newest {
            timeline.marks.first = timeline.marks.end;
        }
        Ok(timeline)
    }
}

#[expect(clippy::missing_errors_doc, reason = "see `StateReader::timeline`")]
impl<S: Snapshot> Timeline<S> {
    /// Whether a new leader has yet to set the clock, so that the latest revisions may lack their time.
    #[must_use]
    pub fn awaits_clock(&self) -> bool {
        self.periods.last().is_none_or(|period| period.offset_ms.is_none())
    }

    /// Returns the start of the timeline, unless it is empty.
    pub fn oldest(&self) -> Result<Option<OldestTime>, ReadError> {
        if self.marks.first >= self.marks.end {
            return Ok(None);
        }
        let Mark { revision, time_ms } = self.dated_mark(self.marks.first)?;
        Ok(Some(OldestTime { time_ms, is_compacted: self.compacted >= revision }))
    }

    /// Returns the newest revision whose time is not after this time, if such a revision is readable.
    pub fn revision_at(&self, time_ms: u64) -> Result<Option<u64>, ReadError> {
        let number = self.marks.last_where(|number| self.dated_mark(number), |mark| mark.time_ms <= time_ms)?;
        number.map(|number| self.marks.last_revision(number, self.newest, |next| self.mark(next))).transpose()
    }

    /// Returns when a revision was written, if that is known.
    pub fn time_of(&self, revision: u64) -> Result<Option<u64>, ReadError> {
        if revision <= self.marks.undated_through || revision > self.newest {
            return Ok(None);
        }
        self.mark_of(revision)?.map(|number| Ok(self.dated_mark(number)?.time_ms)).transpose()
    }

    /// Returns when an applied entry was written, or zero if it has no commands. Returns `None` while its
    /// period has no offset.
    #[must_use]
    pub fn time_of_entry(&self, entry: &Entry) -> Option<u64> {
        let period = self.last_period(|period| period.first_index <= entry.index)?;
        // A record of the audit log is not a batch of commands.
        let is_batch = || matches!(BatchDecoder::new(&entry.payload).next(), Some(Ok(_)));
        let has_commands = entry.kind == EntryKind::Command && is_batch();
        let time_ms = || BatchDecoder::new(&entry.payload).time_ms().unwrap_or(period.began_ms);
        period.offset_ms.map(|offset_ms| if has_commands { time_ms().saturating_add_signed(offset_ms) } else { 0 })
    }

    /// Returns the time of the last applied command, unless the timeline [awaits the clock](Self::awaits_clock).
    pub fn latest(&self) -> Result<Option<u64>, ReadError> {
        let time_ms = self.snapshot.load(Table::Meta, meta::TIME)?.map_or(Ok(0), |row| meta::decode_time(&row))?;
        Ok(self.periods.last().and_then(|period| period.offset_ms).map(|offset| time_ms.saturating_add_signed(offset)))
    }

    fn last_period(&self, has_begun: impl Fn(&Period) -> bool) -> Option<&Period> {
        self.periods.get(self.periods.partition_point(has_begun).saturating_sub(1))
    }

    fn mark_of(&self, revision: u64) -> Result<Option<u64>, ReadError> {
        self.marks.last_where(|number| self.mark(number), |mark| mark.revision <= revision)
    }

    fn mark(&self, number: u64) -> Result<Mark, ReadError> {
        Ok(Mark::decode(number, self.snapshot.load(Table::Meta, &Mark::key(number))?)?)
    }

    /// Returns a mark with its wall clock time.
    fn dated_mark(&self, number: u64) -> Result<Mark, ReadError> {
        let offset_ms = self.last_period(|period| period.first_mark <= number).and_then(|period| period.offset_ms);
        let mark = self.mark(number)?;
        Ok(Mark { time_ms: mark.time_ms.saturating_add_signed(offset_ms.unwrap_or(0)), ..mark })
    }
}
