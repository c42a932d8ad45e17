//! Runs the [`Factory`], which creates and recycles segments, outside the write path. The factory
//! runs on a dedicated thread and prepares one segment in advance. In the simulator it runs inline.
//!
//! Jobs run one after the other. There are never many jobs: one preparation and one flush for each
//! segment that was filled, and one retirement for each compaction. If a segment cannot be prepared
//! ahead of time, for example because the disk is full, the failure is not reported yet. The
//! preparation is tried again when the segment is needed. If it fails again, the write that needs
//! the segment fails. Any other failure is reported by the next call to the log.

use super::factory::{Factory, Successor};
use super::high_water::HighWater;
use super::reader::Poison;
use super::segment::Segment;
use super::{LogError, Preparation};
use std::io;
use std::path::Path;
use std::sync::Arc;
use std::sync::mpsc::{Receiver, SyncSender, sync_channel};
use std::thread::JoinHandle;

/// When this many jobs are waiting, the log waits too.
const JOBS_MAX: usize = 64;

pub(super) enum Job {
    Prepare(Successor),
    Take {
        next: Successor,
        length_min: u64,
        reply: SyncSender<Result<Arc<Segment>, LogError>>,
    },
    Retire {
        files: Vec<(String, u64)>,
        may_reuse: bool,
    },
    DiscardSpares,
    /// Does nothing but drop the sender.
    Notify(SyncSender<()>),
    SyncHighWater,
}

/// Runs jobs on segments.
pub(super) enum Maintenance {
    Inline(Box<Worker>),
    Thread { jobs: Option<SyncSender<Job>>, thread: Option<JoinHandle<()>> },
}

pub(super) struct Worker {
    factory: Factory,
    high_water: HighWater,
    poison: Arc<Poison>,
}

impl Worker {
    fn run_job(&mut self, job: Job) {
        let result = match job {
            Job::Prepare(next) => {
                if let Err(error) = self.factory.prepare(next) {
                    tracing::warn!(
                        error = &error as &dyn std::error::Error,
                        "could not prepare a log segment in advance"
                    );
                }
                Ok(())
            }
            Job::Take { next, length_min, reply } => {
                // The receiver is gone only if the log has been dropped, and then the segment is
                // not needed.
                let _ = reply.send(self.factory.take(next, length_min));
                Ok(())
            }
            // After a failure no segment may be dropped, because even the high-water mark may not
            // be on disk.
            Job::Retire { files, may_reuse } => {
                self.poison.check().and_then(|()| self.factory.retire(&files, may_reuse))
            }
            Job::DiscardSpares => self.poison.check().and_then(|()| self.factory.discard_spares()),
            Job::Notify(_sender) => Ok(()),
            Job::SyncHighWater => self.high_water.sync(),
        };
        if let Err(error) = result {
            tracing::error!(error = &error as &dyn std::error::Error, "log maintenance failed");
            self.poison.record(&error);
        }
    }

    fn run(&mut self, jobs: &Receiver<Job>) {
        while let Ok(job) = jobs.recv() {
            self.run_job(job);
        }
    }
}

impl Maintenance {
    pub(super) fn start(
        factory: Factory,
        high_water: HighWater,
        poison: Arc<Poison>,
        preparation: Preparation,
        directory: &Path,
    ) -> Result<Maintenance, LogError> {
        let mut worker = Worker { factory, high_water, poison };
        match preparation {
            Preparation::Inline => Ok(Maintenance::Inline(Box::new(worker))),
            Preparation::Background => {
                let (jobs, received) = sync_channel(JOBS_MAX);
                let thread = std::thread::Builder::new()
                    .name("log-segments".to_owned())
                    .spawn(move || worker.run(&received))
                    .map_err(|source| LogError::io("start the thread that prepares segments of", directory, source))?;
                Ok(Maintenance::Thread { jobs: Some(jobs), thread: Some(thread) })
            }
        }
    }

    fn submit(&mut self, job: Job) {
        match self {
            Maintenance::Inline(worker) => worker.run_job(job),
            Maintenance::Thread { jobs, .. } => {
                let jobs = jobs.as_ref().expect("the channel lives as long as the log");
                jobs.send(job).expect("the thread ends only with the channel");
            }
        }
    }

    /// Prepares a segment ahead of time, if there is a thread for it.
    pub(super) fn prepare(&mut self, next: Successor) {
        match self {
            Maintenance::Inline(_) => {}
            Maintenance::Thread { .. } => self.submit(Job::Prepare(next)),
        }
    }

    /// Returns a segment with at least `length_min` bytes. Waits for it if it was not
    /// prepared.
    pub(super) fn take(
        &mut self,
        next: Successor,
        length_min: u64,
        directory: &Path,
    ) -> Result<Arc<Segment>, LogError> {
        let (reply, answer) = sync_channel(1);
        self.submit(Job::Take { next, length_min, reply });
        answer
            .recv()
            .unwrap_or_else(|_| Err(LogError::io("prepare a segment in", directory, io::ErrorKind::BrokenPipe.into())))
    }

    pub(super) fn retire(&mut self, files: Vec<(String, u64)>, may_reuse: bool) {
        self.submit(Job::Retire { files, may_reuse });
    }

    pub(super) fn discard_spares(&mut self) {
        self.submit(Job::DiscardSpares);
    }

    /// Waits for the jobs that were submitted so far.
    pub(super) fn wait(&mut self) {
        let (sender, dropped) = sync_channel(0);
        self.submit(Job::Notify(sender));
        let _disconnected = dropped.recv();
    }

    pub(super) fn sync_high_water(&mut self) {
        self.submit(Job::SyncHighWater);
    }

    /// Waits for all jobs.
    pub(super) fn stop(&mut self) {
        if let Maintenance::Thread { jobs, thread } = self {
            drop(jobs.take());
            if let Some(thread) = thread.take() {
                thread.join().expect("the thread that prepares segments does not panic");
            }
        }
    }
}
