//! Reports failures of a node's threads.
//!
//! The server's owner learns of them from [`Node::failed`](crate::Node::failed) and exits the
//! process.

use replica::internal::failure::NodeFailure;
use tokio::sync::mpsc;

/// Reports failures that stop the node.
#[derive(Clone)]
pub(crate) struct FailureReporter(mpsc::UnboundedSender<NodeFailure>);

impl FailureReporter {
    /// Creates a reporter and its receiver.
    pub(crate) fn new() -> (FailureReporter, mpsc::UnboundedReceiver<NodeFailure>) {
        let (sender, receiver) = mpsc::unbounded_channel();
        (FailureReporter(sender), receiver)
    }

    /// Reports a failure. The first failure that is reported stops the node.
    pub(crate) fn report(&self, error: NodeFailure) {
        if let NodeFailure::Removed { .. } = error {
            tracing::warn!("{error}");
        } else {
            tracing::error!("{error}");
        }
        // There is no receiver if the server is already stopping.
        let _ = self.0.send(error);
    }

    /// Returns a guard that reports a failure if it is dropped during a panic.
    pub(crate) fn panic_guard(&self, thread: &'static str) -> PanicGuard {
        PanicGuard { failures: self.clone(), thread }
    }

    /// Starts a named thread whose panic is reported.
    pub(crate) fn spawn(
        &self,
        thread: &'static str,
        body: impl FnOnce() + Send + 'static,
    ) -> std::io::Result<std::thread::JoinHandle<()>> {
        let guard = self.panic_guard(thread);
        std::thread::Builder::new().name(format!("raftkv-{thread}")).spawn(move || {
            let _guard = guard;
            body();
        })
    }
}

pub(crate) struct PanicGuard {
    failures: FailureReporter,
    thread: &'static str,
}

impl Drop for PanicGuard {
    fn drop(&mut self) {
        if std::thread::panicking() {
            self.failures.report(NodeFailure::Panicked { thread: self.thread });
        }
    }
}
