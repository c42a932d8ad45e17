//! Tests who may connect, what each user may do, and what is recorded.

pub(crate) mod access;
mod access_log;
mod defaults;
mod file_modes;
mod identity;
mod matrix;
mod restarts;
mod revocation;
pub(crate) mod revocation_lists;
pub(crate) mod tokens;
