//! The types that the driver exchanges with the rest of the node.

pub(super) mod config;
pub(super) mod facts;
pub(super) mod host;
pub(super) mod input;
pub(super) mod jobs;
pub(super) mod status;
pub(super) mod waiting;
