//! The log thread, which is the only thread that writes to the log.
//!
//! It writes all queued jobs together, makes them durable with one fdatasync, and notifies the
//! driver. Jobs that arrive during the fdatasync form the next write. If a write fails, nothing
//! more is acknowledged and the node stops, because a retried fsync can report success for lost
//! data.
//!
//! Writes to a deleted file succeed too. The thread therefore checks twice a second that the node's
//! files are still in its data directory.

use crate::metrics::Metrics;
use crate::node::disk::own_files::OpenedState;
use crate::node::failure::FailureReporter;
use crate::node::inbox::Inbox;
use flume::{Receiver, RecvTimeoutError};
use raft::{InstallSnapshot, LogPosition};
use replica::internal::driver::{Input, PersistJob};
use replica::internal::failure::NodeFailure;
use replica::internal::log_worker::LogWorker;
use std::time::{Duration, Instant};
use storage::wal::{LogError, LogStore};

/// A write stops gathering further jobs once its entries reach this size.
const GATHER_BYTES_MAX: usize = 4 << 20;
const CHECK_INTERVAL: Duration = Duration::from_millis(500);
/// How long the thread waits for files that are missing. A script may put them back, and a command
/// that deletes or replaces them should finish before the node restarts.
const SETTLING_TIME: Duration = Duration::from_secs(3);

/// Work for the log thread, in order.
pub(crate) enum LogJob {
    /// Write and make durable.
    Persist(PersistJob),
    /// Discard the log up to this position.
    Compact(LogPosition),
    /// Start the log after an installed snapshot, then call `finished`.
    Install {
        /// The snapshot.
        install: InstallSnapshot,
        /// Called when the log is durable.
        finished: Box<dyn FnOnce() + Send>,
    },
}

/// Runs the log thread until the job channel is closed.
pub(crate) fn run<L: LogStore>(
    log: L,
    state: &OpenedState,
    jobs: &Receiver<LogJob>,
    driver: &Inbox,
    failures: &FailureReporter,
    metrics: &Metrics,
) {
    let mut thread = LogThread { log: LogWorker::new(log), gathered: Vec::new(), next: None, jobs, metrics };
    let mut check_at = Instant::now() + CHECK_INTERVAL;
    loop {
        let done = match thread.next.take().map_or_else(|| jobs.recv_deadline(check_at), Ok) {
            Ok(job) => Some(metrics.vitals.log.during(|| thread.execute(job))),
            Err(RecvTimeoutError::Timeout) => None,
            Err(RecvTimeoutError::Disconnected) => return,
        };
        // A deleted directory is the cause of any other error, so it is reported instead.
        if matches!(done, Some(Err(_))) || Instant::now() >= check_at {
            if let Err(failure) = thread.check_files(state)
                && (matches!(failure, NodeFailure::Displaced { .. }) || !matches!(done, Some(Err(_))))
            {
                return failures.report(failure);
            }
            check_at = Instant::now() + CHECK_INTERVAL;
        }
        match done {
            Some(Ok(input)) => driver.push(input),
            Some(Err(error)) => return failures.report(NodeFailure::Log(error)),
            None => {}
        }
    }
}

struct LogThread<'a, L> {
    log: LogWorker<L>,
    gathered: Vec<PersistJob>,
    /// The job that ended the last batch.
    next: Option<LogJob>,
    jobs: &'a Receiver<LogJob>,
    metrics: &'a Metrics,
}

impl<L: LogStore> LogThread<'_, L> {
    /// Nothing is acknowledged while this method waits for missing files.
    fn check_files(&mut self, state: &OpenedState) -> Result<(), NodeFailure> {
        let deadline = Instant::now() + SETTLING_TIME;
        loop {
            match state.check().and_then(|()| self.log.check_files()) {
                Err(NodeFailure::Displaced { .. }) if Instant::now() < deadline => std::thread::sleep(CHECK_INTERVAL),
                checked => return checked,
            }
        }
    }

    fn execute(&mut self, job: LogJob) -> Result<Input, LogError> {
        let LogThread { log, gathered, next, jobs, metrics } = self;
        match job {
            LogJob::Persist(job) => {
                *next = gather(job, jobs, gathered);
                let entries: usize = gathered.iter().map(|job| job.entries.len()).sum();
                let began = Instant::now();
                log.write(gathered).inspect(|_| {
                    metrics.log_write_seconds.observe_since(began);
                    metrics.log_write_entries.observe_count(entries);
                    metrics.log_waiting.dec_by(entries as i64);
                })
            }
            LogJob::Compact(position) => log.compact(position),
            LogJob::Install { install, finished } => log.start_after(install).inspect(|_| finished()),
        }
    }
}

/// Adds the queued writes to the batch. Returns the first job that is not a write.
fn gather(first: PersistJob, jobs: &Receiver<LogJob>, gathered: &mut Vec<PersistJob>) -> Option<LogJob> {
    let mut bytes = payload_bytes(&first);
    gathered.push(first);
    while bytes < GATHER_BYTES_MAX {
        match jobs.try_recv() {
            Ok(LogJob::Persist(job)) => {
                bytes += payload_bytes(&job);
                gathered.push(job);
            }
            Ok(other) => return Some(other),
            Err(_) => return None,
        }
    }
    None
}

fn payload_bytes(job: &PersistJob) -> usize {
    job.entries.iter().map(|entry| entry.payload.len()).sum()
}
