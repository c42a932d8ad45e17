//! Creates errors, and tells apart those with the same code.
//!
//! Version 0.3.0 does not know the field `reason`, and compares messages instead. The texts below are
//! therefore a fixed part of the wire protocol, in both directions. This file is the only place that
//! compares them.

use crate::proto::client::{Error, ErrorCode, ErrorReason};

const UNCONFIRMED: &str = "the outcome is unknown: ";

impl Error {
    /// Creates an error with only a code and a message.
    #[must_use]
    pub fn new(code: ErrorCode, message: impl Into<String>) -> Error {
        Error { code: code.into(), message: message.into(), ..Error::default() }
    }

    /// Adds the reason.
    #[must_use]
    pub fn because(self, reason: ErrorReason) -> Error {
        Error { reason: reason.into(), ..self }
    }

    /// Creates the error for a maintenance request that may still take effect.
    #[must_use]
    pub fn unconfirmed(cause: impl std::fmt::Display) -> Error {
        Error::new(ErrorCode::Unavailable, format!("{UNCONFIRMED}{cause}")).because(ErrorReason::Unconfirmed)
    }

    /// Returns the message without the words that [`unconfirmed`](Error::unconfirmed) adds.
    #[must_use]
    pub fn cause(&self) -> &str {
        self.message.strip_prefix(UNCONFIRMED).unwrap_or(&self.message)
    }

    /// Returns the reason of an error from another process, which may run version 0.3.0.
    #[must_use]
    pub fn received_reason(&self) -> ErrorReason {
        use ErrorCode::{Invalid, Permission, TooMany, Unavailable};
        match (self.code(), self.message.as_str()) {
            _ if self.reason != 0 => self.reason(),
            (Unavailable, "overloaded: more writes wait than the cluster gets done in time") => ErrorReason::Overloaded,
            (Unavailable, "the node is stopping") => ErrorReason::Stopping,
            (Unavailable, "the node gave up on the request; try another node") => ErrorReason::Abandoned,
            (Unavailable, text) if text.starts_with(UNCONFIRMED) => ErrorReason::Unconfirmed,
            (Unavailable | TooMany, text) if text.starts_with("quota exceeded: ") => ErrorReason::QuotaExceeded,
            (Invalid, "transactions are nested more than 4 levels deep") => ErrorReason::TooDeep,
            (Invalid, "the transaction writes one key twice, or writes it and deletes a range that holds it") => {
                ErrorReason::DuplicateKey
            }
            (Permission, text) if text.ends_with("ask an administrator for a new certificate") => ErrorReason::Revoked,
            _ => ErrorReason::Unspecified,
        }
    }
}
