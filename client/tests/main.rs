//! The integration tests of the client library, against nodes with scripted responses.

#![allow(clippy::unwrap_used, reason = "a panic is how a test fails")]

mod cluster;
mod common;
mod coordination;
mod session_model;
mod sessions;
mod slow_links;
mod unknown_outcomes;
mod watch;
