//! The integration tests of the transport, over real QUIC connections on loopback.

#![allow(clippy::unwrap_used, reason = "a panic is how a test fails")]

mod client;
mod common;
mod peers;
mod refusals;
