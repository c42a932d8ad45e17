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
mod launch;
mod log_output;
mod maintenance;
mod metrics;
mod node;
pub mod provision;
mod server;
mod service;

pub use client;
pub use config::{ConfigError, Configuration};
pub use launch::ports;
pub use node::observer::{NoObserver, Observer};
pub use node::status;
/// The types that appear in the notifications of an [`Observer`].
pub use raft::{LogIndex, NodeId, Role, Term};
pub use replica::internal::error::StartError;
#[doc(inline)]
pub use replica::internal::failure::{Diverged, InstallError, NodeFailure, StartFailure};
pub use replica::internal::incarnation::Bootstrap;
pub use server::Node;

/// A client for the status page of a node, which is read-only HTTP on a loopback address.
pub mod http {
    pub use crate::api::status_page::fetch_status;
}

/// What the `raftkv` program, the tests and the benchmarks need, but users do not. It may change in
/// any release.
#[doc(hidden)]
pub mod internal {
    pub use crate::api::fuzzing;
    pub use crate::config::api::api_name;
    pub use crate::config::cluster_settings::RecordedSettings;
    pub use crate::config::environment::{check_environment, host_name, is_named_after};
    pub use crate::node::certificates::credentials_of;
    pub use crate::node::disk::quarantine::set_aside;

    /// The version of this crate. A development build adds `+dev`, so that benchmarks can warn about
    /// it.
    pub const VERSION: &str =
        if cfg!(debug_assertions) { concat!(env!("CARGO_PKG_VERSION"), "+dev") } else { env!("CARGO_PKG_VERSION") };

    pub mod launch {
        pub use crate::launch::*;
    }

    pub mod listeners {
        pub use crate::config::listeners::*;
    }

    pub mod log_output {
        pub use crate::log_output::*;
    }
}
