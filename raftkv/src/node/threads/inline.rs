//! Runs small jobs on the driver's thread, between the turns of its event loop
//! (`docs/decisions/0029-request-path.md`).
//!
//! Nobody can know in advance whether a job will block: a disk may stall, and a short command may
//! delete a million keys. A *standby* thread therefore watches the jobs. If a job exceeds a time
//! limit, the standby thread runs the event loop until that job has ended, and meanwhile all other
//! jobs go to their own threads. A job therefore delays heartbeats by no more than the limit.
//!
//! All jobs together may take two thirds of the thread's time. Further jobs go to their own threads.
//!
//! The handover relies on a documented property of Tokio's current-thread runtime: whichever thread
//! is in `block_on` drives the runtime's tasks, sockets and timers.

use parking_lot::{Condvar, Mutex, MutexGuard};
use std::collections::VecDeque;
use std::future::poll_fn;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Poll, Waker};
use std::time::{Duration, Instant};
use tokio::runtime::Runtime;

/// How far the jobs may be ahead of their share of the time.
const BURST: Duration = Duration::from_millis(5);

/// Where a job must do its work.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Place {
    /// On the calling thread, which may block.
    Inline,
    /// On another thread. The calling thread must not block.
    OwnThread,
}

type Job = Box<dyn FnOnce(Place) + Send>;

/// The jobs that wait for the driver's thread. Clones share the queue.
#[derive(Clone, Default)]
pub(crate) struct InlineJobs(Arc<Shared>);

#[derive(Default)]
struct Shared {
    state: Mutex<State>,
    standby: Condvar,
}

#[derive(Default)]
struct State {
    waiting: VecDeque<Job>,
    /// The number of jobs that have been started.
    started: u64,
    running_since: Option<Instant>,
    share: Share,
    /// Wakes the driver's thread when a job arrives.
    on_arrival: Option<Waker>,
    /// Wakes the standby thread when the job that it stands in for has ended.
    on_end: Option<Waker>,
    /// Whether the standby thread has stopped its timer because no jobs arrive.
    is_standby_asleep: bool,
    is_closed: bool,
}

/// The time at which the jobs so far will have taken no more than their share.
#[derive(Default)]
struct Share(Option<Instant>);

impl Share {
    fn record(&mut self, began: Instant, ended: Instant) {
        let took = ended.saturating_duration_since(began).min(BURST / 2);
        self.0 = Some(self.0.map_or(began, |due| due.max(began)) + took * 3 / 2);
    }

    fn is_exceeded(&self, now: Instant) -> bool {
        self.0.is_some_and(|due| due > now + BURST)
    }
}

impl InlineJobs {
    /// Calls `job` exactly once.
    pub(crate) fn push(&self, job: impl FnOnce(Place) + Send + 'static) {
        let mut state = self.lock();
        if state.running_since.is_some() || state.is_closed || state.share.is_exceeded(Instant::now()) {
            drop(state);
            return job(Place::OwnThread);
        }
        state.waiting.push_back(Box::new(job));
        wake(state.on_arrival.take(), state);
    }

    /// Runs the event loop and the jobs until `stop` completes.
    pub(super) fn run(&self, runtime: &Runtime, mut stop: impl Future + Unpin) {
        let _close = CloseOnDrop(self);
        while let Some(job) = runtime.block_on(self.next(&mut stop)) {
            job(Place::Inline);
            let mut state = self.lock();
            let began = state.running_since.take().expect("`next` has recorded the start");
            state.share.record(began, Instant::now());
            wake(state.on_end.take(), state);
        }
    }

    fn next<'a>(&'a self, stop: &'a mut (impl Future + Unpin)) -> impl Future<Output = Option<Job>> + 'a {
        let mut has_yielded = false;
        poll_fn(move |context| {
            if Pin::new(&mut *stop).poll(context).is_ready() {
                return Poll::Ready(None);
            }
            let mut state = self.lock();
            // The tasks get a turn first, so that they send the results of the previous job.
            if !std::mem::replace(&mut has_yielded, true) && !state.waiting.is_empty() {
                context.waker().wake_by_ref();
                return Poll::Pending;
            }
            let Some(job) = state.waiting.pop_front() else {
                state.on_arrival = Some(context.waker().clone());
                return Poll::Pending;
            };
            state.started += 1;
            state.running_since = Some(Instant::now());
            if std::mem::take(&mut state.is_standby_asleep) {
                self.0.standby.notify_one();
            }
            Poll::Ready(Some(job))
        })
    }

