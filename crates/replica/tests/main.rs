//! The integration tests of the driver and the gate, without threads, sockets or clocks.

#![allow(clippy::unwrap_used, reason = "a panic is how a test fails")]

mod backlog;
mod batches;
mod fairness;
mod format;
mod forwarding;
mod freshness;
mod gate;
mod lost_logs;
mod membership;
mod placement;
mod promises;
mod settings;
mod space;
mod time;
mod world;
mod writes_and_reads;
