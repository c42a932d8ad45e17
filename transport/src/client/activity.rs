//! Tells whether a connection is idle, and asks it to make way for a new connection.

use parking_lot::Mutex;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::Instant;
use tokio::sync::Notify;

/// The requests and streams of one connection. Clones refer to the same connection.
#[derive(Debug, Clone)]
pub struct Activity(Arc<Shared>);

#[derive(Debug)]
struct Shared {
    in_progress: AtomicUsize,
    idle_since: Mutex<Instant>,
    is_evicted: AtomicBool,
    evicted: Notify,
}

/// A request or a stream, which keeps its connection from being idle until this value is dropped.
#[derive(Debug)]
pub struct InProgress(Arc<Shared>);

impl Default for Activity {
    fn default() -> Activity {
        let (in_progress, is_evicted, evicted) = Default::default();
        Activity(Arc::new(Shared { in_progress, idle_since: Mutex::new(Instant::now()), is_evicted, evicted }))
    }
}

impl Activity {
    /// Records the start of a request or a stream.
    #[must_use]
    pub fn begin(&self) -> InProgress {
        self.0.in_progress.fetch_add(1, Ordering::Relaxed);
        InProgress(self.0.clone())
    }

    /// Returns when the last request has ended, unless one is in progress.
    #[must_use]
    pub fn idle_since(&self) -> Option<Instant> {
        (self.0.in_progress.load(Ordering::Relaxed) == 0).then(|| *self.0.idle_since.lock())
    }

    /// Asks the connection to close gracefully.
    pub fn evict(&self) {
        self.0.is_evicted.store(true, Ordering::Release);
        self.0.evicted.notify_waiters();
    }

    /// Waits until the connection is asked to close.
    pub async fn evicted(&self) {
        // This future receives notifications from the time of its creation.
        let notified = self.0.evicted.notified();
        if !self.0.is_evicted.load(Ordering::Acquire) {
            notified.await;
        }
    }
}

impl Drop for InProgress {
    fn drop(&mut self) {
        if self.0.in_progress.fetch_sub(1, Ordering::Relaxed) == 1 {
            *self.0.idle_since.lock() = Instant::now();
        }
    }
}
