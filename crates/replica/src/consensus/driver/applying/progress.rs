//! Tracks how far the committed entries have been applied and flushed.
//!
//! At most one apply job is in progress, and each job starts where the previous job ended.

use crate::consensus::driver::Cost;
use raft::{LogIndex, LogRange};

/// The progress of the state machine.
pub(crate) struct Applying {
    /// The committed entries that no job has yet.
    waiting: LogRange,
    /// The cost of the writes with waiters in the job that is in progress.
    job: Option<Cost>,
    applied: LogIndex,
    flushed: LogIndex,
}

impl Applying {
    /// Starts from a state on disk that has the entries up to `applied`.
    pub(crate) fn new(applied: LogIndex) -> Applying {
        Applying { waiting: LogRange { first: applied.next(), last: applied }, job: None, applied, flushed: applied }
    }

    pub(crate) fn committed(&self) -> LogIndex {
        self.waiting.last
    }

    pub(crate) fn applied(&self) -> LogIndex {
        self.applied
    }

    pub(crate) fn flushed(&self) -> LogIndex {
        self.flushed
    }

    /// The last entry whose effects survive a crash without the log.
    pub(crate) fn stored(&self) -> LogIndex {
        self.flushed.min(self.applied)
    }

    pub(crate) fn has_waiting(&self) -> bool {
        !self.waiting.is_empty()
    }

    pub(crate) fn on_committed(&mut self, range: LogRange) {
        assert_eq!(range.first, self.waiting.last.next(), "apply ranges are consecutive");
        self.waiting.last = range.last;
    }

    /// The entries of the next job, unless a job is in progress or no entry waits.
    pub(crate) fn next_job(&self, entries_max: u64) -> Option<LogRange> {
        let LogRange { first, last } = self.waiting;
        (self.job.is_none() && self.has_waiting())
            .then(|| LogRange { first, last: last.min(LogIndex(first.0 + entries_max - 1)) })
    }

    pub(crate) fn on_job_started(&mut self, range: LogRange, cost: Cost) {
        self.waiting.first = range.last.next();
        self.job = Some(cost);
    }

    /// Returns the cost with which the job was started.
    pub(crate) fn on_job_done(&mut self, index: LogIndex) -> Cost {
        assert!(index >= self.applied, "applied index went back from {} to {index}", self.applied);
        self.applied = index;
        self.job.take().unwrap_or_default()
    }

    pub(crate) fn on_flushed(&mut self, index: LogIndex) {
        self.flushed = self.flushed.max(index);
    }

    /// Forgets the waiting entries, because the snapshot has everything that was committed.
    pub(crate) fn on_installing(&mut self) {
        self.waiting.last = self.waiting.first.previous();
    }

    pub(crate) fn on_installed(&mut self, index: LogIndex) {
        assert!(index >= self.applied, "a snapshot at {index} was installed over {}", self.applied);
        *self = Applying { job: self.job, ..Applying::new(index) };
    }
}
