//! A queue of jobs for a worker that has a thread of its own, but may also run on the driver's thread.
//!
//! Whichever thread runs the worker takes it out of the queue, together with all waiting jobs. The
//! jobs therefore run one at a time and in order, wherever they run.

use super::inline::{InlineJobs, Place};
use super::pace::Pace;
use crate::node::failure::FailureReporter;
use parking_lot::{Condvar, Mutex, MutexGuard};
use replica::internal::failure::NodeFailure;
use std::collections::VecDeque;
use std::sync::Arc;
use std::time::{Duration, Instant};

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
    /// Missing while the worker runs, before its thread has started, and after it has failed.
    worker: Option<Box<dyn Worker<J>>>,
    /// The place that is responsible for the waiting jobs.
    next: Option<Place>,
    pace: Pace,
    is_closed: bool,
    has_failed: bool,
}

/// Creates a queue whose worker reports its error to `failures`.
pub(crate) fn queue<J>(failures: FailureReporter) -> (JobSender<J>, JobReceiver<J>) {
    let state = State {
        jobs: VecDeque::new(),
        worker: None,
        next: None,
        pace: Pace::default(),
        is_closed: false,
        has_failed: false,
    };
    let queue = Arc::new(Queue { state: Mutex::new(state), wake: Condvar::new(), failures });
    (JobSender(queue.clone()), JobReceiver(queue))
}

impl<J: Send + 'static> JobSender<J> {
    /// Sends a job to the worker's own thread. If the worker has failed, the job is dropped.
    pub(crate) fn send(&self, job: J) {
        self.offer(job, None);
    }

    /// Like [`send`](JobSender::send), but runs the job inline if `inline` is given, and if the
    /// worker is idle and its recent work was light.
    pub(crate) fn offer(&self, job: J, inline: Option<&InlineJobs>) {
        let mut state = self.0.state.lock();
        if state.has_failed {
            return drop(state);
        }
        state.jobs.push_back(job);
        let is_free = state.worker.is_some() && state.next != Some(Place::OwnThread) && state.pace.is_light();
        let Some(inline) = inline.filter(|_| is_free) else { return self.0.wake_thread(&mut state) };
        if state.next.replace(Place::Inline).is_none() {
            drop(state);
            let queue = self.0.clone();
            inline.push(move |place| queue.run_offered(place));
        }
    }
}

impl<J> Drop for JobSender<J> {
    fn drop(&mut self) {
        let mut state = self.0.state.lock();
        state.is_closed = true;
        self.0.wake_thread(&mut state);
    }
}

impl<J> JobReceiver<J> {
    /// The worker's thread. The worker is dropped before this returns.
    pub(crate) fn run(self, worker: impl Worker<J> + 'static) {
        let mut state = self.0.state.lock();
        state.worker = Some(Box::new(worker));
        while !state.has_failed {
            if state.is_closed
                && state.jobs.is_empty()
                && let Some(mut worker) = state.worker.take()
            {
                drop(state);
                return worker.finish().unwrap_or_else(|failure| self.0.failures.report(failure));
            }
            let is_due = state.next == Some(Place::OwnThread) && state.worker.is_some();
            if is_due || self.0.wake.wait_for(&mut state, IDLE_INTERVAL).timed_out() {
                self.0.work(&mut state);
            }
        }
    }
}

impl<J> Queue<J> {
    fn wake_thread(&self, state: &mut State<J>) {
        state.next = Some(Place::OwnThread);
        self.wake.notify_one();
    }

    fn run_offered(&self, place: Place) {
        let mut state = self.state.lock();
        if state.next != Some(Place::Inline) {
            return;
        }
        if place == Place::Inline {
            self.work(&mut state);
        }
        if state.next.is_some() {
            self.wake_thread(&mut state);
        }
    }

