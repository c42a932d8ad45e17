//! The causes that distinguish connection errors of the same variant.
//!
//! [`Error`] is released and has only a text for them, and so has the frame with which a node closes a
//! connection. This file is the only place that recognizes those texts.

use crate::Error;
use pki::revocation::ASK_FOR_CERTIFICATE;

/// The start of the error for an invitation none of whose addresses responds.
pub(crate) const NO_NODE_RESPONDS: &str = "no node responds";

/// A cause of an error for which a program gives its own advice.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum ConnectionCause {
    /// A certificate has expired or is not valid yet.
    OutsideValidity,
    /// The client's certificate was revoked, or its user was deleted.
    Revoked,
    /// None of the addresses in an invitation responds.
    NoNodeResponds,
}

impl ConnectionCause {
    /// Returns the cause of an error, or `None` if its variant says everything.
    #[must_use]
    pub fn of(error: &Error) -> Option<ConnectionCause> {
        if let Error::Tls { cause, .. } = error {
            (cause.contains("clock") || cause.contains("expired")).then_some(ConnectionCause::OutsideValidity)
        } else if let Error::Permission { cause, .. } = error {
            cause.contains(ASK_FOR_CERTIFICATE).then_some(ConnectionCause::Revoked)
        } else if let Error::Unavailable { cause, .. } = error {
            cause.starts_with(NO_NODE_RESPONDS).then_some(ConnectionCause::NoNodeResponds)
        } else {
            None
        }
    }
}
