//! The integration tests that run the simulator.

#![allow(clippy::unwrap_used, reason = "a panic is how a test fails")]

mod cut_over;
mod seeds;