    /// Runs the waiting jobs, unless the worker is already running.
    fn work(&self, state: &mut MutexGuard<'_, State<J>>) {
        let Some(worker) = state.worker.take() else { return };
        let mut jobs = std::mem::take(&mut state.jobs);
        let (has_jobs, began) = (!jobs.is_empty(), Instant::now());
        state.next = None;
        state.worker = MutexGuard::unlocked(state, || {
            let failing = FailOnDrop(self);
            // The worker must close its files before its thread ends, so it is dropped first.
            let mut worker = worker;
            worker.work(&mut jobs).map_err(|failure| self.failures.report(failure)).ok()?;
            std::mem::forget(failing);
            Some(worker)
        });
        if has_jobs {
            state.pace.record(began, Instant::now());
        }
    }
}

/// Drops all further jobs and ends the worker's thread, after an error or a panic of the worker.
struct FailOnDrop<'a, J>(&'a Queue<J>);

impl<J> Drop for FailOnDrop<'_, J> {
    fn drop(&mut self) {
        let mut state = self.0.state.lock();
        state.has_failed = true;
        let jobs = std::mem::take(&mut state.jobs);
        self.0.wake.notify_one();
        drop((state, jobs));
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::thread::{ThreadId, current, scope};

    const DEADLINE: Duration = Duration::from_secs(60);
    const FAILING: u32 = u32::MAX;

    struct Recorder(flume::Sender<(u32, ThreadId)>);

    impl Worker<u32> for Recorder {
        fn work(&mut self, jobs: &mut VecDeque<u32>) -> Result<(), NodeFailure> {
            jobs.drain(..).try_for_each(|job| {
                self.0.send((job, current().id())).unwrap();
                if job == FAILING { Err(NodeFailure::Panicked { thread: "test" }) } else { Ok(()) }
            })
        }
    }

    #[test]
    fn jobs_run_once_and_in_order_while_they_alternate_between_the_threads() {
        let runtime = tokio::runtime::Builder::new_current_thread().build().unwrap();
        let (inline, (sender, receiver), (done, recorded)) =
            (InlineJobs::default(), queue(FailureReporter::new().0), flume::unbounded());
        scope(|scope| {
            let (_stop, stopping) = tokio::sync::oneshot::channel::<()>();
            let driver = scope.spawn(|| inline.run(&runtime, stopping)).thread().id();
            let own = scope.spawn(|| receiver.run(Recorder(done))).thread().id();
            let (mut next, mut counts, began) = (0, [0, 0], Instant::now());
            while counts.iter().any(|count| *count < 100) {
                assert!(began.elapsed() < DEADLINE, "{counts:?}");
                let jobs = next..next + 1 + next % 3;
                jobs.clone().for_each(|job| sender.offer(job, (job % 5 > 0).then_some(&inline)));
                for job in jobs {
                    let (ran, thread) = recorded.recv_timeout(DEADLINE).unwrap();
                    assert_eq!(ran, job);
                    assert!(thread == own || (thread == driver && job % 5 > 0));
                    counts[usize::from(thread == own)] += 1;
                    next += 1;
                }
                // Work without pauses would never run inline.
                std::thread::sleep(Duration::from_micros(100));
            }
            sender.offer(next, Some(&inline));
            drop(sender);
            assert_eq!(recorded.iter().map(|(job, _)| job).collect::<Vec<_>>(), [next]);
        });
    }

    #[test]
    fn nothing_runs_after_a_failure() {
        let ((failures, mut failed), (done, recorded)) = (FailureReporter::new(), flume::unbounded());
        let (sender, receiver) = queue(failures);
        [1, FAILING, 2].into_iter().for_each(|job| sender.send(job));
        receiver.run(Recorder(done));
        sender.send(3);
        assert_eq!(recorded.iter().map(|(job, _)| job).collect::<Vec<_>>(), [1, FAILING]);
        assert!(failed.try_recv().is_ok() && sender.0.state.lock().jobs.is_empty());
    }
}
