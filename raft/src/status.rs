//! The status that a node reports about itself.

use crate::progress::Replication;
use crate::{LogIndex, Membership, NodeId, RepairId, Role, Term};

/// The state of a node at one moment: the state from Raft, Figure 2, and a few additional values.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Status<'a> {
    /// This node.
    pub id: NodeId,
    /// Its role.
    pub role: Role,
    /// Its term.
    pub term: Term,
    /// The leader of that term, if it is known.
    pub leader: Option<NodeId>,
    /// The candidate that it voted for in that term.
    pub vote: Option<NodeId>,
    /// The highest index known to be committed.
    pub commit: LogIndex,
    /// The last index reported as applied.
    pub applied: LogIndex,
    /// The log is durable up to here.
    pub durable: LogIndex,
    /// The first index of the log, or the index after `log_last` if it is empty.
    pub log_first: LogIndex,
    /// The last index of the log.
    pub log_last: LogIndex,
    /// The membership in effect: the newest in the log.
    pub membership: &'a Membership,
    /// The newest membership known to be committed.
    pub membership_committed: &'a Membership,
    /// Set if this node has lost persistent state and is not repaired yet. It neither votes nor
    /// counts toward a quorum.
    pub repair: Option<RepairId>,
    /// The number of reads that wait for a read index.
    pub reads_waiting: usize,
    /// Whether a snapshot is replacing the log.
    pub installing_snapshot: bool,
}

/// The leader's view of one peer (Raft Figure 2: nextIndex, matchIndex; thesis §10.2.2 for
/// pipelined appends).
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct PeerProgress {
    /// The peer.
    pub id: NodeId,
    /// How the leader sends to it.
    pub replication: Replication,
    /// The highest index that is known to match and to be durable on the peer.
    pub matched: LogIndex,
    /// The next entry to send.
    pub next: LogIndex,
    /// The number of unacknowledged appends.
    pub inflight_messages: usize,
    /// The payload bytes in the unacknowledged appends.
    pub inflight_bytes: usize,
    /// Whether the peer has responded to this leader in this term.
    pub heard: bool,
    /// The time since the peer's last response, or since this leader's first message if there was
    /// none.
    pub silent_for: core::time::Duration,
    /// Set if the peer has lost persistent state and is not repaired yet. It does not count toward
    /// a quorum.
    pub repair: Option<RepairId>,
    /// Whether the peer refuses entries that it had acknowledged, which means that it has lost its
    /// log without noticing. Its earlier acknowledgements do not count.
    pub lost: bool,
}
