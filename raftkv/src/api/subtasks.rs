//! Runs many futures in one task: the streams and watches of a connection, or the watches of a gRPC stream.
//!
//! With a task for each of these futures, they would all compete for the lock of what they share,
//! and each of them would wake the connection to send its response. In one task, the requests that
//! arrive together are started together, and their responses are written together. As a
//! consequence, they use at most one core. Slow work, such as reading from disk or hashing a
//! password, runs on other threads in any case.

use crate::node::inbox::batched;
use futures_util::StreamExt;
use futures_util::future::BoxFuture;
use futures_util::stream::FuturesUnordered;
use std::convert::Infallible;
use std::future::poll_fn;
use std::task::Poll;
use tokio::sync::mpsc;
use tokio::task::unconstrained;

/// Hands futures to the task that runs them. The caller limits their number.
#[derive(Clone)]
pub(crate) struct Subtasks(mpsc::UnboundedSender<BoxFuture<'static, ()>>);

impl Subtasks {
    /// Returns the handle, and the future that runs the subtasks. Dropping that future drops them.
    pub(super) fn new() -> (Subtasks, impl Future<Output = Infallible>) {
        let (sender, mut added) = mpsc::unbounded_channel();
        let mut running = FuturesUnordered::new();
        let run = poll_fn(move |context| {
            while let Poll::Ready(Some(subtask)) = added.poll_recv(context) {
                running.push(subtask);
            }
            batched(|| while let Poll::Ready(Some(())) = running.poll_next_unpin(context) {});
            Poll::Pending
        });
        // With Tokio's cooperative budget, each poll would complete only a few subtasks, and would
        // poll all other ready subtasks in vain. Flow control limits the work of each subtask.
        (Subtasks(sender), unconstrained(run))
    }

    /// Adds a subtask, or drops it if the task has ended.
    pub(super) fn spawn(&self, subtask: impl Future<Output = ()> + Send + 'static) {
        let _ = self.0.send(Box::pin(subtask));
    }
}

impl<F: Future<Output = ()> + Send + 'static> hyper::rt::Executor<F> for Subtasks {
    fn execute(&self, stream: F) {
        self.spawn(stream);
    }
}
