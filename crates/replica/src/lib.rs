//! The deterministic part of a raftkv node: its decisions and its handling of client requests,
//! without threads, sockets or clocks of its own.
//!
//! Time and randomness come in as arguments, and all I/O goes through traits. The server (`raftkv`)
//! implements the traits with threads and sockets, and the simulator implements them with queues in
//! virtual time. Both run this same code, as `quinn` and its tests both run `quinn-proto`.
//!
//! Programs do not need this crate: the client is in `raftkv-client`, the embedded node in `raftkv`,
//! and the Raft core in `raftkv-raft`. This crate's API may change in any release.
//!
//! Each of these folders imports only the folders above it.
//!
//! | folder | what it does |
//! |---|---|
//! | `disk` | reads and writes the small files that record what the next start must know |
//! | `errors` | defines startup errors, fatal errors and exit codes |
//! | `cluster` | tracks the members and their addresses, and decides about them |
//! | `startup` | recovers the data directory, and recognizes that it has lost data |
//! | `consensus` | owns the protocol state, writes and applies the log, and orders a shutdown |
//! | `serving` | validates and executes the requests of all APIs |
//! | `gate` | admits every request by one table of operations, and forwards requests to the leader |
//! | `maintenance` | compares states, signs checkpoints, and promotes learners |

#![forbid(unsafe_code)]

pub mod cluster;
pub mod consensus;
pub mod disk;
pub mod errors;
pub mod gate;
pub mod maintenance;
pub mod serving;
pub mod startup;
