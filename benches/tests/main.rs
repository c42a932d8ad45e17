//! The integration tests of the benchmark programs.

#![allow(clippy::unwrap_used, reason = "a panic is how a test fails")]

mod compare;
