//! The worker that writes the log.
//!
//! It writes all queued jobs together, makes them durable with one fdatasync, and notifies the
//! driver. Jobs that arrive during the fdatasync form the next write. If a write fails, nothing
//! more is acknowledged and the node stops, because a retried fsync can report success for lost
//! data.
//!
//! Writes to a deleted file succeed too. The worker therefore checks twice a second that the node's
//! files are still in its data directory.

use crate::metrics::Metrics;
use crate::node::disk::own_files::OpenedState;
use crate::node::inbox::Inbox;
use crate::node::threads::worker::Worker;
use raft::{Entry, InstallSnapshot, LogPosition};
use replica::consensus::driver::{Input, PersistJob};
use replica::consensus::log_worker::LogWorker;
use replica::errors::failure::NodeFailure;
use std::collections::VecDeque;
use std::sync::Arc;
use std::time::{Duration, Instant};
use storage::wal::{LogError, LogStore, PurgeStep};

/// A write stops gathering further jobs once its entries reach this size.
const GATHER_BYTES_MAX: usize = 4 << 20;
const CHECK_INTERVAL: Duration = Duration::from_millis(500);
/// How long the worker waits for files that are missing. A script may put them back, and a command
/// that deletes or replaces them should finish before the node restarts.
const SETTLING_TIME: Duration = Duration::from_secs(3);

/// Work for the log, in order.
pub(crate) enum LogJob {
    /// Write and make durable.
    Persist(PersistJob),
    /// Discard the log up to this position.
    Compact(LogPosition),
    /// Do a step of a purge.
    Purge(PurgeStep),
    /// Start the log after an installed snapshot, then call `finished`.
    Install {
        /// The snapshot.
        install: InstallSnapshot,
        /// Called when the log is durable.
        finished: Box<dyn FnOnce() + Send>,
    },
}

/// Owns the log.
pub(crate) struct LogWriter<L> {
    log: LogWorker<L>,
    state: Arc<OpenedState>,
    driver: Inbox,
    metrics: Arc<Metrics>,
    gathered: Vec<PersistJob>,
    check_at: Instant,
}

impl<L: LogStore + Send> Worker<LogJob> for LogWriter<L> {
    fn work(&mut self, jobs: &mut VecDeque<LogJob>) -> Result<(), NodeFailure> {
        let metrics = self.metrics.clone();
        while let Some(job) = jobs.pop_front() {
            let done = metrics.vitals.log.during(|| self.execute(job, jobs));
            let input = done.map_err(|error| self.cause_of(error))?;
            self.check_if_due()?;
            self.driver.push(input);
        }
        self.check_if_due()
    }
}

impl<L: LogStore> LogWriter<L> {
    pub(crate) fn new(log: L, state: Arc<OpenedState>, driver: Inbox, metrics: Arc<Metrics>) -> LogWriter<L> {
        let check_at = Instant::now() + CHECK_INTERVAL;
        LogWriter { log: LogWorker::new(log), state, driver, metrics, gathered: Vec::new(), check_at }
    }

    /// A deleted directory is the cause of any other error, so it is reported instead.
    fn cause_of(&mut self, error: LogError) -> NodeFailure {
        let displaced = self.check_files().err().filter(|failure| matches!(failure, NodeFailure::Displaced { .. }));
        displaced.unwrap_or(NodeFailure::Log(error))
    }

    fn check_if_due(&mut self) -> Result<(), NodeFailure> {
        if Instant::now() >= self.check_at {
            self.check_files()?;
            if let Some(input) = self.log.lost_segment() {
                self.driver.push(input);
            }
            self.check_at = Instant::now() + CHECK_INTERVAL;
        }
        Ok(())
    }

    /// Nothing is acknowledged while this method waits for missing files.
    fn check_files(&mut self) -> Result<(), NodeFailure> {
        let deadline = Instant::now() + SETTLING_TIME;
        loop {
            match self.state.check().and_then(|()| self.log.check_files()) {
                Err(NodeFailure::Displaced { .. }) if Instant::now() < deadline => std::thread::sleep(CHECK_INTERVAL),
                checked => return checked,
            }
        }
    }

    /// Executes a job. A write includes the writes that follow it in `later`.
    fn execute(&mut self, job: LogJob, later: &mut VecDeque<LogJob>) -> Result<Input, LogError> {
        let LogWriter { log, gathered, metrics, .. } = self;
        match job {
            LogJob::Persist(job) => {
                gather(job, later, gathered);
                let entries: usize = gathered.iter().map(|job| job.entries.len()).sum();
                let began = Instant::now();
                log.write(gathered).inspect(|_| {
                    metrics.log_write_seconds.observe_since(began);
                    metrics.vitals.sync_times.record(began);
                    metrics.log_write_entries.observe_count(entries);
                    metrics.log_waiting.dec_by(entries as i64);
                })
            }
            LogJob::Compact(position) => log.compact(position),
            LogJob::Purge(step) => log.purge(step),
            LogJob::Install { install, finished } => log.start_after(install).inspect(|_| finished()),
        }
    }
}

/// Moves writes to the batch, up to the first job that is not a write.
fn gather(first: PersistJob, later: &mut VecDeque<LogJob>, gathered: &mut Vec<PersistJob>) {
    let mut bytes = payload_bytes(&first.entries);
    gathered.push(first);
    while bytes < GATHER_BYTES_MAX
        && let Some(LogJob::Persist(job)) = later.pop_front_if(|job| matches!(job, LogJob::Persist(_)))
    {
        bytes += payload_bytes(&job.entries);
        gathered.push(job);
    }
}

fn payload_bytes(entries: &[Entry]) -> usize {
    entries.iter().map(|entry| entry.payload.len()).sum()
}
