//! What the `async` functions of this crate need in order to wait.
//!
//! The server provides tokio, and the simulator provides its queue of events.

use futures_util::future::{Either, select};
use std::pin::pin;
use std::time::Duration;

/// A monotonic clock, and threads that may wait for the disk.
pub trait Runtime {
    /// The time since any fixed instant.
    fn now(&self) -> Duration;
    /// Waits for this long.
    fn sleep(&self, duration: Duration) -> impl Future<Output = ()> + Send;
    /// Runs `work` on a thread that may wait for the disk.
    fn blocking<T: Send + 'static>(&self, work: impl FnOnce() -> T + Send + 'static) -> impl Future<Output = T> + Send;
}

/// Returns the output of `future`, or `None` if it takes longer than `duration`.
pub async fn timeout<T>(runtime: &impl Runtime, duration: Duration, future: impl Future<Output = T>) -> Option<T> {
    match select(pin!(future), pin!(runtime.sleep(duration))).await {
        Either::Left((output, _)) => Some(output),
        Either::Right(_) => None,
    }
}
