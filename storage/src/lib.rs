//! Everything raftkv keeps on disk: the data directory and its identity, the log, the format of log
//! payloads, and the MVCC state machine on RocksDB.

#![forbid(unsafe_code)]

/// The commands in the payload of a log entry.
pub mod command {
    pub use crate::payload::*;
}
mod format;
pub mod identity;
mod payload;
mod released;
pub mod state;
pub mod wal;
