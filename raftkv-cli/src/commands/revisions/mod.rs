//! Finds and keeps the earlier revision that a command reads.

pub(crate) mod hold;
pub(crate) mod times;
