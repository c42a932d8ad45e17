//! Streaming responses. A task produces the parts of a response, and waits while the client is not
//! ready for more.

use crate::service::caller::{CALL_TIMEOUT, RETRY_INTERVAL};
use crate::service::pipeline::scans::ScanSink;
use protocol::internal::settings::is_quota_exceeded;
use replica::internal::forwarding::is_transient;
use replica::internal::requests::error;
use std::fmt;
use tokio::sync::mpsc;
use tokio::time::Instant;
use transport::proto::client as wire;
use wire::ErrorCode;

/// One part of a response, or the error that ends the response.
pub(crate) type Part<T> = Result<T, wire::Error>;

/// The client has stopped reading.
pub(crate) struct ClientDisconnected;

impl fmt::Display for ClientDisconnected {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("the client closed the connection")
    }
}

/// Sends the parts of one response.
pub(crate) struct Parts<T>(mpsc::Sender<Part<T>>);

impl<T: Send> Parts<T> {
    pub(crate) async fn send(&self, part: T) -> Result<(), ClientDisconnected> {
        self.0.send(Ok(part)).await.map_err(|_| ClientDisconnected)
    }

    pub(crate) async fn refuse(self, error: wire::Error) {
        // A client that is gone does not need the error.
        let _ = self.0.send(Err(error)).await;
    }

    pub(crate) async fn closed(&self) {
        self.0.closed().await;
    }
}

/// A response whose first part has arrived, so that its status is known.
pub(crate) struct StartedResponse<T> {
    pub(crate) first: T,
    pub(crate) rest: mpsc::Receiver<Part<T>>,
}

/// Starts a response with `start`, and retries while it fails with a transient error.
pub(crate) async fn begin<T>(start: impl Fn(Parts<T>)) -> Result<StartedResponse<T>, wire::Error> {
    let deadline = Instant::now() + CALL_TIMEOUT;
    loop {
        let (parts, mut rest) = mpsc::channel(1);
        start(Parts(parts));
        match rest.recv().await {
            Some(Ok(first)) => return Ok(StartedResponse { first, rest }),
            Some(Err(refused))
                if is_transient(&refused)
                    && !is_quota_exceeded(&refused)
                    && Instant::now() + RETRY_INTERVAL < deadline =>
            {
                tokio::time::sleep(RETRY_INTERVAL).await;
            }
            Some(Err(refused)) => return Err(refused),
            None => return Err(*error(ErrorCode::Unavailable, "the node is stopping; try another node")),
        }
    }
}

impl ScanSink for Parts<wire::ScanReply> {
    type Closed = ClientDisconnected;

    async fn send(&mut self, reply: wire::ScanReply) -> Result<(), ClientDisconnected> {
        if reply.header.is_some() {
            return Parts::send(self, reply).await;
        }
        // A reply without a header only signals that the scan is still running.
        if self.0.is_closed() { Err(ClientDisconnected) } else { Ok(()) }
    }

    async fn refuse(self, error: wire::Error) {
        Parts::refuse(self, error).await;
    }
}
