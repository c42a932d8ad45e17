//! Executes one request.
//!
//! etcd clients spread their calls over all members. Any member therefore accepts a write. A member
//! that is not the leader forwards the write to the leader. The member responds once it has applied
//! the write to its own state, so that the next call to the same member sees the write.

pub(super) mod deadline;
mod leader;

use super::EtcdApi;
use super::errors::outcome_unknown;
use crate::service::gate::Refusal;
use etcd_api::etcdserverpb::ResponseHeader;
use protocol::proto::client as wire;
use protocol::{Request, Response};
use raft::LogIndex;
use tonic::Status;
use wire::ErrorCode;

/// Extracts the reply of the given kind from a response, or returns an error.
macro_rules! reply {
    ($response:expr, $kind:ident) => {
        match $response {
            Ok(protocol::Response::$kind(reply)) => Ok(reply),
            Ok(_) => Err(tonic::Status::internal("the node's response does not match the request")),
            Err(refusal) => Err($crate::api::etcd::errors::status_of(refusal)),
        }
    };
}
pub(super) use reply;

impl EtcdApi {
    /// Executes a request.
    pub(super) async fn call(&self, request: Request) -> Result<Response, Refusal> {
        self.ticket.call(request).await
    }

    /// Waits until this node has applied a write, and returns the response header.
    pub(super) async fn applied(&self, header: Option<wire::Header>) -> Result<ResponseHeader, Status> {
        let wire::Header { revision, index } = header.unwrap_or_default();
        self.ticket.applied(LogIndex(index)).await.then(|| self.header(revision)).ok_or_else(outcome_unknown)
    }
}

/// Whether a response is an error with this code.
pub(super) fn is_error(response: &Result<Response, Refusal>, code: ErrorCode) -> bool {
    matches!(response, Err(error) if error.code() == code)
}