    /// The standby thread. Returns when [`run`](InlineJobs::run) has returned.
    pub(super) fn stand_by(&self, runtime: &Runtime, limit: Duration) {
        let (mut state, mut seen) = (self.lock(), 0);
        while !state.is_closed {
            let is_idle = std::mem::replace(&mut seen, state.started) == state.started;
            match state.running_since {
                Some(since) if since.elapsed() >= limit => {
                    let waiting = std::mem::take(&mut state.waiting);
                    MutexGuard::unlocked(&mut state, || {
                        waiting.into_iter().for_each(|job| job(Place::OwnThread));
                        runtime.block_on(self.ended(seen));
                    });
                }
                None if is_idle => {
                    state.is_standby_asleep = true;
                    self.0.standby.wait(&mut state);
                }
                since => {
                    self.0.standby.wait_until(&mut state, since.unwrap_or_else(Instant::now) + limit);
                }
            }
        }
    }

    fn ended(&self, job: u64) -> impl Future<Output = ()> + '_ {
        poll_fn(move |context| {
            let mut state = self.lock();
            if state.started != job || state.running_since.is_none() {
                return Poll::Ready(());
            }
            state.on_end = Some(context.waker().clone());
            Poll::Pending
        })
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.0.state.lock()
    }
}

fn wake(waker: Option<Waker>, state: MutexGuard<'_, State>) {
    drop(state);
    waker.into_iter().for_each(Waker::wake);
}

/// Ends the standby thread and passes on the remaining jobs, even after a job has panicked.
struct CloseOnDrop<'a>(&'a InlineJobs);

impl Drop for CloseOnDrop<'_> {
    fn drop(&mut self) {
        let mut state = self.0.lock();
        (state.is_closed, state.running_since) = (true, None);
        let waiting = std::mem::take(&mut state.waiting);
        self.0.0.standby.notify_one();
        wake(state.on_end.take(), state);
        waiting.into_iter().for_each(|job| job(Place::OwnThread));
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::thread::{current, scope};
    use tokio::sync::oneshot;

    const DEADLINE: Duration = Duration::from_secs(60);

    #[test]
    fn jobs_without_pauses_get_two_thirds_of_the_time() {
        let (mut share, start, step) = (Share::default(), Instant::now(), Duration::from_micros(100));
        let mut runs = |now: &Instant| (!share.is_exceeded(*now)).then(|| share.record(*now, *now + step)).is_some();
        let inline = (0..30_000).map(|number| start + step * number).filter(&mut runs).count();
        assert!((20_000..20_100).contains(&inline), "{inline}");
    }

    #[test]
    fn the_event_loop_continues_while_a_job_blocks_and_returns_to_its_thread_afterwards() {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
        let (jobs, (places, placed)) = (InlineJobs::default(), flume::unbounded());
        let push = |name: &'static str, blocked: Option<flume::Receiver<()>>| {
            let places = places.clone();
            jobs.push(move |place| {
                places.send((name, place)).unwrap();
                let _released = blocked.map(|blocked| blocked.recv());
            });
        };
        let next = || placed.recv_timeout(DEADLINE).unwrap();
        let thread_of_a_timer = || {
            let (sender, receiver) = flume::bounded(1);
            runtime.spawn(async move {
                tokio::time::sleep(Duration::from_millis(1)).await;
                sender.send(current().id()).unwrap();
            });
            receiver.recv_timeout(DEADLINE).unwrap()
        };
        scope(|scope| {
            let ((_stop, stopping), (release, blocked)) = (oneshot::channel::<()>(), flume::bounded(0));
            push("blocking", Some(blocked));
            push("behind it", None);
            let driver = scope.spawn(|| jobs.run(&runtime, stopping)).thread().id();
            let standby = scope.spawn(|| jobs.stand_by(&runtime, Duration::from_millis(1))).thread().id();
            let mut first = [next(), next()];
            first.sort_by_key(|(name, _)| *name);
            assert_eq!(first, [("behind it", Place::OwnThread), ("blocking", Place::Inline)]);
            assert_eq!(thread_of_a_timer(), standby);
            push("meanwhile", None);
            assert_eq!(next(), ("meanwhile", Place::OwnThread));

            drop(release);
            let began = Instant::now();
            while thread_of_a_timer() != driver {
                assert!(began.elapsed() < DEADLINE);
            }
            push("afterwards", None);
            assert_eq!(next(), ("afterwards", Place::Inline));
        });
        push("after the stop", None);
        assert_eq!(next(), ("after the stop", Place::OwnThread));
    }
}
