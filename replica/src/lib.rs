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

mod cluster;
mod consensus;
mod errors;
pub mod marker;
mod serving;
pub mod shared_state;
mod startup;

#[doc(hidden)]
pub use cluster::migration;
pub use cluster::{address, directory, members, moves};
pub use consensus::{apply_worker, driver, log_worker, shutdown};
pub use errors::{error, exit, failure};
pub use serving::{access, forwarding, login, requests, service, watch};
pub use startup::{data_loss, incarnation, peers, recovery, shutdown_note};

/// The released name of [`data_loss`].
pub use startup::data_loss as amnesia;
