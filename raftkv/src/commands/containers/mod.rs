//! The commands that run a node in a container (`docs/operations/containers.md`).

pub(crate) mod kubernetes;
pub(crate) mod probe;
pub(crate) mod run;
