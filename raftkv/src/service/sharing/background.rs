//! Runs long computations of single callers with a low priority, so that they do not delay short requests
//! on a machine with few cores.

use std::num::NonZero;
use std::sync::LazyLock;
use std::time::Duration;
use tokio::runtime::{Builder, Runtime};
use tokio::task::JoinHandle;

/// This gives a thread about a tenth of the usual share of a busy core, and all of an idle core.
const NICE_INCREMENT: i32 = 10;
/// Four expensive transactions and two password hashes may run at once. There is one more thread for each core.
const LONG_JOBS_MAX: usize = 6;
/// The allocator reuses what other threads have freed only when the allocating thread works again or ends.
/// Few threads exist for that reason, and they end soon.
const IDLE_TIME_MAX: Duration = Duration::from_millis(200);

/// Only its blocking threads are used. An unprivileged thread cannot raise its priority again, so these
/// threads cannot belong to the node's runtime.
static THREADS: LazyLock<Option<Runtime>> = LazyLock::new(|| {
    let lower_priority = || {
        if let Err(error) = rustix::process::nice(NICE_INCREMENT) {
            tracing::debug!(%error, "cannot lower the priority of a background thread");
        }
    };
    let threads = std::thread::available_parallelism().map_or(1, NonZero::get) + LONG_JOBS_MAX;
    let mut builder = Builder::new_current_thread();
    builder.max_blocking_threads(threads).thread_keep_alive(IDLE_TIME_MAX);
    builder.thread_name("background").on_thread_start(lower_priority).build().ok()
});

/// Like [`tokio::task::spawn_blocking`], with a low priority.
pub(crate) fn spawn<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> JoinHandle<T> {
    match &*THREADS {
        Some(threads) => threads.spawn_blocking(work),
        None => tokio::task::spawn_blocking(work),
    }
}
