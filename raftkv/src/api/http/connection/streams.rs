//! Runs the streams of an HTTP/2 connection in the connection's own task.
//!
//! By default, hyper spawns a task for each stream. All of these tasks then compete for the
//! connection's lock, and each of them wakes the connection to send its response. In one task, the
//! requests that arrive together are started together, and their responses are written together.
//! As a consequence, one connection uses at most one core. Slow work, such as reading from disk or
//! hashing a password, runs on other threads in any case.

use futures_util::StreamExt;
use futures_util::future::BoxFuture;
use futures_util::stream::FuturesUnordered;
use std::convert::Infallible;
use std::future::poll_fn;
use std::task::Poll;
use tokio::sync::mpsc;
use tokio::task::unconstrained;

/// An executor for hyper that hands each stream to the connection's task.
#[derive(Clone)]
pub(super) struct Streams(mpsc::UnboundedSender<BoxFuture<'static, ()>>);

impl Streams {
    /// Returns the executor, and the future that runs its streams. Dropping that future drops them.
    pub(super) fn new() -> (Streams, impl Future<Output = Infallible>) {
        // The number of streams on a connection is limited.
        let (sender, mut added) = mpsc::unbounded_channel();
        let mut running = FuturesUnordered::new();
        let run = poll_fn(move |context| {
            while let Poll::Ready(Some(stream)) = added.poll_recv(context) {
                running.push(stream);
            }
            while let Poll::Ready(Some(())) = running.poll_next_unpin(context) {}
            Poll::Pending
        });
        // With Tokio's cooperative budget, each poll would complete only a few streams, and would
        // poll all other ready streams in vain. Flow control limits the work of each stream.
        (Streams(sender), unconstrained(run))
    }
}

impl<F: Future<Output = ()> + Send + 'static> hyper::rt::Executor<F> for Streams {
    fn execute(&self, stream: F) {
        // If the connection has ended, so has the stream.
        let _ = self.0.send(Box::pin(stream));
    }
}
