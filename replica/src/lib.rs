//! The deterministic part of a raftkv node: its decisions and its handling of client requests,
//! without threads, sockets or clocks of its own.
//!
//! Time and randomness come in as arguments, and all I/O goes through traits. The server (`raftkv`)
//! implements the traits with threads and sockets, and the simulator implements them with queues in
//! virtual time. Both run this same code, as `quinn` and its tests both run `quinn-proto`.
//!
//! | module | what it does |
//! |---|---|
//! | [`service`] | handles client requests of all protocols |
//! | [`forwarding`] | forwards requests to the leader, and retries them when that is safe |
//! | [`access`], [`login`] | authenticate the sender of a request and check its permissions |
//! | `access_change` | changes users and roles, and ends the credentials of a deleted user |
//! | [`requests`] | validates requests, and converts their outcomes to the wire format |
//! | [`driver`] | owns the protocol state: feeds the Raft core and dispatches its actions |
//! | [`log_worker`], [`apply_worker`] | write a batch to the log, and apply a range of entries |
//! | [`recovery`], [`data_loss`], [`marker`], [`peers`] | recover the data directory at startup |
//! | [`incarnation`] | recognizes a member that was reinstalled |
//! | [`shutdown`], [`shutdown_note`] | order a graceful shutdown, and record it on disk |
//! | [`members`], [`directory`], [`address`], `moves` | track the members and their addresses |
//! | [`shared_state`], [`watch`] | expose the state to readers and watchers |
//! | [`error`], [`failure`], [`exit`] | define startup errors, fatal errors and exit codes |

#![forbid(unsafe_code)]

pub mod access;
mod access_change;
pub mod address;
pub mod apply_worker;
pub mod data_loss;
pub mod directory;
pub mod driver;
pub mod error;
pub mod exit;
pub mod failure;
pub mod forwarding;
pub mod incarnation;
pub mod log_worker;
pub mod login;
pub mod marker;
pub mod members;
#[doc(hidden)]
pub mod migration;
pub mod moves;
pub mod peers;
pub mod recovery;
pub mod requests;
pub mod service;
pub mod shared_state;
pub mod shutdown;
pub mod shutdown_note;
pub mod watch;

/// The released name of [`data_loss`].
pub use data_loss as amnesia;
