//! Checks the dependencies between crates and between folders.

mod layout;
mod workspace;
