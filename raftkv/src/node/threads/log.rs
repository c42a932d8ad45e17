//! The log thread, which is the only thread that writes to the log.
//!
//! It writes all queued jobs together, makes them durable with one fdatasync, and notifies the
//! driver. Jobs that arrive during the fdatasync form the next write. If a write fails, nothing
//! more is acknowledged and the node stops, because a retried fsync can report success for lost
//! data.

use crate::metrics::Metrics;
use crate::node::failure::FailureReporter;
use crate::node::inbox::Inbox;
use flume::Receiver;
use raft::{InstallSnapshot, LogPosition};
use replica::driver::PersistJob;
use replica::failure::FatalError;
use replica::log_worker::LogWorker;
use std::time::Instant;
use storage::wal::LogStore;

/// A write stops gathering further jobs once its entries reach this size.
const GATHER_BYTES_MAX: usize = 4 << 20;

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
    jobs: &Receiver<LogJob>,
    driver: &Inbox,
    failures: &FailureReporter,
    metrics: &Metrics,
) {
    let mut log = LogWorker::new(log);
    let mut gathered = Vec::new();
    let mut next = None;
    while let Some(job) = next.take().or_else(|| jobs.recv().ok()) {
        let done = metrics.vitals.log.during(|| match job {
            LogJob::Persist(job) => {
                next = gather(job, jobs, &mut gathered);
                let entries: usize = gathered.iter().map(|job| job.entries.len()).sum();
                let began = Instant::now();
                log.write(&mut gathered).inspect(|_| {
                    metrics.log_write_seconds.observe_since(began);
                    metrics.log_write_entries.observe_count(entries);
                    metrics.log_waiting.dec_by(entries as i64);
                })
            }
            LogJob::Compact(position) => log.compact(position),
            LogJob::Install { install, finished } => log.start_after(install).inspect(|_| finished()),
        });
        match done {
            Ok(input) => driver.push(input),
            Err(error) => {
                failures.report(FatalError::Log(error));
                return;
            }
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
