//! Lowers the CPU priority of the threads that flush and that run RocksDB compactions.
//!
//! All nodes apply the same writes, so they all flush at the same time. With the usual priority, those
//! bursts delay the requests on every node that has few cores.

use std::panic::resume_unwind;
use std::thread;

/// This gives a thread about a quarter of the usual share of a busy core. RocksDB's own option only
/// offers the lowest priority. With that, a busy machine would starve the threads until writes stall.
const NICE_INCREMENT: i32 = 6;

/// Lowers the priority of the calling thread, and of the threads that it starts from now on. On Linux,
/// the nice value belongs to a thread and not to its process.
pub(super) fn lower_priority() {
    if let Err(error) = rustix::process::nice(NICE_INCREMENT) {
        tracing::debug!(%error, "cannot lower the priority of a background thread");
    }
}

/// Runs `open` so that the threads that it starts have the lower priority. It needs a thread of its own,
/// because an unprivileged thread cannot raise its priority again.
pub(super) fn with_lower_priority<T: Send>(open: impl Fn() -> T + Sync) -> T {
    thread::scope(|scope| {
        let started = thread::Builder::new().spawn_scoped(scope, || {
            lower_priority();
            open()
        });
        started.map_or_else(|_| open(), |thread| thread.join().unwrap_or_else(|panic| resume_unwind(panic)))
    })
}
