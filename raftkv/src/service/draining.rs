//! The first phase of a graceful shutdown. The node accepts no new work and ends its streams, but
//! it still replicates and applies entries, so that open requests get their responses.

use std::time::Duration;
use tokio::sync::watch;

/// How long requests in progress may take. A forwarded write gets a response or an error sooner.
pub(crate) const DRAIN_TIME_MAX: Duration = Duration::from_secs(8);

/// Tracks whether the node is draining.
#[derive(Clone, Default)]
pub(crate) struct Draining(watch::Sender<bool>);

impl Draining {
    pub(crate) fn begin(&self) {
        self.0.send_replace(true);
    }

    pub(crate) fn has_begun(&self) -> bool {
        *self.0.borrow()
    }

    /// Waits until the node starts draining.
    pub(crate) fn begun(&self) -> impl Future<Output = ()> + Send + use<> {
        let mut draining = self.0.subscribe();
        async move {
            // The sender is dropped only when the node has stopped.
            let _ = draining.wait_for(|has_begun| *has_begun).await;
        }
    }
}
