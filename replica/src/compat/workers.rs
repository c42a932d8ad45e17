//! The workers of the log thread and of the apply thread.

use super::driver::{ApplyJob, Input, PersistJob};
use super::failure::FatalError;
use crate::consensus::{apply_worker, log_worker};
use raft::{Entry, InstallSnapshot, LogIndex, LogPosition};
use storage::state::{Engine, StateMachine};
use storage::wal::{LogError, LogReader, LogStore};

/// Applies jobs in order.
#[derive(Debug)]
pub struct ApplyWorker(apply_worker::ApplyWorker);

impl ApplyWorker {
    /// Creates a worker that reads uncached entries from `log`.
    #[must_use]
    pub fn new(log: LogReader) -> ApplyWorker {
        ApplyWorker(apply_worker::ApplyWorker::new(log))
    }

    /// Applies the job and calls its waiters. Returns the last applied index. `publish` is called with
    /// the entries of each batch before any of their waiters.
    ///
    /// # Errors
    /// All errors are fatal: the state of the batch is unknown until the next start.
    pub fn apply<E: Engine>(
        &mut self,
        machine: &mut StateMachine<E>,
        job: ApplyJob,
        publish: impl FnMut(&StateMachine<E>, &[Entry]),
    ) -> Result<LogIndex, FatalError> {
        Ok(self.0.apply(machine, job.into_current(), publish)?)
    }
}

/// Owns the log. Its changes are durable when a method returns. All errors are fatal.
#[derive(Debug)]
pub struct LogWorker<L>(log_worker::LogWorker<L>);

impl<L: LogStore> LogWorker<L> {
    /// Creates a worker that owns `log`.
    pub fn new(log: L) -> LogWorker<L> {
        LogWorker(log_worker::LogWorker::new(log))
    }

    /// Writes all collected jobs, at least one, with one flush. Leaves the list empty.
    pub fn write(&mut self, gathered: &mut Vec<PersistJob>) -> Result<Input, LogError> {
        self.0.write(gathered).map(Input::of)
    }

    /// Drops the log up to `position`.
    pub fn compact(&mut self, position: LogPosition) -> Result<Input, LogError> {
        self.0.compact(position).map(Input::of)
    }

    /// Starts the log after an installed snapshot.
    pub fn start_after(&mut self, install: InstallSnapshot) -> Result<Input, LogError> {
        self.0.start_after(install).map(Input::of)
    }
}
