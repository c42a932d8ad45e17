//! The deterministic simulator: whole clusters in one thread, from one seed, in virtual time.
//!
//! # The idea
//!
//! A run consists of one thread, one seed and a queue of events. It has a cluster of one, three or
//! five nodes and a few clients. The nodes run the production code of `replica`, `raft` and
//! `storage`: the Raft core, the driver that runs it, the log with its recovery, the state machine
//! on its in-memory engine, the service for clients, watches, the forwarding of writes, the maintenance
//! tasks and the shutdown sequence.
//! The clients run the production client library's directory of nodes, its routing of
//! requests and its retry policy. Only the environment of the nodes and clients is simulated:
//! disks, network, clocks, and a server's worker threads. The seed decides when each job of such a
//! thread completes.
//!
//! A fault can therefore happen at any moment, and every failure can be reproduced: the same seed
//! gives the same run, down to the last message.
//!
//! # Modules
//!
//! - `settings` and `faults` draw a run's parameters from the seed; `world` executes the run;
//!   `check` verifies the run.
//! - `commands` names the generator of each command, and `workload` has the clients' generators.
//! - `model` is a second implementation of the state machine.
//! - `environment` has the disks, the network and the clocks, all of which can fail.
//! - `campaign` runs many seeds, and `counters` reports which events occurred.
//!
//! # Caveats
//!
//! A node's threads do not run at the same time, with one exception: reads can run after a batch
//! has been written and before it is published to readers (`engine`). The simulator therefore finds
//! no other races between threads. The in-memory engine replaces RocksDB and the switch from one
//! database directory to another. Snapshots are transferred as a whole, not in files and chunks.
//! There is no TLS or QUIC. Tests with real processes cover these gaps.

#![forbid(unsafe_code)]

pub mod campaign;
mod check;
mod clients;
mod commands;
pub mod counters;
mod environment;
pub mod faults;
pub mod model;
pub mod settings;
pub mod trace;
pub mod workload;
mod world;

pub use environment::clock;
pub use environment::disk;
pub use environment::network;
pub use environment::random;
pub use environment::schedule;
pub use world::{Report, run};
