//! The deterministic simulator: whole clusters in one thread, from one seed, in virtual time.
//!
//! # The idea
//!
//! A run consists of one thread, one seed and a queue of events. It has a cluster of one, three or five
//! nodes and a few clients. The nodes run the production code of `replica`, `raft` and `storage`:
//! the core, the driver, the log with its recovery, the state machine on its in-memory engine, the
//! service for clients, forwarding and the shutdown sequence. The clients run the production
//! library's directory, routes and retry policy. Only their environment is simulated: disks,
//! network, clocks, and a server's worker threads. The seed decides when each job of such a thread
//! completes.
//!
//! A fault can therefore happen at any moment, and every failure can be reproduced: the same seed
//! gives the same run, down to the last message.
//!
//! # Modules
//!
//! - `settings` and `faults` draw a run's parameters from the seed; `world` runs it; `check`
//!   verifies it.
//! - `environment` has the disks, the network and the clocks, all of which can fail.
//! - `campaign` runs many seeds, and `counters` reports which events occurred.
//!
//! # Caveats
//!
//! A node's threads do not run at the same time, except for reads between writing a batch and
//! publishing it (`engine`). So other races between threads are not found here. The in-memory
//! engine replaces RocksDB and its directory switch. Snapshots are transferred as a whole, not in
//! files and chunks. There is no TLS or QUIC. Tests with real processes cover these.

#![forbid(unsafe_code)]

pub mod campaign;
mod check;
mod clients;
pub mod counters;
mod environment;
pub mod faults;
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
