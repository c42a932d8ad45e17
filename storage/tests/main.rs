//! The integration tests of the log and the state machine.

#![allow(clippy::unwrap_used, reason = "a panic is how a test fails")]

mod state;
mod wal;
