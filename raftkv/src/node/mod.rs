//! The running node: the driver with its threads, its files, and its links to the other members.
//!
//! This layer gives the deterministic code of [`replica`] real threads, disks and sockets. It knows
//! nothing about the APIs.

pub(crate) mod access_log;
pub(crate) mod applied;
pub(crate) mod audit;
pub(crate) mod blocking;
pub(crate) mod certificates;
pub(crate) mod disk;
pub(crate) mod failure;
pub(crate) mod host;
pub(crate) mod inbox;
pub(crate) mod observer;
pub(crate) mod peers;
pub mod status;
pub(crate) mod threads;
pub(crate) mod watch_event;
