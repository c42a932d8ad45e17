//! The driver's inbox.
//!
//! The inbox is unbounded, because the log thread and the apply thread must never wait for the
//! driver while the driver waits for them. The senders to the inbox are limited elsewhere: the Raft
//! core limits the jobs in progress, the client port limits client requests, and permits limit the
//! messages from peers.

use parking_lot::{Mutex, MutexGuard};
use replica::consensus::driver::Input;
use std::cell::RefCell;
use std::collections::VecDeque;
use std::sync::Arc;
use std::task::{Context, Poll, Waker};

thread_local! {
    /// The inboxes whose drivers are woken when this thread leaves [`batched`]. `None` outside of it.
    static BATCH: RefCell<Option<Vec<Inbox>>> = const { RefCell::new(None) };
}

/// Sends inputs to the driver.
#[derive(Clone, Default)]
pub(crate) struct Inbox(Arc<Mutex<Queue>>);

#[derive(Default)]
struct Queue {
    inputs: VecDeque<Input>,
    /// Set while the driver waits.
    waker: Option<Waker>,
    is_closed: bool,
}

impl Inbox {
    /// Sends an input to the driver. If the node is stopping, the input is rejected and the waiting
    /// client is notified.
    pub(crate) fn push(&self, input: Input) {
        let mut queue = self.lock();
        if queue.is_closed {
            drop(queue);
            return input.refuse();
        }
        queue.inputs.push_back(input);
        // The waker stays in the queue, so that an input from another thread still wakes the driver.
        if queue.waker.is_some() && !self.wake_after_batch() {
            wake(queue);
        }
    }

    /// Returns `false` if this thread is not in [`batched`].
    fn wake_after_batch(&self) -> bool {
        BATCH.with_borrow_mut(|batch| {
            let Some(inboxes) = batch else { return false };
            if !inboxes.iter().any(|other| Arc::ptr_eq(&other.0, &self.0)) {
                inboxes.push(self.clone());
            }
            true
        })
    }

    /// The number of inputs that the driver has not taken.
    pub(crate) fn len(&self) -> usize {
        self.lock().inputs.len()
    }

    /// Asks the driver to stop after it has handled the queued inputs.
    pub(crate) fn close(&self) {
        let mut queue = self.lock();
        queue.is_closed = true;
        wake(queue);
    }

    /// Rejects the queued inputs and all later inputs.
    pub(crate) fn abandon(&self) {
        self.close();
        let waiting = std::mem::take(&mut self.lock().inputs);
        waiting.into_iter().for_each(Input::refuse);
    }

    /// Moves up to `count` inputs to `taken`. Returns whether more may follow.
    pub(crate) fn poll_take(&self, context: &Context<'_>, count: usize, taken: &mut VecDeque<Input>) -> Poll<bool> {
        let mut queue = self.lock();
        queue.waker = None;
        if queue.inputs.len() > count {
            taken.extend(queue.inputs.drain(..count));
        } else if queue.inputs.is_empty() && !queue.is_closed {
            queue.waker = Some(context.waker().clone());
            return Poll::Pending;
        } else {
            taken.append(&mut queue.inputs);
            queue.inputs.shrink_to(count);
        }
        Poll::Ready(!queue.is_closed || !queue.inputs.is_empty())
    }

    fn lock(&self) -> MutexGuard<'_, Queue> {
        self.0.lock()
    }
}

fn wake(mut queue: MutexGuard<'_, Queue>) {
    let waker = queue.waker.take();
    drop(queue);
    waker.into_iter().for_each(Waker::wake);
}

/// Runs `work`, and wakes the driver only afterwards for the inputs that `work` sends. Otherwise the
/// driver would start an entry or a round of heartbeats for the first few requests of a batch.
/// `work` must not block.
pub(crate) fn batched(work: impl FnOnce()) {
    /// Ends the batch even if `work` panics.
    struct Batch {
        outer: Option<Vec<Inbox>>,
    }

    impl Drop for Batch {
        fn drop(&mut self) {
            BATCH.replace(self.outer.take()).iter().flatten().for_each(|inbox| wake(inbox.lock()));
        }
    }

    let _batch = Batch { outer: BATCH.replace(Some(Vec::new())) };
    work();
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::sync::atomic::{AtomicBool, Ordering};
    use std::task::Wake;

    #[derive(Default)]
    struct WaitingDriver {
        inbox: Inbox,
        is_woken: AtomicBool,
    }

    impl WaitingDriver {
        fn new() -> Arc<WaitingDriver> {
            let driver = Arc::new(WaitingDriver::default());
            let waker = Waker::from(driver.clone());
            assert!(driver.inbox.poll_take(&Context::from_waker(&waker), 1, &mut VecDeque::new()).is_pending());
            driver
        }

        fn is_woken(&self) -> bool {
            self.is_woken.load(Ordering::SeqCst)
        }
    }

    impl Wake for WaitingDriver {
        fn wake(self: Arc<Self>) {
            self.is_woken.store(true, Ordering::SeqCst);
        }
    }

    #[test]
    fn a_batch_wakes_its_drivers_when_it_ends() {
        let (outer, inner) = (WaitingDriver::new(), WaitingDriver::new());
        batched(|| {
            batched(|| inner.inbox.push(Input::Repaired));
            outer.inbox.push(Input::Repaired);
            assert!(inner.is_woken() && !outer.is_woken());
        });
        assert!(outer.is_woken());
    }

    #[test]
    fn a_batch_does_not_delay_the_inputs_of_another_thread() {
        let driver = WaitingDriver::new();
        batched(|| {
            driver.inbox.push(Input::Repaired);
            std::thread::scope(|scope| drop(scope.spawn(|| driver.inbox.push(Input::Repaired))));
            assert!(driver.is_woken());
        });
    }

    #[test]
    fn a_panic_ends_a_batch() {
        let (during, after) = (WaitingDriver::new(), WaitingDriver::new());
        let work = || {
            during.inbox.push(Input::Repaired);
            panic!("a handler has failed");
        };
        assert!(std::panic::catch_unwind(std::panic::AssertUnwindSafe(|| batched(work))).is_err());
        after.inbox.push(Input::Repaired);
        assert!(during.is_woken() && after.is_woken());
    }
}
