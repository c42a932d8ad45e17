//! Commands that compare keys with an earlier time, and restore them.

pub(crate) mod diff;
mod differences;
mod preflight;
pub(crate) mod rollback;
mod steps;
