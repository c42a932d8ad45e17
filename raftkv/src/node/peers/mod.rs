//! The parts of a node that deal with the other members, apart from the Raft messages themselves.

pub(crate) mod introductions;
pub(crate) mod removal;
pub(crate) mod snapshots;
