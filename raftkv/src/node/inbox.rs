//! The driver's inbox.
//!
//! The inbox is unbounded, because the log thread and the apply thread must never wait for the
//! driver while the driver waits for them. The senders to the inbox are limited elsewhere: the Raft
//! core limits the jobs in progress, the client port limits client requests, and permits limit the
//! messages from peers.

use parking_lot::{Mutex, MutexGuard};
use replica::internal::driver::Input;
use std::collections::VecDeque;
use std::sync::Arc;
use std::task::{Context, Poll, Waker};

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
        wake(queue);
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

/// The waker stays in the queue until the driver runs. This wake-up may be deferred
/// ([`transport::internal::wakeups`]), and that must not delay the inputs from other threads.
fn wake(queue: MutexGuard<'_, Queue>) {
    let waker = queue.waker.clone();
    drop(queue);
    waker.into_iter().for_each(Waker::wake);
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::future::poll_fn;
    use std::pin::pin;
    use std::sync::atomic::{AtomicBool, Ordering};
    use std::task::Wake;
    use transport::internal::wakeups::{batched, deferrable};

    #[derive(Default)]
    struct IsWoken(AtomicBool);

    impl Wake for IsWoken {
        fn wake(self: Arc<Self>) {
            self.0.store(true, Ordering::SeqCst);
        }
    }

    #[test]
    fn a_batch_of_one_thread_does_not_delay_the_inputs_of_another() {
        let (inbox, is_woken) = (Inbox::default(), Arc::new(IsWoken::default()));
        let mut driver = pin!(deferrable(poll_fn(|context| inbox.poll_take(context, 1, &mut VecDeque::new()))));
        assert!(driver.as_mut().poll(&mut Context::from_waker(&is_woken.clone().into())).is_pending());
        batched(|| {
            inbox.push(Input::Repaired);
            assert!(!is_woken.0.load(Ordering::SeqCst));
            std::thread::scope(|scope| scope.spawn(|| inbox.push(Input::Repaired)).join().unwrap());
            assert!(is_woken.0.load(Ordering::SeqCst));
        });
    }
}
