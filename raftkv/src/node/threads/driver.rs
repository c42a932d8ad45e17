//! The driver's thread. It also runs the links to the peers, so peer messages do not cross threads
//! and do not queue behind the connections of clients.

use crate::clock::Clock;
use crate::node::failure::FailureReporter;
use crate::node::host::ThreadHost;
use crate::node::inbox::Inbox;
use replica::consensus::driver::Driver;
use std::collections::VecDeque;
use std::future::poll_fn;
use std::io;
use std::pin::pin;
use std::sync::Arc;
use std::task::Poll;
use std::time::Duration;
use tokio::runtime::{Builder, Handle};
use tokio::sync::oneshot;
use tokio::time::{Instant, sleep};

/// The maximum number of inputs that the driver handles before it starts the batched writes and
/// reads.
const DRAIN_MAX: usize = 4096;
/// The number of tasks that run before the runtime polls the socket again.
const EVENT_INTERVAL: u32 = 15;

/// A handle to the driver's thread. The thread and its links stop once the handle is dropped and no
/// driver is running.
pub(crate) struct DriverThread {
    runtime: Handle,
    inbox: Inbox,
    failures: FailureReporter,
    in_use: Arc<oneshot::Sender<()>>,
    stopped: oneshot::Receiver<()>,
}

impl DriverThread {
    pub(crate) fn start(inbox: Inbox, failures: FailureReporter) -> io::Result<DriverThread> {
        let runtime = Builder::new_current_thread().enable_all().event_interval(EVENT_INTERVAL).build()?;
        let (handle, (stop, stopping), (running, stopped)) =
            (runtime.handle().clone(), oneshot::channel(), oneshot::channel::<()>());
        failures.spawn("driver", move || {
            let _dropped = runtime.block_on(stopping);
            // The runtime is dropped first, so its sockets are closed when the channel is.
            drop((runtime, running));
        })?;
        Ok(DriverThread { runtime: handle, inbox, failures, in_use: Arc::new(stop), stopped })
    }

    /// Calls `start` in the thread's runtime, so that its sockets and tasks belong to the thread.
    pub(crate) fn adopt<T>(&self, start: impl FnOnce() -> T) -> T {
        let _context = self.runtime.enter();
        start()
    }

    /// Runs the driver until the inbox is closed.
    pub(crate) fn run(&self, driver: Driver<ThreadHost>, clock: Clock) {
        let inbox = self.inbox.clone();
        let guards = (self.failures.panic_guard("driver"), AbandonOnDrop(inbox.clone()), self.in_use.clone());
        self.runtime.spawn(async move {
            let _guards = guards;
            drive(driver, &inbox, clock).await;
        });
    }

    /// Waits until the thread has closed its sockets.
    pub(crate) async fn stop(self) {
        drop(self.in_use);
        let _dropped = self.stopped.await;
    }
}

/// Rejects all inputs when it is dropped, so that no request waits for a driver that has panicked.
struct AbandonOnDrop(Inbox);

impl Drop for AbandonOnDrop {
    fn drop(&mut self) {
        self.0.abandon();
    }
}

/// Repeatedly handles all queued inputs, and then starts the batched writes and reads.
async fn drive(mut driver: Driver<ThreadHost>, inbox: &Inbox, clock: Clock) {
    let (mut inputs, mut timer, mut due) = (VecDeque::new(), pin!(sleep(Duration::ZERO)), clock.now());
    poll_fn(|context| {
        let is_due = timer.as_mut().poll(context).is_ready();
        let taken = inbox.poll_take(context, DRAIN_MAX, &mut inputs);
        if taken.is_pending() && !is_due {
            return Poll::Pending;
        }
        // The clock is read after all these inputs have arrived, so a lease is never checked
        // against an earlier time.
        let now = clock.now();
        inputs.drain(..).for_each(|input| driver.handle(now, input));
        let now = clock.now();
        driver.flush(now);
        // Most deadlines are postponed before they are reached, and waking early is harmless.
        if is_due || driver.next_deadline() < due {
            due = driver.next_deadline();
            timer.as_mut().reset(Instant::now() + due.since(now));
        }
        // Yield, so that the links can send before the next iteration.
        context.waker().wake_by_ref();
        if taken == Poll::Ready(false) { Poll::Ready(()) } else { Poll::Pending }
    })
    .await;
    driver.close();
}
