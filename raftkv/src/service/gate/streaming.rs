//! Streaming responses. A task produces the parts of a response, and waits while the client is not
//! ready for more.

use super::ScanSink;
use protocol::proto::client as wire;
use replica::gate::{CALL_TIMEOUT, RETRY_INTERVAL};
use replica::serving::refusal::Refusal;
use tokio::sync::mpsc;
use tokio::time::Instant;

/// One part of a response, or the error that ends the response.
pub(crate) type Part<T> = Result<T, Refusal>;

/// The client has stopped reading.
#[derive(Debug, thiserror::Error)]
#[error("the client closed the connection")]
pub(crate) struct ClientDisconnected;

/// Sends the parts of one response.
pub(crate) type Parts<T> = mpsc::Sender<Part<T>>;

/// A response whose first part has arrived, so that its status is known.
pub(crate) struct StartedResponse<T> {
    pub(crate) first: T,
    pub(crate) rest: mpsc::Receiver<Part<T>>,
}

/// Starts a response with `start`, and retries while it fails with a transient error.
pub(crate) async fn begin<T>(start: impl Fn(Parts<T>)) -> Result<StartedResponse<T>, Refusal> {
    let deadline = Instant::now() + CALL_TIMEOUT;
    loop {
        let (parts, mut rest) = mpsc::channel(1);
        start(parts);
        match rest.recv().await {
            Some(Ok(first)) => return Ok(StartedResponse { first, rest }),
            Some(Err(refused)) if refused.is_transient() && Instant::now() + RETRY_INTERVAL < deadline => {
                tokio::time::sleep(RETRY_INTERVAL).await;
            }
            Some(Err(refused)) => return Err(refused),
            None => return Err(Refusal::Stopping),
        }
    }
}

impl ScanSink for Parts<wire::ScanReply> {
    type Closed = ClientDisconnected;

    async fn send(&mut self, reply: wire::ScanReply) -> Result<(), ClientDisconnected> {
        if reply.header.is_some() {
            return Parts::send(self, Ok(reply)).await.map_err(|_| ClientDisconnected);
        }
        // A reply without a header only signals that the scan is still running.
        if self.is_closed() { Err(ClientDisconnected) } else { Ok(()) }
    }

    async fn refuse(self, error: Refusal) {
        // A client that is gone does not need the error.
        let _ = Parts::send(&self, Err(error)).await;
    }
}
