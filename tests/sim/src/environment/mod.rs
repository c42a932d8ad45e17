//! The simulated environment of nodes and clients: time, randomness, disks and the network.

pub mod clock;
pub mod disk;
pub mod network;
pub mod random;
pub mod schedule;
pub(crate) mod task;
