//! The reasons that distinguish errors with the same error code.
//!
//! Released clients can construct an `Error` field by field, so adding a field for the reason would
//! break their code. Instead, the reason is recognized by the error's text. The texts below are a
//! fixed part of the wire protocol: every released node sends exactly these texts. This file is the
//! only place that compares them.

use crate::proto::client::{Error, ErrorCode};

/// A reason for an error that callers handle differently from other errors with the same code.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum ErrorReason {
    /// More writes are waiting than the cluster can complete in time.
    Overloaded,
    /// The node is shutting down.
    Stopping,
    /// The transaction writes a key twice.
    DuplicateKey,
    /// Transactions are nested too deeply.
    TooDeep,
}

const REASONS: [(ErrorReason, ErrorCode, &str); 4] = [
    (
        ErrorReason::Overloaded,
        ErrorCode::Unavailable,
        "overloaded: more writes wait than the cluster gets done in time",
    ),
    (ErrorReason::Stopping, ErrorCode::Unavailable, "the node is stopping"),
    (
        ErrorReason::DuplicateKey,
        ErrorCode::Invalid,
        "the transaction writes one key twice, or writes it and deletes a range that holds it",
    ),
    (ErrorReason::TooDeep, ErrorCode::Invalid, "transactions are nested more than 4 levels deep"),
];

impl ErrorReason {
    /// Decodes the reason of an error. Returns `None` if the code says everything.
    #[must_use]
    pub fn of(error: &Error) -> Option<ErrorReason> {
        ErrorReason::decode(error.code(), &error.message)
    }

    /// Decodes the reason from the code and the message of an error.
    #[must_use]
    pub fn decode(code: ErrorCode, message: &str) -> Option<ErrorReason> {
        REASONS.iter().find(|known| (known.1, known.2) == (code, message)).map(|known| known.0)
    }
}
