//! The threads that serve reads.
//!
//! A few threads are fastest while the data is cached. Once many reads wait for the disk, these
//! threads pass their reads on to a larger group, so that the disk has enough concurrent requests.

use crate::node::failure::FailureReporter;
use flume::{Receiver, Sender, bounded, unbounded};
use parking_lot::Mutex;
use replica::consensus::driver::ReadWaiter;
use std::io;
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};
use storage::state::DiskReads;

/// One slow read must not block the others, even on a small machine.
const THREADS_MIN: u32 = 3;
/// Disks in a cloud need about this many concurrent reads to reach their rate.
const DISK_THREADS: usize = 16;

/// The maximum number of reads in one job, so that a large batch is spread over the threads.
const READS_PER_JOB: usize = 64;

/// Sends reads to the threads. If the node has stopped, the reads are dropped, which notifies their
/// clients.
#[derive(Clone)]
pub(crate) struct ReadQueue {
    jobs: Sender<Vec<ReadWaiter>>,
    /// When a job was first seen waiting, if no thread has taken a job since.
    stuck_since: Arc<Mutex<Option<Instant>>>,
}

impl ReadQueue {
    /// Starts the threads. They are not joined, and end when the last client connection has closed.
    pub(crate) fn start(failures: &FailureReporter, parallelism: u32) -> io::Result<ReadQueue> {
        let (sender, jobs) = unbounded();
        let threads = Arc::new(ReadThreads {
            disk_reads: Arc::default(),
            stuck_since: Arc::default(),
            disk_queue: OnceLock::new(),
            failures: failures.clone(),
        });
        for _ in 0..parallelism.max(THREADS_MIN) {
            let (threads, jobs) = (threads.clone(), jobs.clone());
            failures.spawn("reads", move || threads.run(&jobs))?;
        }
        Ok(ReadQueue { jobs: sender, stuck_since: threads.stuck_since.clone() })
    }

    pub(crate) fn send(&self, mut reads: Vec<ReadWaiter>) {
        while !reads.is_empty() {
            let rest = reads.split_off(reads.len().min(READS_PER_JOB));
            let _stopped = self.jobs.send(std::mem::replace(&mut reads, rest));
        }
    }

    /// The number of jobs that wait for a thread.
    pub(crate) fn len(&self) -> usize {
        self.jobs.len()
    }

    /// Returns how long all threads have been stuck while jobs wait. It must be called regularly.
    pub(crate) fn stuck_for(&self) -> Duration {
        let mut since = self.stuck_since.lock();
        if self.jobs.is_empty() { Duration::ZERO } else { since.get_or_insert_with(Instant::now).elapsed() }
    }
}

struct ReadThreads {
    disk_reads: Arc<DiskReads>,
    stuck_since: Arc<Mutex<Option<Instant>>>,
    /// The queue of the larger group, which starts when it is first needed.
    disk_queue: OnceLock<Sender<ReadWaiter>>,
    failures: FailureReporter,
}

impl ReadThreads {
    fn run(&self, jobs: &Receiver<Vec<ReadWaiter>>) {
        for job in jobs {
            *self.stuck_since.lock() = None;
            if self.disk_reads.are_frequent() {
                self.pass_on(job);
            } else {
                self.disk_reads.record(serve(job));
            }
        }
    }

    /// Passes the reads of a job to the larger group, one by one.
    fn pass_on(&self, job: Vec<ReadWaiter>) {
        let queue = self.disk_queue.get_or_init(|| self.start_disk_threads());
        // Sending fails only if no thread could be started.
        let unsent = job.into_iter().filter_map(|waiter| queue.send(waiter).err());
        unsent.for_each(|unsent| self.disk_reads.record(serve([unsent.into_inner()])));
    }

    fn start_disk_threads(&self) -> Sender<ReadWaiter> {
        let (queue, waiters) = bounded(DISK_THREADS);
        let started = (0..DISK_THREADS).try_for_each(|_| {
            let (waiters, disk_reads) = (waiters.clone(), self.disk_reads.clone());
            let run = move || waiters.iter().for_each(|waiter| disk_reads.record(serve([waiter])));
            self.failures.spawn("cold-reads", run).map(drop)
        });
        if let Err(error) = started {
            tracing::warn!(%error, "cannot start all threads for reads from the disk");
        }
        queue
    }
}

/// Returns the number of reads.
fn serve(job: impl IntoIterator<Item = ReadWaiter>) -> usize {
    job.into_iter().map(|waiter| waiter(Ok(()))).count()
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::convert::Infallible;
    use std::time::Duration;

    const DEADLINE: Duration = Duration::from_secs(60);

    #[test]
    fn reads_of_one_job_wait_for_the_disk_at_the_same_time() {
        let (failures, _failed) = FailureReporter::new();
        let threads = ReadThreads {
            disk_reads: Arc::default(),
            stuck_since: Arc::default(),
            disk_queue: OnceLock::new(),
            failures,
        };
        let (begin, begun) = flume::unbounded();
        // Every read blocks until this channel is closed.
        let (disk, responses) = bounded::<Infallible>(0);
        let read = |number: usize| -> ReadWaiter {
            let (begin, responses) = (begin.clone(), responses.clone());
            Box::new(move |allowed| {
                begin.send((number, allowed.is_ok())).unwrap();
                responses.recv().unwrap_err();
            })
        };
        // The job is larger than the threads and their queue together.
        let reads = 3 * DISK_THREADS;
        let job = (0..reads).map(read).collect();
        std::thread::spawn(move || threads.pass_on(job));

        let next = |_| begun.recv_timeout(DEADLINE).unwrap();
        let mut served: Vec<_> = (0..DISK_THREADS).map(next).collect();
        drop(disk);
        served.extend((DISK_THREADS..reads).map(next));
        served.sort_unstable();
        assert_eq!(served, (0..reads).map(|number| (number, true)).collect::<Vec<_>>());
    }
}
