//! The ways in which a request can fail to get a response.

use std::time::Duration;

/// Why a call has no reply.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum CallError {
    /// The request was not sent, so it was certainly not applied.
    #[error("not sent: {cause}")]
    NotSent {
        /// The cause.
        cause: String,
    },
    /// The request may have arrived. A write may or may not have been applied; a read can be
    /// retried.
    #[error("outcome unknown: {cause}")]
    OutcomeUnknown {
        /// The cause.
        cause: String,
    },
    /// No reply arrived within the timeout, and the request may have arrived. The outcome is
    /// unknown, as with `OutcomeUnknown`, but the connection may still work.
    #[error("no response within {} ms", after.as_millis())]
    NoAnswer {
        /// The timeout.
        after: Duration,
    },
    /// The request is longer than any node accepts, so it was certainly not applied.
    #[error("the request has {bytes} bytes, but at most {limit} can be sent")]
    TooLarge {
        /// Bytes of the request.
        bytes: usize,
        /// The limit in bytes.
        limit: usize,
    },
}
