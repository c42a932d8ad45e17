//! The reasons why a request fails. Each API converts them in one function.

use super::requests::{Refused, error};
use crate::cluster::members::Standing;
use crate::consensus::driver::WriteRefusal;
use protocol::Response;
use protocol::proto::client::{self as wire, ErrorCode, ErrorReason};
use storage::payload::TransactionError;

/// Why a request has no result. Nothing has happened, unless the [code](Refusal::code) is `OutcomeUnknown`
/// or `Timeout`.
#[derive(Debug, Clone, PartialEq, thiserror::Error)]
pub enum Refusal {
    /// The credential is not valid.
    #[error("{0}")]
    Unauthenticated(String),
    /// The certificate of the connection was revoked.
    #[error("{0}")]
    Revoked(String),
    /// The request needs a credential, and has none.
    #[error(
        "this request needs a client certificate (curl --cert $RAFTKV_CERT --key $RAFTKV_KEY) or a token from \
         `raftkv-cli token create` (curl -H 'Authorization: Bearer TOKEN')"
    )]
    NoCredential,
    /// The token of an etcd client is not valid, so the client must log in again.
    #[error("the login has expired or is invalid")]
    InvalidLogin,
    /// The credential cannot be used for this request, whatever roles its user has.
    #[error("{0}")]
    Forbidden(&'static str),
    /// The state is empty or has gone back, and there is no leader.
    #[error(
        "this node has not caught up with a leader since it crashed, lost its data or was created, so its state lacks \
         recent writes; if the majority is permanently lost, run `raftkv recover` to keep the writes that are in a \
         surviving node's log"
    )]
    Recovering,
    /// There is a leader, but the node has not caught up with it in time.
    #[error("this node has not caught up with the leader yet; try another node")]
    Behind,
    /// The node cannot apply entries or read its state, but another node can.
    #[error("this node cannot apply entries or read its data at the moment; try another node")]
    Unfit,
    /// The request would exceed a quota.
    #[error("{}", .0.message)]
    Quota(Refused),
    /// The caller holds all of its share of a limit, and must release some of it.
    #[error("{0}")]
    ShareUsedUp(String),
    /// A limit of this node is reached for the moment.
    #[error("{0}")]
    Busy(String),
    /// More writes are waiting than the cluster can complete in time.
    #[error("{}", WriteRefusal::Overloaded)]
    Overloaded,
    /// The node is shutting down.
    #[error("{}", WriteRefusal::Stopping)]
    Stopping,
    /// The transaction is invalid.
    #[error(transparent)]
    Transaction(TransactionError),
    /// The write was applied, but there is no memory for its response.
    #[error("the write was applied, but its results were dropped because this node holds too many unread responses")]
    ResponseLost,
    /// An error whose code and fields tell everything that an API needs to know.
    #[error("{}", .0.message)]
    Coded(Refused),
}

impl Refusal {
    /// Creates a refusal with only a code and a message.
    pub fn new(code: ErrorCode, message: impl Into<String>) -> Refusal {
        Refusal::Coded(error(code, message))
    }

    /// Decodes a response from another process.
    ///
    /// # Errors
    /// When the response is an error.
    pub fn decode(response: Response) -> Result<Response, Refusal> {
        let Response::Error(error) = response else { return Ok(response) };
        Err(match error.received_reason() {
            ErrorReason::Overloaded => Refusal::Overloaded,
            ErrorReason::Stopping => Refusal::Stopping,
            ErrorReason::DuplicateKey => Refusal::Transaction(TransactionError::WritesTwice),
            ErrorReason::TooDeep => Refusal::Transaction(TransactionError::TooDeep),
            ErrorReason::QuotaExceeded => Refusal::Quota(Box::new(error.because(ErrorReason::QuotaExceeded))),
            ErrorReason::Unspecified
            | ErrorReason::Abandoned
            | ErrorReason::Unconfirmed
            | ErrorReason::Revoked
            | ErrorReason::InvalidToken
            | ErrorReason::InvalidLogin => Box::new(error).into(),
        })
    }

