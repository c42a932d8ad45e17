//! The requests that have a single response, and their responses.

pub(crate) mod call_error;

use crate::proto::client as wire;

/// A request with a single reply. Scans and watches have many replies, and streams of their own.
#[derive(Debug, Clone, PartialEq)]
pub enum Request {
    /// Writes one key.
    Put(wire::PutRequest),
    /// Deletes keys.
    Delete(wire::DeleteRequest),
    /// Reads one key.
    Get(wire::GetRequest),
    /// Returns the node's status.
    Status(wire::StatusRequest),
    /// Changes the members.
    MemberChange(wire::MemberChangeRequest),
    /// Returns the configuration for a new member's first start.
    NodeConfig(wire::NodeConfigRequest),
    /// Transfers leadership.
    LeaderTransfer(wire::LeaderTransferRequest),
    /// Compares keys, and executes one of two lists of operations.
    Transaction(wire::TransactionRequest),
    /// Creates a lease.
    LeaseGrant(wire::LeaseGrantRequest),
    /// Renews a lease.
    LeaseKeepAlive(wire::LeaseKeepAliveRequest),
    /// Revokes a lease.
    LeaseRevoke(wire::LeaseRevokeRequest),
    /// Returns one lease.
    LeaseShow(wire::LeaseShowRequest),
    /// Returns all leases.
    LeaseList(wire::LeaseListRequest),
    /// Opens a session.
    SessionOpen(wire::SessionOpenRequest),
    /// Closes a session.
    SessionClose(wire::SessionCloseRequest),
    /// Discards old revisions.
    Compact(wire::CompactRequest),
    /// Changes users and roles.
    AccessChange(wire::AccessChangeRequest),
    /// Returns users and roles.
    AccessShow(wire::AccessShowRequest),
}

/// The reply to a [`Request`]: the variant with the same name, or an error.
#[derive(Debug, Clone, PartialEq)]
pub enum Response {
    /// The reply to [`Request::Put`].
    Put(wire::PutReply),
    /// The reply to [`Request::Delete`].
    Delete(wire::DeleteReply),
    /// The reply to [`Request::Get`].
    Get(wire::GetReply),
    /// The reply to [`Request::Status`].
    Status(wire::StatusReply),
    /// The reply to [`Request::MemberChange`].
    MemberChange(wire::MemberChangeReply),
    /// The reply to [`Request::NodeConfig`].
    NodeConfig(wire::NodeConfigReply),
    /// The reply to [`Request::LeaderTransfer`].
    LeaderTransfer(wire::LeaderTransferReply),
    /// The reply to [`Request::Transaction`].
    Transaction(wire::TransactionReply),
    /// The reply to [`Request::LeaseGrant`].
    LeaseGrant(wire::LeaseGrantReply),
    /// The reply to [`Request::LeaseKeepAlive`].
    LeaseKeepAlive(wire::LeaseKeepAliveReply),
    /// The reply to [`Request::LeaseRevoke`].
    LeaseRevoke(wire::LeaseRevokeReply),
    /// The reply to [`Request::LeaseShow`].
    LeaseShow(wire::LeaseShowReply),
    /// The reply to [`Request::LeaseList`].
    LeaseList(wire::LeaseListReply),
    /// The reply to [`Request::SessionOpen`].
    SessionOpen(wire::SessionOpenReply),
    /// The reply to [`Request::SessionClose`].
    SessionClose(wire::SessionCloseReply),
    /// The reply to [`Request::Compact`].
    Compact(wire::CompactReply),
    /// The reply to [`Request::AccessChange`].
    AccessChange(wire::AccessChangeReply),
    /// The reply to [`Request::AccessShow`].
    AccessShow(wire::AccessShowReply),
    /// An error, which can be the reply to any request.
    Error(wire::Error),
}

impl Request {
    /// Returns whether the request changes data or members, so that its outcome is unknown when the
    /// reply is lost.
    #[must_use]
    pub fn is_write(&self) -> bool {
        match self {
            Request::Put(_)
            | Request::Delete(_)
            | Request::MemberChange(_)
            | Request::LeaseGrant(_)
            | Request::LeaseRevoke(_)
            | Request::AccessChange(_) => true,
            Request::Transaction(request) => request.transaction.as_ref().is_some_and(can_write),
            Request::Get(_)
            | Request::Status(_)
            | Request::NodeConfig(_)
            | Request::LeaseShow(_)
            | Request::LeaseList(_)
            | Request::AccessShow(_) => false,
            // Repeating one of these does no harm. Leadership is transferred once; a lease runs
            // from its last renewal; a repeated compaction changes nothing; and a surplus session
            // expires.
            Request::LeaderTransfer(_)
            | Request::LeaseKeepAlive(_)
            | Request::Compact(_)
            | Request::SessionOpen(_)
            | Request::SessionClose(_) => false,
        }
    }

    /// Returns the field for the request's session and sequence number, or `None` if the request
    /// cannot be sent in a session.
    pub fn session_mut(&mut self) -> Option<&mut Option<wire::SessionCall>> {
        match self {
            Request::Put(request) => Some(&mut request.session),
            Request::Delete(request) => Some(&mut request.session),
            Request::Transaction(request) => Some(&mut request.session),
            Request::LeaseGrant(request) => Some(&mut request.session),
            Request::LeaseRevoke(request) => Some(&mut request.session),
            Request::AccessChange(request) => Some(&mut request.session),
            Request::Get(_)
            | Request::Status(_)
            | Request::MemberChange(_)
            | Request::NodeConfig(_)
            | Request::LeaderTransfer(_)
            | Request::LeaseKeepAlive(_)
            | Request::LeaseShow(_)
            | Request::LeaseList(_)
            | Request::SessionOpen(_)
            | Request::SessionClose(_)
            | Request::Compact(_)
            | Request::AccessShow(_) => None,
        }
    }

    /// Returns the request's session and sequence number, or `None` if it is not sent in a session.
    #[must_use]
    pub fn session(&self) -> Option<wire::SessionCall> {
        match self {
            Request::Put(request) => request.session,
            Request::Delete(request) => request.session,
            Request::Transaction(request) => request.session,
            Request::LeaseGrant(request) => request.session,
            Request::LeaseRevoke(request) => request.session,
            Request::AccessChange(request) => request.session,
            Request::Get(_)
            | Request::Status(_)
            | Request::MemberChange(_)
            | Request::NodeConfig(_)
            | Request::LeaderTransfer(_)
            | Request::LeaseKeepAlive(_)
            | Request::LeaseShow(_)
            | Request::LeaseList(_)
            | Request::SessionOpen(_)
            | Request::SessionClose(_)
            | Request::Compact(_)
            | Request::AccessShow(_) => None,
        }
    }
}

impl Response {
    /// Creates an error with only a code and a message.
    #[must_use]
    pub fn error(code: wire::ErrorCode, message: impl Into<String>) -> Response {
        Response::Error(wire::Error::new(code, message))
    }
}

/// Returns whether any branch of a transaction can change data.
fn can_write(transaction: &wire::Transaction) -> bool {
    use wire::operation::Kind;
    transaction.success.iter().chain(&transaction.failure).any(|operation| match &operation.kind {
        Some(Kind::Put(_) | Kind::Delete(_)) => true,
        Some(Kind::Transaction(transaction)) => can_write(transaction),
        Some(Kind::Range(_)) | None => false,
    })
}
