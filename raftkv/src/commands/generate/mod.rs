//! The commands that generate files from the description of the command line.

pub(crate) mod completions;
pub(crate) mod man;
