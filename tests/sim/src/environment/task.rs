//! Runs an `async` function of the production code in simulated time.
//!
//! The function waits only through its [`Port`]. Each wait sends a request to the world (the
//! simulator's event loop), which resumes the task with the result in a later event.

use std::cell::Cell;
use std::future::poll_fn;
use std::ops::ControlFlow;
use std::pin::Pin;
use std::rc::Rc;
use std::task::{Context, Poll, Waker};

/// Connects a task to the world. Requests have the type `O`, and their results the type `R`.
pub(crate) struct Port<O, R> {
    request: Cell<Option<O>>,
    result: Cell<Option<R>>,
}

impl<O, R> Port<O, R> {
    /// Sends a request and waits for its result.
    pub(crate) async fn request(&self, request: O) -> R {
        self.request.set(Some(request));
        poll_fn(|_| self.result.take().map_or(Poll::Pending, Poll::Ready)).await
    }
}

/// A function in progress, which returns a `T`.
pub(crate) struct Task<O, R, T> {
    future: Pin<Box<dyn Future<Output = T>>>,
    port: Rc<Port<O, R>>,
}

impl<O, R, T> Task<O, R, T> {
    pub(crate) fn new<F: Future<Output = T> + 'static>(function: impl FnOnce(Rc<Port<O, R>>) -> F) -> Task<O, R, T> {
        let port = Rc::new(Port { request: Cell::new(None), result: Cell::new(None) });
        Task { future: Box::pin(function(port.clone())), port }
    }

    /// Runs until the task makes its next request or completes. `result` is `None` at the start.
    pub(crate) fn resume(&mut self, result: Option<R>) -> ControlFlow<T, O> {
        self.port.result.set(result);
        match self.future.as_mut().poll(&mut Context::from_waker(Waker::noop())) {
            Poll::Ready(output) => ControlFlow::Break(output),
            Poll::Pending => ControlFlow::Continue(self.port.request.take().expect("a task waits only for its port")),
        }
    }
}
