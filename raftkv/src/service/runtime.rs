//! Lets the `async` functions of `replica` wait with tokio.

use super::ServerHost;
use crate::node::blocking::blocking;
use crate::node::threads::watches::WatchHub;
use crate::node::watch_event::SharedEvent;
use replica::internal::runtime::Runtime;
use replica::internal::watch::WatchHost;
use std::sync::Arc;
use std::time::Duration;

/// The maximum number of concurrent reads from disk, for all watchers together.
pub(crate) const WATCH_READS_MAX: usize = 8;

impl Runtime for ServerHost {
    fn now(&self) -> Duration {
        crate::clock::uptime()
    }

    fn sleep(&self, duration: Duration) -> impl Future<Output = ()> + Send {
        tokio::time::sleep(duration)
    }

    fn blocking<T: Send + 'static>(&self, work: impl FnOnce() -> T + Send + 'static) -> impl Future<Output = T> + Send {
        blocking(work)
    }
}

impl WatchHost for ServerHost {
    type Event = SharedEvent;

    fn watches(&self) -> &Arc<WatchHub> {
        &self.watches
    }

    fn is_draining(&self) -> bool {
        self.draining.has_begun()
    }

    fn settled(&self) -> impl Future<Output = ()> + Send {
        self.removal.settled()
    }

    fn rejected_by_peer(&self) -> impl Future<Output = ()> + Send {
        self.removal.rejected_by_peer()
    }

    async fn read_changes<T: Send + 'static>(&self, read: impl FnOnce() -> T + Send + 'static) -> Option<T> {
        let turn = self.watch_reads.clone().acquire_owned().await.expect("the semaphore is never closed");
        let reading = tokio::task::spawn_blocking(move || {
            let _turn = turn;
            read()
        });
        reading.await.inspect_err(|error| tracing::warn!(%error, "a read for a watch did not complete")).ok()
    }
}
