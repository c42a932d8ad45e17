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

fn wake(mut queue: MutexGuard<'_, Queue>) {
    let waker = queue.waker.take();
    drop(queue);
    waker.into_iter().for_each(Waker::wake);
}
