//! The messages that raftkv's clients and nodes exchange.
//!
//! This crate has no sockets and no async runtime, so the deterministic code in `raftkv-replica`
//! can use it. `raftkv-transport` carries these messages over QUIC.

#![forbid(unsafe_code)]

#[doc(hidden)]
pub mod access_limits;
pub mod audit;
mod call_error;
mod error_reason;
#[doc(hidden)]
pub mod formats;
#[doc(hidden)]
pub mod health;
pub mod kv;
#[doc(hidden)]
pub mod migration;
mod peer;
pub mod proto;
mod request;
#[doc(hidden)]
pub mod session;

pub use call_error::CallError;
pub use error_reason::ErrorReason;
pub use peer::{InboundPermit, PeerSet, Verdict};
pub use request::{Request, Response};
