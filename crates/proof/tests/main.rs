//! The integration tests of receipts and proofs.

#![allow(clippy::unwrap_used, reason = "a panic is how a test fails")]

mod proofs;
