//! What the ports of a node need in order to share memory and connections between their callers.

pub(crate) mod activity;
pub(crate) mod budget;