    /// Returns the code in the native protocol.
    #[must_use]
    pub fn code(&self) -> ErrorCode {
        match self {
            Self::Unauthenticated(_)
            | Self::Revoked(_)
            | Self::NoCredential
            | Self::InvalidLogin
            | Self::Forbidden(_) => ErrorCode::Permission,
            Self::Recovering | Self::Behind | Self::Unfit | Self::Busy(_) | Self::Overloaded | Self::Stopping => {
                ErrorCode::Unavailable
            }
            Self::ShareUsedUp(_) => ErrorCode::TooMany,
            Self::Transaction(_) => ErrorCode::Invalid,
            Self::ResponseLost => ErrorCode::OutcomeUnknown,
            Self::Quota(error) | Self::Coded(error) => error.code(),
        }
    }

    /// Returns the member that a node names if it is not the leader.
    #[must_use]
    pub fn leader(&self) -> Option<&wire::Member> {
        if let Refusal::Coded(error) = self { error.leader.as_ref() } else { None }
    }

    /// Whether the node that refuses the request was removed from the cluster.
    #[must_use]
    pub fn is_from_removed_node(&self) -> bool {
        self.leader().is_some_and(|leader| leader.kind == Standing::Removed.name())
    }

    /// Whether the same request may be accepted a moment later: there may be no leader yet, it may be
    /// overloaded, or a new cluster may not be ready. A removal is permanent.
    #[must_use]
    pub fn is_transient(&self) -> bool {
        matches!(self.code(), ErrorCode::NotLeader | ErrorCode::Unavailable) && !self.is_from_removed_node()
    }

    /// Converts the refusal for the native protocol.
    #[must_use]
    #[expect(clippy::wildcard_enum_match_arm, reason = "the codes of the other refusals are enough")]
    pub fn into_wire(self) -> Refused {
        let reason = match self {
            Self::Quota(error) | Self::Coded(error) => return error,
            Self::Overloaded => ErrorReason::Overloaded,
            Self::Stopping => ErrorReason::Stopping,
            Self::Transaction(TransactionError::WritesTwice) => ErrorReason::DuplicateKey,
            Self::Transaction(TransactionError::TooDeep) => ErrorReason::TooDeep,
            Self::Revoked(_) => ErrorReason::Revoked,
            Self::Unauthenticated(_) => ErrorReason::InvalidToken,
            Self::InvalidLogin => ErrorReason::InvalidLogin,
            _ => ErrorReason::Unspecified,
        };
        Box::new(wire::Error::new(self.code(), self.to_string()).because(reason))
    }
}

impl From<Refused> for Refusal {
    #[expect(clippy::wildcard_enum_match_arm, reason = "only the state reports these reasons without a variant")]
    fn from(error: Refused) -> Refusal {
        match error.reason() {
            ErrorReason::Revoked => Refusal::Revoked(error.message),
            ErrorReason::InvalidToken => Refusal::Unauthenticated(error.message),
            ErrorReason::InvalidLogin => Refusal::InvalidLogin,
            _ => Refusal::Coded(error),
        }
    }
}

impl From<Refusal> for Response {
    fn from(refusal: Refusal) -> Response {
        Response::Error(*refusal.into_wire())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use protocol::proto::control::QuotaKind;
    use storage::state::Revoked;

    fn errors() -> [(wire::Error, ErrorReason); 8] {
        let wire = |refusal: Refusal| *refusal.into_wire();
        [
            (wire(Refusal::Overloaded), ErrorReason::Overloaded),
            (wire(Refusal::Stopping), ErrorReason::Stopping),
            (wire(Refusal::Transaction(TransactionError::WritesTwice)), ErrorReason::DuplicateKey),
            (wire(Refusal::Transaction(TransactionError::TooDeep)), ErrorReason::TooDeep),
            (
                wire(Refusal::Revoked(Revoked::Certificate { id: 1, user: "ann".into() }.to_string())),
                ErrorReason::Revoked,
            ),
            (*QuotaKind::Keys.exceeded(b"a/", 2), ErrorReason::QuotaExceeded),
            (*QuotaKind::Rate.exceeded(b"ann", 2), ErrorReason::QuotaExceeded),
            (wire::Error::unconfirmed("it is late"), ErrorReason::Unconfirmed),
        ]
    }

    #[test]
    fn a_reason_is_understood_whatever_the_message_says() {
        for (error, reason) in errors() {
            assert_eq!(wire::Error { message: "in other words".into(), ..error }.received_reason(), reason);
        }
    }

    #[test]
    fn the_messages_are_those_that_version_0_3_0_sends_and_compares() {
        for (error, reason) in errors() {
            assert_eq!(error.because(ErrorReason::Unspecified).received_reason(), reason);
        }
    }
}
