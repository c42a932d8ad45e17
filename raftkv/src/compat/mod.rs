//! Released items that raftkv itself no longer uses (`docs/decisions/0028-compatibility.md`).

#![allow(clippy::exhaustive_structs, reason = "released")]
#![allow(deprecated, reason = "these items refer to each other")]

pub(crate) mod config;
mod server;

/// The items that were released at the root of the crate.
pub(crate) mod root {
    pub use super::config::{Config, Settings, node_credentials};
    pub use super::server::Server;
    pub use replica::failure::FatalError;
    pub use replica::{
        apply_worker, directory, driver, exit, log_worker, marker, members, peers, recovery, requests, watch,
    };

    /// Handles lost disks and data.
    pub mod amnesia {
        pub use crate::node::disk::quarantine::set_aside;
        pub use replica::data_loss::*;
    }
}
