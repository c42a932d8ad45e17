//! The steps of a graceful shutdown. [`replica::consensus::shutdown`] decides their order.

use super::Node;
use crate::api::http::ApiListener;
use crate::node::blocking::blocking;
use crate::service::draining::DRAIN_TIME_MAX;
use futures_util::future::{FutureExt, OptionFuture};
use raft::Role;
use replica::consensus::driver::{Input, TransferRefusal};
use replica::consensus::shutdown::ShuttingDown;
use replica::disk::shutdown_note::ShutdownNote;
use replica::errors::failure::NodeFailure;
use tokio::sync::oneshot;
use transport::Drain;

/// A server that is shutting down.
pub(super) struct Stopping(pub(super) Node);

impl Stopping {
    /// Refuses new requests on all ports at the same time, and waits for the open ones.
    pub(super) async fn drain_at_once(mut self) {
        let api = self.close_api();
        self.0.inbox.push(Input::Draining);
        tokio::join!(api, self.0.listeners.quic.drain(Drain::Lingering, DRAIN_TIME_MAX));
    }

    /// Closes the HTTPS port and ends the streams at once. The future waits for that port's open requests.
    fn close_api(&mut self) -> impl Future<Output = ()> + use<> {
        // Connections are notified first, so that clients do not reopen their streams on this node.
        let api = self.0.listeners.https.take().map(ApiListener::close);
        self.0.local.draining.begin();
        self.0.local.watches.wake_all();
        OptionFuture::from(api).map(drop)
    }
}

impl ShuttingDown for Stopping {
    type Outcome = Result<(), NodeFailure>;

    fn leads(&self) -> bool {
        self.0.local.role.borrow().is_some_and(|changed| changed.role == Role::Leader)
    }

    fn is_replaying(&self) -> bool {
        self.0.local.is_replaying()
    }

    async fn hand_over(&mut self) {
        tracing::info!("transferring leadership");
        let (answer, outcome) = oneshot::channel();
        let waiter = Box::new(move |outcome| {
            // The receiver may have timed out.
            let _ = answer.send(outcome);
        });
        self.0.inbox.push(Input::TransferLeadership { target: None, waiter });
        match tokio::time::timeout(2 * self.0.local.settings.election_timeout(), outcome).await {
            Ok(Ok(Ok(leader))) => tracing::info!(%leader, "leadership was transferred"),
            // This node is the only voter.
            Ok(Ok(Err(TransferRefusal::NobodyElse))) => {}
            Ok(Ok(Err(refusal))) => {
                tracing::warn!(%refusal, "the leadership transfer failed; the other nodes will elect a leader");
            }
            Ok(Err(_)) | Err(_) => {
                tracing::warn!("the leadership transfer timed out; the other nodes will elect a leader");
            }
        }
    }

    async fn drain_forwarding(&mut self) {
        self.close_api().await;
    }

    async fn drain_all(&mut self) {
        self.0.inbox.push(Input::Draining);
        self.0.listeners.quic.drain(Drain::Prompt, DRAIN_TIME_MAX).await;
    }

    async fn stop(self, is_complete: bool) -> Result<(), NodeFailure> {
        let Stopping(mut server) = self;
        if let Some(http) = server.listeners.status_page.take() {
            // The status page may have failed already.
            let _ = http.send(());
        }
        server.inbox.close();
        drop(server.threads.space);
        let threads = std::mem::take(&mut server.threads.handles);
        let joined = tokio::task::spawn_blocking(move || {
            for thread in threads {
                // If the thread panicked, its guard has already reported the panic.
                let _ = thread.join();
            }
        });
        joined.await.expect("joining threads does not panic");
        server.listeners.quic.close().await;
        server.links.close().await;
        drop(server.links);
        server.driver_thread.stop().await;
        let outcome = server.failures.try_recv().map_or(Ok(()), Err);
        // A thread that has halted may have left the state without its last flush.
        if outcome.is_ok() && is_complete && server.local.findings.lock().halt.is_none() {
            let (note, applied) = (ShutdownNote::new(server.disk), server.local.shared.published().applied.index);
            if let Err(error) = blocking(move || note.write(applied)).await {
                tracing::warn!(%error, "cannot record the graceful shutdown; the next start assumes a crash");
            }
        }
        drop((server.local, server.opened_state, server.directory));
        outcome
    }
}
