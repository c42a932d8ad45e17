//! A queue of jobs for a worker that has a thread of its own. The worker takes all waiting jobs together.

use crate::node::failure::FailureReporter;
use parking_lot::{Condvar, Mutex};
use replica::errors::failure::NodeFailure;
use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

/// How often an idle worker is called without jobs.
const IDLE_INTERVAL: Duration = Duration::from_millis(500);

/// Owns the data on which jobs of type `J` work. After an error, it is not called again.
pub(crate) trait Worker<J>: Send {
    /// Runs and removes all these jobs. Twice a second, an idle worker is called without any.
    fn work(&mut self, jobs: &mut VecDeque<J>) -> Result<(), NodeFailure>;

    /// Called after the last job.
    fn finish(&mut self) -> Result<(), NodeFailure> {
        Ok(())
    }
}

/// Sends jobs to a worker. The worker's thread ends when this is dropped and all jobs are done.
pub(crate) struct JobSender<J>(Arc<Queue<J>>);

/// The end of the queue that belongs to the worker's thread.
pub(crate) struct JobReceiver<J>(Arc<Queue<J>>);

struct Queue<J> {
    state: Mutex<State<J>>,
    wake: Condvar,
    failures: FailureReporter,
}

struct State<J> {
    jobs: VecDeque<J>,
    /// Whether the other end has been dropped.
    is_closed: bool,
}

/// Creates a queue whose worker reports its error to `failures`.
pub(crate) fn queue<J>(failures: FailureReporter) -> (JobSender<J>, JobReceiver<J>) {
    let state = State { jobs: VecDeque::new(), is_closed: false };
    let queue = Arc::new(Queue { state: Mutex::new(state), wake: Condvar::new(), failures });
    (JobSender(queue.clone()), JobReceiver(queue))
}

impl<J> JobSender<J> {
    /// Sends a job. If the worker has failed, the job is dropped.
    pub(crate) fn send(&self, job: J) {
        let mut state = self.0.state.lock();
        if !state.is_closed {
            state.jobs.push_back(job);
            self.0.wake.notify_one();
        }
    }
}

impl<J> Drop for JobSender<J> {
    fn drop(&mut self) {
        self.0.state.lock().is_closed = true;
        self.0.wake.notify_one();
    }
}

impl<J> JobReceiver<J> {
    /// The worker's thread. The worker is dropped before this returns.
    pub(crate) fn run(self, mut worker: impl Worker<J>) {
        self.work_until_closed(&mut worker).unwrap_or_else(|failure| self.0.failures.report(failure));
    }

    fn work_until_closed(&self, worker: &mut impl Worker<J>) -> Result<(), NodeFailure> {
        while let Some(mut jobs) = self.next_jobs() {
            worker.work(&mut jobs)?;
        }
        worker.finish()
    }

    fn next_jobs(&self) -> Option<VecDeque<J>> {
        let mut state = self.0.state.lock();
        self.0.wake.wait_while_for(&mut state, |state| state.jobs.is_empty() && !state.is_closed, IDLE_INTERVAL);
        (!state.jobs.is_empty() || !state.is_closed).then(|| std::mem::take(&mut state.jobs))
    }
}

impl<J> Drop for JobReceiver<J> {
    /// Drops the jobs that are left after an error or a panic, which notifies their clients.
    fn drop(&mut self) {
        let mut state = self.0.state.lock();
        state.is_closed = true;
        let jobs = std::mem::take(&mut state.jobs);
        drop((state, jobs));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const FAILING: u32 = u32::MAX;

    struct Recorder(flume::Sender<u32>);

    impl Worker<u32> for Recorder {
        fn work(&mut self, jobs: &mut VecDeque<u32>) -> Result<(), NodeFailure> {
            jobs.drain(..).try_for_each(|job| {
                self.0.send(job).unwrap();
                if job == FAILING { Err(NodeFailure::Panicked { thread: "test" }) } else { Ok(()) }
            })
        }
    }

    #[test]
    fn all_jobs_run_once_and_in_order_before_the_thread_ends() {
        let ((sender, receiver), (done, recorded)) = (queue(FailureReporter::new().0), flume::unbounded());
        let thread = std::thread::spawn(|| receiver.run(Recorder(done)));
        (0..1000).for_each(|job| sender.send(job));
        drop(sender);
        thread.join().unwrap();
        assert!(recorded.iter().eq(0..1000));
    }

    #[test]
    fn nothing_runs_after_a_failure() {
        let ((failures, mut failed), (done, recorded)) = (FailureReporter::new(), flume::unbounded());
        let (sender, receiver) = queue(failures);
        [1, FAILING, 2].into_iter().for_each(|job| sender.send(job));
        receiver.run(Recorder(done));
        sender.send(3);
        assert_eq!(recorded.iter().collect::<Vec<_>>(), [1, FAILING]);
        assert!(failed.try_recv().is_ok() && sender.0.state.lock().jobs.is_empty());
    }
}
