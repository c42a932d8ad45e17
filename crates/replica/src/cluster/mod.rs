//! What a node knows and decides about the other members, and about the etcd cluster that it replaces.

pub mod address;
pub mod directory;
pub mod linked_members;
pub mod members;
pub mod migration;
pub mod moves;
pub mod removal;
