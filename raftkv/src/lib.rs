//! The raftkv server as a library: embed a node, observe its events, and shut it down gracefully.
//!
//! ```no_run
//! # async fn run() -> Result<(), Box<dyn std::error::Error>> {
//! use raftkv::{Config, NoObserver, Server};
//!
//! let config = Config::load("n1/raftkv.toml".as_ref())?;
//! let server = Server::start(config, Box::new(NoObserver)).await?;
//! // … serve …
//! server.stop().await?;
//! # Ok(())
//! # }
//! ```
//!
//! `examples/embedded.rs` is a complete program.

#![forbid(unsafe_code)]

mod api;
mod clock;
pub mod config;
#[doc(hidden)]
pub mod launch;
#[doc(hidden)]
pub mod log_output;
mod maintenance;
mod metrics;
mod node;
pub mod provision;
mod server;
mod service;
mod version;

/// A client for the status page of a node, which is read-only HTTP on a loopback address.
pub mod http {
    pub use crate::api::status_page::fetch_status;
}

/// Handles lost disks and data. Contains [`replica::data_loss`] and the function with which a server
/// quarantines damaged files.
pub mod amnesia {
    pub use crate::node::disk::quarantine::set_aside;
    pub use replica::data_loss::*;
}

#[doc(hidden)]
pub use api::fuzzing;
pub use client;
pub use config::{Config, ConfigError, Settings};
#[doc(inline)]
pub use launch::ports;
pub use node::certificates::node_credentials;
pub use node::observer::{NoObserver, Observer};
pub use node::status;
/// The types that appear in the notifications of an [`Observer`].
pub use raft::{LogIndex, NodeId, Role, Term};
pub use replica::error::StartError;
pub use replica::failure::{Diverged, FatalError, InstallError};
pub use replica::incarnation::Bootstrap;
pub use replica::{
    apply_worker, directory, driver, exit, log_worker, marker, members, peers, recovery, requests, watch,
};
pub use server::Server;
#[doc(hidden)]
pub use version::VERSION;
