//! The data directory of a node, and the resources that its storage needs.

pub(crate) mod data_directory;
pub(crate) mod descriptors;
pub(crate) mod own_files;
pub(crate) mod quarantine;
pub(crate) mod state;
