//! Finds the revision at a wall clock time, and the time of a revision (`tables/times/`).

use super::reader::{StateReader, progress};
use crate::payload::BatchDecoder;
use crate::state::engine::{Engine, Snapshot, Table};
use crate::state::error::ReadError;
use crate::state::tables::meta;
use crate::state::tables::times::{
    Date, Doubt, MARKS, Mark, Marks, PERIODS, Period, Periods, RESOLUTION_MS, Reconciled,
};
use raft::{Entry, EntryKind, LogIndex};

/// The times of the readable revisions, as of one moment. All times are milliseconds since 1970.
///
/// It holds a snapshot of the engine, so it should not be kept.
#[derive(Debug)]
pub struct Timeline<S> {
    snapshot: S,
    /// Only the marks of readable revisions whose periods have an offset.
    marks: Marks,
    periods: Vec<Reconciled>,
    /// The last revision of those marks.
    newest: u64,
    compacted: u64,
    /// This revision and all earlier ones were written before the first mark, or by etcd.
    undated: u64,
    /// The cluster time of the last command.
    time_ms: u64,
}

/// The revisions that may have been the newest at some time.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct RevisionAt {
    /// The last revision that was certainly written by then, unless that is not readable.
    pub certain: Option<u64>,
    /// The last revision that may have been written by then.
    pub possible: Option<u64>,
    /// Whether the two differ because a clock was wrong. Otherwise they differ only by rounding.
    pub is_uncertain: bool,
}

