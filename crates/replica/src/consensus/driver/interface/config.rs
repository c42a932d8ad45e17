//! What a driver is created with.

use crate::cluster::directory::MemberDirectory;
use crate::consensus::driver::{SpaceLimits, StateFacts};
use raft::LogIndex;
use std::time::Duration;

/// Settings of the driver.
#[derive(Debug, Clone)]
pub struct DriverConfig {
    /// When the log on disk exceeds this size in bytes, its flushed part is dropped.
    pub log_retained_bytes: u64,
    /// The core's election timeout. A voter that has been silent for longer is not reachable.
    pub election_timeout: Duration,
    /// The newest format that this node supports: see `driver/format.rs`.
    pub format_max: u32,
    /// Names and addresses of the members, until the membership has its own.
    pub founding: MemberDirectory,
    /// Limits on history and on the size of the state.
    pub space: SpaceLimits,
    /// A random value for each run of the process: see `driver/timestamp_echoes.rs`.
    pub first_timestamp: u64,
    /// The amounts that the driver handles at a time.
    pub sizes: DriverSizes,
}

/// The amounts that the driver handles at a time.
#[derive(Debug, Clone, Copy)]
pub struct DriverSizes {
    /// The size of one proposed entry. A single larger command still gets an entry of its own.
    pub entry_bytes_max: usize,
    /// The most entries in one apply job.
    pub apply_entries_max: u64,
    /// The age of a follower's unapplied entries from which the leader slows down.
    pub backlog_tolerated: Duration,
    /// How much the core's cache keeps of the entries that no node is known to need.
    pub spare_cache_bytes: usize,
    /// The most leases, and the most sessions, that one command expires.
    pub expired_max: u32,
    /// The most keys that such a command deletes, as for any delete. The first lease may have more.
    pub expired_keys_max: u32,
    /// The lower bound of the window: see `limits/scheduler/window.rs`. It must fit into the queue of a narrow link.
    pub window_bytes_min: u64,
    /// The upper bound of the window. With one more write, it must be below the core's limit on uncommitted entries.
    pub window_bytes_max: u64,
    /// The most bytes of writes that wait for the window.
    pub queue_bytes_max: u64,
    /// An apply job that takes longer counts as stalled: see `writes/early_renewals.rs`.
    pub stall_time: Duration,
    /// The most processes that may forward commands in one term. None can be forgotten, because a
    /// duplicate of its messages would then be accepted again.
    pub senders_max: usize,
    /// The most ranges of declined numbers that are kept for one process. If a follower has missed an
    /// older range, the outcome of those writes stays unknown.
    pub declined_max: usize,
}

impl Default for DriverSizes {
    fn default() -> DriverSizes {
        DriverSizes {
            entry_bytes_max: 1 << 20,
            apply_entries_max: 4096,
            backlog_tolerated: Duration::from_millis(200),
            spare_cache_bytes: 1 << 20,
            expired_max: 1_000,
            expired_keys_max: 10_000,
            window_bytes_min: 32 << 10,
            window_bytes_max: 17 << 20,
            queue_bytes_max: 128 << 20,
            stall_time: Duration::from_millis(100),
            senders_max: 4096,
            declined_max: 4096,
        }
    }
}

/// The state of the disk at startup, apart from the values that the core restores.
#[derive(Debug, Clone, Copy)]
pub struct RestoredDisk {
    /// The state machine has durably applied everything up to this index.
    pub applied: LogIndex,
    /// Bytes of log on disk.
    pub log_bytes: u64,
    /// The driver's view of the state.
    pub facts: StateFacts,
}
