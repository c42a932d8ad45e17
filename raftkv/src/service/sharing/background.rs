//! Runs long computations of single callers on a limited number of threads.
//!
//! The threads have the usual priority. With a lower priority, other programs on a busy machine would starve them.

use std::num::NonZero;
use std::sync::LazyLock;
use std::time::Duration;
use tokio::runtime::{Builder, Runtime};
use tokio::task::JoinHandle;

/// Four expensive transactions and two password hashes may run at once. There is one more thread for each core.
const LONG_JOBS_MAX: usize = 6;
/// The allocator reuses what other threads have freed only when the allocating thread works again or ends.
/// Few threads exist for that reason, and they end soon.
const IDLE_TIME_MAX: Duration = Duration::from_millis(200);

/// Only its blocking threads are used.
static THREADS: LazyLock<Option<Runtime>> = LazyLock::new(|| {
    let threads = std::thread::available_parallelism().map_or(1, NonZero::get) + LONG_JOBS_MAX;
    let mut builder = Builder::new_current_thread();
    builder.max_blocking_threads(threads).thread_keep_alive(IDLE_TIME_MAX);
    builder.thread_name("background").build().ok()
});

/// Like [`tokio::task::spawn_blocking`], on these threads.
pub(crate) fn spawn<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> JoinHandle<T> {
    match &*THREADS {
        Some(threads) => threads.spawn_blocking(work),
        None => tokio::task::spawn_blocking(work),
    }
}
