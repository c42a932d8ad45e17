//! What a driver reports about itself.

use crate::consensus::driver::{Driver, Host, Readiness};
use raft::{Instant, LogIndex, Membership, NodeId, PeerProgress, RepairId, Role, Term};
use std::time::Duration;

/// The driver's part of a node's status.
#[derive(Debug, Clone)]
pub struct DriverStatus {
    /// This node.
    pub id: NodeId,
    /// Its role.
    pub role: Role,
    /// Its term.
    pub term: Term,
    /// The leader it follows, or itself.
    pub leader: Option<NodeId>,
    /// The first index in its log.
    pub log_first: LogIndex,
    /// The last index in its log.
    pub log_last: LogIndex,
    /// The commit index.
    pub commit: LogIndex,
    /// The last applied index.
    pub applied: LogIndex,
    /// The last index that RocksDB has flushed.
    pub flushed: LogIndex,
    /// Bytes of log on disk.
    pub log_bytes: u64,
    /// Messages from peers that were invalid and dropped.
    pub dropped_messages: u64,
    /// The membership in effect.
    pub membership: Membership,
    /// Set while the node has lost its log or vote and is not repaired yet.
    pub repair: Option<RepairId>,
    /// The format in effect.
    pub format: u32,
    /// The quota for the state's size.
    pub quota_bytes: Option<u64>,
    /// Whether the state has reached its quota, so that a leader rejects writes that add data.
    pub is_full: bool,
    /// A leader's view of its peers; empty on other nodes.
    pub peers: Vec<PeerProgress>,
}

/// What the driver contributes to the verdict on the cluster's health, in addition to its status.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Measurements {
    /// How long a commit would take if this node were the leader. `None` until that was measured.
    pub commit_time: Option<Duration>,
    /// The time since this node has last compacted early, if that was recently.
    pub since_early_compaction: Option<Duration>,
    /// The size of the writes that this node has admitted and not applied yet.
    pub window_bytes: u64,
    /// Whether clients should use this node.
    pub readiness: Readiness,
    /// Whether a member waits for this node to verify its state.
    pub needs_scrub: bool,
    /// Whether this node may stop and set its damaged state aside.
    pub may_begin_repair: bool,
    /// Whether early compaction needs to know the size of the history.
    pub is_short_of_space: bool,
}

impl<H: Host> Driver<H> {
    pub(in crate::consensus::driver) fn measurements(&self, now: Instant) -> Measurements {
        Measurements {
            commit_time: self.reliable_commit_time(now),
            since_early_compaction: self.space.since_early_compaction(now),
            is_short_of_space: self.space.needs().next().is_some() && self.node.status().role == Role::Leader,
            window_bytes: self.scheduler.bytes_in_log(),
            readiness: self.readiness(now),
            needs_scrub: self.repair_turn.needs_scrub(now),
            may_begin_repair: self.may_begin_repair(now),
        }
    }

    /// Whether writes wait for the window.
    #[must_use]
    pub fn has_queued_writes(&self) -> bool {
        self.scheduler.has_queued()
    }

    /// The driver's part of the node's status.
    #[must_use]
    pub fn status(&self) -> DriverStatus {
        let status = self.node.status();
        DriverStatus {
            id: status.id,
            role: status.role,
            term: status.term,
            leader: status.leader,
            log_first: status.log_first,
            log_last: status.log_last,
            commit: status.commit,
            applied: self.applying.applied(),
            flushed: self.applying.flushed(),
            log_bytes: self.log_space.bytes(),
            dropped_messages: self.dropped_messages,
            membership: status.membership.clone(),
            repair: status.repair,
            format: self.facts.format,
            quota_bytes: self.space.quota.bytes_max(),
            is_full: self.space.quota.refusal().is_some(),
            peers: self.node.peer_progress().collect(),
        }
    }
}
