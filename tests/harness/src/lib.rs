//! Starts raftkv and etcd, and controls the test bed, for the integration tests and the benchmarks.

pub mod etcd;
pub mod node;
mod process;
pub mod programs;
pub mod testbed;

pub use process::Process;
