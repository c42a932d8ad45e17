//! Divides the process's file descriptors between storage and clients. A node stops when it cannot
//! open a file, so clients must never be able to exhaust the descriptors.

use crate::config::StorageConfig;
use rustix::process::{Resource, getrlimit};
use storage::state::RocksOptions;

/// The maximum number of concurrent connections to the status page.
pub(crate) const STATUS_CONNECTIONS_MAX: usize = 32;
/// The descriptors reserved for the status page, UDP sockets, the runtimes, marker files, and
/// snapshots that are being sent.
const OTHERS: u64 = STATUS_CONNECTIONS_MAX as u64 + 96;
/// The log keeps up to this many segments in addition to its configured size.
const SPARE_SEGMENTS: u64 = 6;
/// RocksDB's minimum for one database.
const DATABASE_FILES_MIN: u64 = 64;
/// A node that installs a snapshot has its old and its new state open.
const DATABASES: u64 = 2;
/// The API stays usable even if the limit is too low to guarantee anything.
const API_CONNECTIONS_MIN: u64 = 16;

/// The shares of the limit on open files.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Descriptors {
    /// For each RocksDB database.
    pub(crate) database_files: u32,
    /// For connections to the HTTPS port.
    pub(crate) api_connections: usize,
}

impl Descriptors {
    /// Divides the current limit of this process.
    pub(crate) fn of_process(storage: &StorageConfig) -> Descriptors {
        // The log may grow to twice its size while a follower catches up.
        let segments = 2 * (storage.log_retained_mib << 20) / storage.log_segment_bytes() + SPARE_SEGMENTS;
        Descriptors::divide(getrlimit(Resource::Nofile).current.unwrap_or(u64::MAX), segments)
    }

    fn divide(limit: u64, segments: u64) -> Descriptors {
        let free = limit.saturating_sub(OTHERS + segments);
        // A quarter is reserved for additional log segments and for reading backups.
        let database_files =
            (free / 4 / DATABASES).clamp(DATABASE_FILES_MIN, RocksOptions::default().open_files_max.into());
        let api_connections = (free - free / 4).saturating_sub(DATABASES * database_files).max(API_CONNECTIONS_MIN);
        Descriptors {
            database_files: u32::try_from(database_files).expect("it is at most the default"),
            api_connections: usize::try_from(api_connections).unwrap_or(usize::MAX),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_shares_fit_into_the_limit() {
        for limit in [400, 1024, 4096, 65_536] {
            let Descriptors { database_files, api_connections } = Descriptors::divide(limit, 22);
            assert!(DATABASES * u64::from(database_files) + api_connections as u64 + OTHERS + 22 < limit);
        }
        assert_eq!(Descriptors::divide(1024, 22), Descriptors { database_files: 109, api_connections: 438 });
        assert_eq!(Descriptors::divide(u64::MAX, 22).database_files, 1024);
    }
}
