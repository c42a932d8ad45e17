//! The server of raftkv as a library: embed a node, watch what happens to it, stop it in order.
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
//! `examples/embedded.rs` is a whole program.

#![forbid(unsafe_code)]

mod admin;
mod applied;
mod apply_thread;
mod audit;
mod certificates;
mod clock;
mod commit_notes;
pub mod config;
mod data_directory;
mod descriptors;
mod divergence;
mod doors;
mod downloads;
mod draining;
mod driver_thread;
mod failure;
mod host;
pub mod http;
mod inbox;
mod introductions;
mod joining;
mod leader_news;
mod leaving;
#[doc(hidden)]
pub mod log_output;
mod log_thread;
mod long_reads;
mod metrics;
mod moves;
mod observer;
mod passwords;
pub mod ports;
mod process;
pub mod provision;
mod removal;
mod request_times;
mod scans;
mod server;
mod service;
mod set_aside;
mod snapshots;
mod space;
mod state;
pub mod status;
mod version;
mod watches;

/// Losses of disks or data: [`replica::amnesia`], and how a server moves damaged files aside.
pub mod amnesia {
    pub use crate::set_aside::set_aside;
    pub use replica::amnesia::*;
}

pub use certificates::node_credentials;
pub use client;
pub use config::{Config, ConfigError};
pub use observer::{NoObserver, Observer};
/// The types in an [`Observer`]'s news.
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
