//! Everything raftkv keeps on disk: the data directory and its identity, the log, the format of log
//! payloads, and the MVCC state machine on RocksDB.

#![forbid(unsafe_code)]

pub mod durable;
pub mod format;
pub mod identity;
pub mod payload;
pub mod private;
pub mod state;
pub mod wal;
