//! The input for starting a node: its settings and the contents of its disk.

use crate::{HardState, LogIndex, LogPosition, Membership, NodeId, RepairId, Term};
use alloc::vec::Vec;
use core::time::Duration;

/// The settings of one node. See Raft §5.2 and §5.6 for timeouts, and thesis §10.2.2 for the
/// pipelining limits.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Config {
    /// This node.
    pub id: NodeId,
    /// A follower starts an election when it has not heard from a leader for this long, plus a
    /// random time of up to the same length (Raft §5.2). It must be between 50 ms and 60 s, and
    /// several times as long as `heartbeat_interval`. Default 1 s.
    pub election_timeout: Duration,
    /// An idle leader sends heartbeats this often. Default 100 ms.
    pub heartbeat_interval: Duration,
    /// The maximum number of unacknowledged appends to one follower, from 1 to 1024. Default 256.
    pub inflight_messages_max: usize,
    /// The maximum number of payload bytes in unacknowledged appends to one follower. At least one
    /// entry is always allowed. Default 16 MiB.
    pub inflight_bytes_max: usize,
    /// The maximum number of payload bytes in one append. At least one entry is always allowed.
    /// Default 1 MiB.
    pub append_bytes_max: usize,
    /// The maximum number of payload bytes that are proposed but not yet committed. Above this,
    /// proposals are refused with [`ProposeError::Overloaded`](crate::ProposeError::Overloaded).
    /// One proposal is always allowed if no other is pending. Default 64 MiB.
    pub uncommitted_bytes_max: usize,
    /// The size of the entry cache in bytes, counting the payload and a fixed overhead per entry.
    /// Older entries are read from disk. Entries that are not durable yet, or have not been handed
    /// to the state machine yet, are always kept. Default 32 MiB.
    pub cache_bytes_max: usize,
    /// The maximum number of reads that wait for a read index. Above this, reads are refused.
    /// Default 65,536.
    pub reads_waiting_max: usize,
    /// Whether [`Event::LeaseRead`](crate::Event::LeaseRead) may be served from the leader's lease
    /// (thesis §6.4.1). All members must have the same value, because voters respect leases only if
    /// it is on, and then also during the first election timeout after a restart. Lease reads are
    /// correct only if no two members' clocks differ in speed by a quarter or more. Default off.
    pub lease_reads: bool,
}

impl Config {
    /// The defaults, for node `id`.
    #[must_use]
    pub const fn new(id: NodeId) -> Config {
        Config {
            id,
            election_timeout: Duration::from_millis(1000),
            heartbeat_interval: Duration::from_millis(100),
            inflight_messages_max: 256,
            inflight_bytes_max: 16 << 20,
            append_bytes_max: 1 << 20,
            uncommitted_bytes_max: 64 << 20,
            cache_bytes_max: 32 << 20,
            reads_waiting_max: 1 << 16,
            lease_reads: false,
        }
    }
}

/// The timeouts of a running node.
#[doc(hidden)]
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Timing {
    /// See [`Config::election_timeout`].
    pub election_timeout: Duration,
    /// See [`Config::heartbeat_interval`].
    pub heartbeat_interval: Duration,
    /// The lowest election timeout that any voter may be using. Lease reads are correct only if this
    /// bound holds.
    pub election_timeout_min: Duration,
}

/// The contents of storage when the node starts (the persistent state of Raft, Figure 2). A new
/// node passes [`Restored::new`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Restored {
    /// The newest durable term and vote.
    pub hard_state: HardState,
    /// The committed membership as of `applied`.
    pub membership: Membership,
    /// The entry just before the first one in the log: the last compacted entry, or `(0, 0)`.
    pub log_start: LogPosition,
    /// The last index in the log; equal to `log_start.index` if the log is empty.
    pub log_last: LogIndex,
    /// The terms in the log: the `(first index, term)` of each run of entries with the same term,
    /// in ascending order. Empty if the log is empty.
    pub term_runs: Vec<(LogIndex, Term)>,
    /// Everything up to here has been applied to the state machine, so it is committed. The index
    /// must be within the log or at its start.
    pub applied: LogIndex,
    /// The memberships in the log after `applied`, ascending. They take effect even if they are not
    /// committed (thesis §4.1).
    pub memberships: Vec<(LogIndex, Membership)>,
    /// Set if this node has lost persistent state (log, vote or disk): the ID of that loss. The
    /// node neither votes nor counts toward a quorum until its peers have repaired it. See
    /// `repair.rs`.
    pub repair: Option<RepairId>,
}

impl Restored {
    /// The state of a node that has never run, in a group with these members. Without members, it
    /// waits until a leader adds it.
    #[must_use]
    pub fn new(membership: Membership) -> Restored {
        Restored {
            hard_state: HardState::default(),
            membership,
            log_start: LogPosition::default(),
            log_last: LogIndex::ZERO,
            term_runs: Vec::new(),
            applied: LogIndex::ZERO,
            memberships: Vec::new(),
            repair: None,
        }
    }
}