/// The start of a timeline.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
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
    pub fn timeline(&self) -> Result<Timeline<E::Snapshot<'_>>, ReadError> {
        self.disputed_timeline(0)
    }

    /// Like [`timeline`](Self::timeline), for a caller whose clock differs from the leader's by this much.
    pub fn disputed_timeline(&self, by_ms: u64) -> Result<Timeline<E::Snapshot<'_>>, ReadError> {
        let restrictions = self.restrictions();
        let snapshot = self.engine().snapshot();
        let row = |key| snapshot.load(Table::Meta, key);
        let newest = progress(row(meta::PROGRESS)?.as_ref())?.revision;
        self.publish(newest);
        let compacted = meta::decode_u64(meta::COMPACTED, &row(meta::COMPACTED)?.unwrap_or_default())?;
        let time_ms = row(meta::TIME)?.map_or(Ok(0), |row| meta::decode_time(&row))?;
        let mut periods = Periods::decode(row(PERIODS)?)?;
        periods.dispute_through(LogIndex(u64::MAX), by_ms);
        let periods = periods.reconciled(&[]);
        let mut marks = Marks::decode(row(MARKS)?)?;
        marks.first = marks.first.max(periods.first().map_or(0, |first| first.period.first_mark));
        let migrated = if restrictions.is_migrating() { newest } else { restrictions.migrated_through().min(newest) };
        let undated = marks.undated_through.max(migrated);
        let mut timeline = Timeline { snapshot, marks, periods, newest, compacted, undated, time_ms };
        if let Some(Period { offset_ms: None, first_mark, .. }) = timeline.periods.last().map(|last| last.period)
            && first_mark < marks.end
        {
            // Compaction may have passed the start of the period.
            timeline.marks.end = first_mark.max(marks.first);
            timeline.newest = timeline.mark(timeline.marks.end)?.revision - 1;
        }
        timeline.marks.first = timeline.mark_of(compacted)?.unwrap_or(marks.first);
        if compacted.max(undated) > timeline.newest {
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
        self.offset_ms().is_none()
    }

    /// Returns the start of the timeline, unless it is empty.
    pub fn oldest(&self) -> Result<Option<OldestTime>, ReadError> {
        let Some(revision) = self.oldest_revision()? else { return Ok(None) };
        let time_ms = self.date_of(revision)?.latest_ms;
        Ok(Some(OldestTime { time_ms, is_compacted: self.compacted >= revision && self.compacted > self.undated }))
    }

    /// Returns the revisions that may have been the newest at this time.
    pub fn revision_at(&self, time_ms: u64) -> Result<RevisionAt, ReadError> {
        let certain = self.last_revision_where(|date| date.latest_ms <= time_ms)?;
        let possible = self.last_revision_where(|date| date.earliest_ms <= time_ms)?;
        let mut is_uncertain = false;
        for revision in possible.into_iter().chain(certain.map(|it| it + 1)).filter(|_| certain != possible) {
            is_uncertain |= self.date_of(revision)?.is_uncertain();
        }
        Ok(RevisionAt { certain, possible, is_uncertain })
    }

    /// Returns a time by which a revision was written, if that is known.
    pub fn time_of(&self, revision: u64) -> Result<Option<u64>, ReadError> {
        if revision <= self.undated || revision > self.newest || self.mark_of(revision)?.is_none() {
            return Ok(None);
        }
        Ok(Some(self.date_of(revision)?.latest_ms))
    }

    /// Returns when an applied entry was written, or zero if it has no commands. Returns `None` while its
    /// period has no offset.
    #[must_use]
    pub fn time_of_entry(&self, entry: &Entry) -> Option<u64> {
        let period = self.last_period(|period| period.first_index <= entry.index)?.period;
        // A record of the audit log is not a batch of commands.
        let is_batch = || matches!(BatchDecoder::new(&entry.payload).next(), Some(Ok(_)));
        let has_commands = entry.kind == EntryKind::Command && is_batch();
        let time_ms = || BatchDecoder::new(&entry.payload).time_ms().unwrap_or(period.began_ms);
        period.offset_ms.map(|offset_ms| if has_commands { time_ms().saturating_add_signed(offset_ms) } else { 0 })
    }

    /// Returns the time of the last applied command, unless the timeline [awaits the clock](Self::awaits_clock).
    #[must_use]
    pub fn latest(&self) -> Option<u64> {
        self.offset_ms().map(|offset| self.time_ms.saturating_add_signed(offset))
    }

    /// Returns the wall clock time minus the cluster time, unless the timeline awaits the clock.
    #[must_use]
    pub fn offset_ms(&self) -> Option<i64> {
        self.periods.last()?.period.offset_ms
    }

    /// Summarizes the periods whose offsets are in doubt, if there are any.
    #[must_use]
    pub fn doubt(&self) -> Option<Doubt> {
        self.periods.iter().filter_map(Reconciled::doubt).reduce(Doubt::join)
    }

    fn oldest_revision(&self) -> Result<Option<u64>, ReadError> {
        let first = (self.marks.first < self.marks.end).then(|| self.mark(self.marks.first)).transpose()?;
        Ok(first.map(|mark| mark.revision.max(self.compacted).max(self.undated)))
    }

    /// Returns the last readable revision that `is_before` accepts. It must accept all earlier dates too.
    fn last_revision_where(&self, is_before: impl Fn(Date) -> bool) -> Result<Option<u64>, ReadError> {
        let Some(oldest) = self.oldest_revision()? else { return Ok(None) };
        let mut unknown = oldest..self.newest + 1;
        while !unknown.is_empty() {
            let middle = unknown.start.midpoint(unknown.end);
            unknown = if is_before(self.date_of(middle)?) { middle + 1..unknown.end } else { unknown.start..middle };
        }
        Ok((unknown.start > oldest).then(|| unknown.start - 1))
    }

    fn last_period(&self, has_begun: impl Fn(&Period) -> bool) -> Option<&Reconciled> {
        self.periods.get(self.periods.partition_point(|it| has_begun(&it.period)).saturating_sub(1))
    }

    fn mark_of(&self, revision: u64) -> Result<Option<u64>, ReadError> {
        self.marks.last_where(|number| self.mark(number), |mark| mark.revision <= revision)
    }

    fn mark(&self, number: u64) -> Result<Mark, ReadError> {
        Ok(Mark::decode(number, self.snapshot.load(Table::Meta, &Mark::key(number))?)?)
    }

    /// Returns when a revision was written. Only the first revision of a mark has an exact cluster time.
    fn date_of(&self, revision: u64) -> Result<Date, ReadError> {
        let number = self.mark_of(revision)?.expect("the caller has checked that the revision has a mark");
        let mark = self.mark(number)?;
        let next = self.periods.partition_point(|it| it.period.first_mark <= number);
        let period = self.periods.get(next.saturating_sub(1)).expect("the first mark is written with the first period");
        let period_end_ms = self.periods.get(next).map_or(self.time_ms, |next| next.period.began_ms);
        let mark_end_ms = if number + 1 < self.marks.end { self.mark(number + 1)?.time_ms } else { u64::MAX };
        let span_ms = if revision == mark.revision { 0 } else { RESOLUTION_MS - 1 };
        let last_ms = mark.time_ms.saturating_add(span_ms).min(period_end_ms).min(mark_end_ms);
        Ok(Date { latest_ms: period.date(last_ms).latest_ms, ..period.date(mark.time_ms) })
    }
}
