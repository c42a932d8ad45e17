//! Reports failures of a node's threads.
//!
//! The server's owner learns of them from [`Node::failed`](crate::Node::failed) and exits the
//! process. A thread that meets a damaged state ends too, but the node keeps voting until its turn for a repair
//! (`docs/decisions/0041-scrubbing.md`).

use crate::metrics::findings::Findings;
use replica::cluster::members::Members;
use replica::errors::exit::state_is_damaged;
use replica::errors::failure::NodeFailure;
use std::sync::Arc;
use tokio::sync::mpsc;

/// Reports failures that stop the node.
#[derive(Clone)]
pub(crate) struct FailureReporter {
    sender: mpsc::UnboundedSender<NodeFailure>,
    postponement: Option<(Arc<Findings>, Arc<Members>)>,
}

impl FailureReporter {
    /// Creates a reporter and its receiver.
    pub(crate) fn new() -> (FailureReporter, mpsc::UnboundedReceiver<NodeFailure>) {
        let (sender, receiver) = mpsc::unbounded_channel();
        (FailureReporter { sender, postponement: None }, receiver)
    }

    /// Returns a reporter that records a damaged state in `findings` instead, if other voters can repair it.
    pub(crate) fn postponing_damage(self, findings: Arc<Findings>, members: Arc<Members>) -> FailureReporter {
        FailureReporter { postponement: Some((findings, members)), ..self }
    }

    /// Reports the failure of a thread, which must end.
    pub(crate) fn report(&self, failure: NodeFailure) {
        if let (NodeFailure::State(error), Some((findings, members))) = (&failure, &self.postponement)
            && state_is_damaged(error)
            && members.have_other_voters()
        {
            return findings.record_halt(error.clone());
        }
        self.stop(failure);
    }

    /// Stops the node, unless an earlier failure has done so.
    pub(crate) fn stop(&self, error: NodeFailure) {
        if let NodeFailure::Removed { .. } = error {
            tracing::warn!("{error}");
        } else {
            tracing::error!("{error}");
        }
        // There is no receiver if the server is already stopping.
        let _ = self.sender.send(error);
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
