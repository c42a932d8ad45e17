//! The raftkv server as a library: embed a node, observe its events, and shut it down gracefully.
//!
//! ```no_run
//! # async fn run() -> Result<(), Box<dyn std::error::Error>> {
//! use raftkv::{Bootstrap, Configuration, NoObserver, Node};
//!
//! let config = Configuration::load("n1/raftkv.toml".as_ref())?;
//! let node = Node::start(config, Box::new(NoObserver), Bootstrap::Marker).await?;
//! node.client()?.put(raftkv::client::Put::new("greeting", "hello")).await?;
//! node.stop().await?;
//! # Ok(())
//! # }
//! ```
//!
//! `examples/embedded.rs` is a complete program.
//!
//! # Which parts are meant for programs
//!
//! | To | Use |
//! |---|---|
//! | talk to a cluster | the crate `raftkv-client`, which is also available as [`client`] |
//! | embed a node | [`Node`], [`Configuration`] and [`Observer`], and [`provision`] to create its files |
//! | build another replicated system | the crate `raftkv-raft`, which has no I/O |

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

pub use client;
pub use config::Configuration;
pub use node::observer::{NoObserver, Observer};
pub use node::status;
/// The types that appear in the notifications of an [`Observer`].
pub use raft::{LogIndex, NodeId, Role, Term};
pub use replica::errors::error::ConfigError;
pub use replica::errors::error::StartError;
#[doc(inline)]
pub use replica::errors::failure::{Diverged, InstallError, NodeFailure};
pub use replica::startup::incarnation::Bootstrap;
pub use server::Node;
// Only the `raftkv` program and the fuzz targets use these items.
#[doc(hidden)]
pub use {api::fuzzing, node::certificates::credentials_of, node::disk::quarantine::set_aside};

/// A client for the status page of a node, which is read-only HTTP on a loopback address.
pub mod http {
    pub use crate::api::status_page::fetch_status;
}

/// The version of this crate. A development build adds `+dev`, so that benchmarks can warn about it.
pub const VERSION: &str =
    if cfg!(debug_assertions) { concat!(env!("CARGO_PKG_VERSION"), "+dev") } else { env!("CARGO_PKG_VERSION") };
