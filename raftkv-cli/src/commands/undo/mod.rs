//! Commands that compare keys with an earlier time, and restore them.

pub(crate) mod diff;
mod differences;
pub(crate) mod rollback;
mod steps;
