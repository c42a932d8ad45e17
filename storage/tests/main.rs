//! The integration tests of the log and the state machine.

#![allow(clippy::unwrap_used, reason = "a panic is how a test fails")]

mod state;
mod wal;

/// Returns a test's full size if `FULL_TESTS` is set, as in CI, and otherwise an eighth of it.
fn sized(full: u32) -> u32 {
    if std::env::var_os("FULL_TESTS").is_some() { full } else { full.div_ceil(8) }
}

/// Returns the distance between the cases that an exhaustive test tries. A quick run takes an odd
/// one, so that it reaches every position within a byte or a word.
fn stride() -> usize {
    if std::env::var_os("FULL_TESTS").is_some() { 1 } else { 7 }
}
