//! Executes one request.
//!
//! etcd clients spread their calls over all members. Any member therefore accepts a write. A member
//! that is not the leader forwards the write to the leader. The member responds once it has applied
//! the write to its own state, so that the next call to the same member sees the write.

pub(super) mod deadline;

use super::EtcdApi;
use super::errors::{status_of, timed_out};
use crate::service::caller::CALL_TIMEOUT;
use etcd_api::etcdserverpb::ResponseHeader;
use raft::LogIndex;
use storage::state::{Access, Denied};
use tokio::time::timeout;
use tonic::Status;
use transport::proto::client as wire;
use transport::{Request, Response};
use wire::ErrorCode;

/// Extracts the reply of the given kind from a response, or returns an error.
macro_rules! reply {
    ($response:expr, $kind:ident) => {
        match $response {
            transport::Response::$kind(reply) => Ok(reply),
            other => Err($crate::api::etcd::call::unexpected(other)),
        }
    };
}
pub(super) use reply;

impl EtcdApi {
    /// Executes a request. The response either matches the kind of the request or is an error.
    pub(super) async fn call(&self, request: Request) -> Response {
        // Requests for leases are not paused, because a lease could expire in the meantime.
        let changes_keys = matches!(request, Request::Put(_) | Request::Delete(_) | Request::Transaction(_));
        let _write = if changes_keys && request.is_write() { Some(self.priority.begin_write().await) } else { None };
        self.caller.call_and_apply(self.client.sender(), request).await
    }

    /// Checks the client's permissions for a call that this member handles locally.
    pub(super) fn permit(&self, may: impl FnOnce(&Access, &str) -> Result<(), Denied>) -> Result<(), Status> {
        self.caller.pipeline().permit(self.client.sender(), may).map_err(|refused| status_of(&refused))
    }

    /// Waits until this node has applied a write, and returns the response header.
    pub(super) async fn applied(&self, header: Option<wire::Header>) -> Result<ResponseHeader, Status> {
        let wire::Header { revision, index } = header.unwrap_or_default();
        if !self.node().applied.has_reached(LogIndex(index)) {
            Box::pin(self.wait_until_applied(LogIndex(index))).await?;
        }
        Ok(self.header(revision))
    }

    async fn wait_until_applied(&self, index: LogIndex) -> Result<(), Status> {
        let node = self.node();
        // A removed member receives no more entries, but the write is still committed.
        let removed = async {
            node.draining.begun().await;
            if !node.removal.is_known() {
                std::future::pending::<()>().await;
            }
        };
        tokio::select! {
            biased;
            reached = timeout(CALL_TIMEOUT, node.applied.reached(index)) => reached.map_err(|_| timed_out())?,
            () = removed => {}
            // This member was too far behind to find its removal in its own log.
            () = node.removal.rejected_by_peer() => {}
        }
        Ok(())
    }
}

/// Returns the error for a response that does not match the request.
pub(super) fn unexpected(response: Response) -> Status {
    if let Response::Error(error) = response {
        return status_of(&error);
    }
    Status::internal("the node's response does not match the request")
}

/// Whether a response is an error with this code.
pub(super) fn is_error(response: &Response, code: ErrorCode) -> bool {
    matches!(response, Response::Error(error) if error.code() == code)
}
