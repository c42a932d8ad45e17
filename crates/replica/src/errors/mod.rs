//! Errors that prevent a start or stop a node, and their exit codes.

pub mod error;
pub mod exit;
pub mod failure;
