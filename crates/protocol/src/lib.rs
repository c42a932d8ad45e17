//! The messages that raftkv's clients and nodes exchange.
//!
//! This crate has no sockets and no async runtime, so the deterministic code in `raftkv-replica`
//! can use it. `raftkv-transport` carries these messages over QUIC.

#![forbid(unsafe_code)]

pub mod access;
pub mod audit;
mod error_reason;
pub mod formats;
pub mod health;
pub mod kv;
pub mod maintenance;
pub mod migration;
mod peer;
pub mod proto;
mod request;
pub mod session;
pub mod settings;
pub mod sharing;

pub use peer::convert;
pub use peer::reception::{PeerResponse, Reception};
pub use peer::{InboundPermit, PeerSet, Verdict};
pub use request::call_error::CallError;
pub use request::{Request, Response};
