//! The commands of `raftkv-cli`, grouped into folders by subject, and the definition of the command
//! line.

pub(crate) mod access;
pub(crate) mod arguments;
pub(crate) mod cluster;
pub(crate) mod coordination;
pub(crate) mod global_options;
pub(crate) mod kv;
pub(crate) mod local;
mod overview;
mod revisions;
pub(crate) mod tips;
pub(crate) mod transfer;
pub(crate) mod undo;
pub(crate) mod usage;

#[cfg(test)]
mod combinations;
