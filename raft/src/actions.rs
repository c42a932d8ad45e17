//! The actions that a node can request. Together with [`Event`](crate::Event), this is the core's
//! whole interface.

use crate::{ChangeInvalid, HardState, LogIndex, LogMark, LogPosition, LogRange, Message, NodeId, Role, Term};
use alloc::vec::Vec;

/// The work that one [`step`](crate::Node::step) leaves to the caller. Together with the core's own
/// work it covers the rules for servers in Raft, Figure 2. The buffer is reused: `step` clears it
/// first, so the caller must carry out everything before the next step.
///
/// `persist` and `send` are independent, and the caller may start both at once, in any order. A
/// message that must not leave before a write is durable is not in `send` yet. The core holds it
/// back until [`Event::Durable`](crate::Event::Durable).
#[derive(Debug, Default)]
pub struct Actions {
    /// Write this to the log and make it durable, then report
    /// [`Event::Durable`](crate::Event::Durable). Writes must be carried out in the order in which
    /// they were requested. Several may be synced together and reported once.
    pub persist: Option<Persist>,
    /// Messages to send. Losing some is allowed; so is delivering them late, twice or out of order.
    pub send: Vec<Send>,
    /// Committed entries to apply, in order, after all earlier ones. They are durable in this
    /// node's log. If they are no longer in memory, read them from disk. Report with
    /// [`Event::Applied`](crate::Event::Applied).
    pub apply: Option<LogRange>,
    /// The response to [`Event::Propose`](crate::Event::Propose).
    pub proposal: Option<Result<LogPosition, ProposeError>>,
    /// The response to [`Event::ChangeMembership`](crate::Event::ChangeMembership): the position of
    /// the change in the log. The change takes effect as soon as it is appended (thesis §4.1). It
    /// is complete when a non-joint membership has been committed after it.
    pub membership_proposal: Option<Result<LogPosition, ChangeError>>,
    /// The response to [`Event::TransferLeadership`](crate::Event::TransferLeadership): the node
    /// that will take over. The leader gives up after an election timeout.
    pub transfer: Option<Result<NodeId, TransferError>>,
    /// The membership in effect has changed, by an appended or truncated entry or by a snapshot.
    /// [`Status::membership`](crate::Status::membership) returns the new membership. Links to peers
    /// should be updated to match it.
    pub membership_changed: bool,
    /// Record durably that this node has been repaired, so that its next start passes no
    /// [`Restored::repair`](crate::Restored::repair). Then report
    /// [`Event::Repaired`](crate::Event::Repaired).
    pub repaired: bool,
    /// Reads whose index is known.
    pub reads: Vec<ReadReady>,
    /// Reads that this node cannot serve. Retry them, or try another node.
    pub reads_refused: Vec<u64>,
    /// Read entries from disk for a follower that needs entries that are no longer in memory, then
    /// report [`Event::Loaded`](crate::Event::Loaded).
    pub load: Vec<Load>,
    /// Fetch a snapshot from this node, and report
    /// [`Event::SnapshotFetched`](crate::Event::SnapshotFetched) or
    /// [`Event::SnapshotFailed`](crate::Event::SnapshotFailed).
    pub fetch_snapshot: Option<FetchSnapshot>,
    /// Switch to the fetched snapshot, reset the log to start after it, and report
    /// [`Event::SnapshotInstalled`](crate::Event::SnapshotInstalled). This comes after all writes
    /// requested earlier. Applies that were requested earlier and not yet carried out are
    /// cancelled. Until the report, the core requests only writes of hard state, and no applies.
    pub install_snapshot: Option<InstallSnapshot>,
    /// The values after the step, if the role, term or leader changed.
    pub changed: Option<Changed>,
    /// The commit index after the step, if it advanced.
    pub committed: Option<LogIndex>,
    /// A peer's message was dropped because it is invalid in this state. The caller only needs to
    /// count it.
    pub dropped: Option<DropReason>,
}

impl Actions {
    /// Clears all actions, but keeps the allocated memory.
    pub fn clear(&mut self) {
        let Actions {
            persist,
            send,
            apply,
            proposal,
            membership_proposal,
            transfer,
            membership_changed,
            repaired,
            reads,
            reads_refused,
            load,
            fetch_snapshot,
            install_snapshot,
            changed,
            committed,
            dropped,
        } = self;
        *persist = None;
        send.clear();
        *apply = None;
        *proposal = None;
        *membership_proposal = None;
        *transfer = None;
        *membership_changed = false;
        *repaired = false;
        reads.clear();
        reads_refused.clear();
        load.clear();
        *fetch_snapshot = None;
        *install_snapshot = None;
        *changed = None;
        *committed = None;
        *dropped = None;
    }
}

/// One write to the log: hard state, entries or both, made durable together (the persistent state
/// of Raft, Figure 2).
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Persist {
    /// Term and vote, if they changed.
    pub hard_state: Option<HardState>,
    /// The sequence number of the newest hard state requested so far; reported back in
    /// [`Event::Durable`](crate::Event::Durable).
    pub hard_state_sequence: u64,
    /// Entries to append. Read them from [`Node::log`](crate::Node::log) before the next step. If
    /// `entries.first` is not after the log's last index, they replace everything from there on
    /// (Raft §5.3). Empty if only hard state is written.
    pub entries: LogRange,
    /// Identifies the append; reported back in [`Event::Durable`](crate::Event::Durable). `None` if
    /// only hard state is written.
    pub mark: Option<LogMark>,
}

/// One message to send (Raft §5.1).
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Send {
    /// The receiver.
    pub to: NodeId,
    /// The message, without its entries if `entries` has their range.
    pub message: Message,
    /// The entries to attach to an append. They are in memory; read them from
    /// [`Node::log`](crate::Node::log) before the next step. If empty, send the message unchanged.
    pub entries: LogRange,
}

/// Entries to read from disk, because a peer needs entries that are no longer in memory (Raft
/// §5.3).
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Load {
    /// The peer that needs them.
    pub peer: NodeId,
    /// The range of entries.
    pub entries: LogRange,
    /// Stop after this many payload bytes, but load at least one entry.
    pub bytes_max: usize,
}

/// A read whose index is known (thesis §6.4).
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ReadReady {
    /// The token of [`Event::Read`](crate::Event::Read).
    pub token: u64,
    /// The read may be served once this index is applied.
    pub index: LogIndex,
}

/// A snapshot to fetch from the leader that offers it (Raft §7). Unlike in the paper, the follower
/// pulls the snapshot, and the leader does not push it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct FetchSnapshot {
    /// The leader that offers it.
    pub from: NodeId,
    /// The snapshot must include at least this position.
    pub at_least: LogPosition,
}

/// A snapshot to switch to (Raft §7).
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct InstallSnapshot {
    /// The last entry that it includes.
    pub position: LogPosition,
    /// Whether the log contains the entry at `position`. If so, the entries after it are kept.
    /// Otherwise the whole log is discarded.
    pub keep_suffix: bool,
}

/// A change of role, term or leader (Raft §5.1).
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Changed {
    /// The role after the step.
    pub role: Role,
    /// The term after the step.
    pub term: Term,
    /// The leader of that term, if it is known.
    pub leader: Option<NodeId>,
}

/// Why a proposal was refused (Raft §5.3, §8). Nothing was appended to the log.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ProposeError {
    /// Another node is the leader, there is no leader, or this leader is being removed.
    NotLeader {
        /// The leader, if it is known.
        leader: Option<NodeId>,
    },
    /// Leadership is being transferred.
    Transferring {
        /// The node that will take over.
        target: NodeId,
    },
    /// Too many bytes are proposed and not committed
    /// ([`Config::uncommitted_bytes_max`](crate::Config::uncommitted_bytes_max)).
    Overloaded,
}

/// Why a membership change was refused (Raft §6, thesis §4). Nothing was appended to the log.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ChangeError {
    /// Another node is the leader, or there is no leader.
    NotLeader {
        /// The leader, if it is known.
        leader: Option<NodeId>,
    },
    /// Leadership is being transferred.
    Transferring {
        /// The node that will take over.
        target: NodeId,
    },
    /// The leader has not committed an entry in its term yet. A change by its predecessor could
    /// still be pending (thesis §4.1 and its erratum of 2015). Retry soon.
    TooEarly,
    /// Another change is pending, and only one is allowed at a time.
    Pending {
        /// Its log index.
        index: LogIndex,
    },
    /// The change is invalid.
    Invalid(ChangeInvalid),
}

/// Why leadership is not transferred (thesis §3.10).
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum TransferError {
    /// Another node is the leader, or there is no leader.
    NotLeader {
        /// The leader, if it is known.
        leader: Option<NodeId>,
    },
    /// The target is this node, which is already the leader.
    LeadsAlready,
    /// The target is not a voter, or is being removed from the voters.
    NotAVoter {
        /// The target.
        target: NodeId,
    },
    /// The target has lost its log and cannot lead before it is repaired.
    UnderRepair {
        /// The target.
        target: NodeId,
    },
    /// The target has not responded for an election timeout. Waiting for it would only block
    /// writes.
    Silent {
        /// The target.
        target: NodeId,
    },
    /// There is no other voter.
    NobodyElse,
}

/// Why a peer's message was dropped (see Raft §5.1 for messages from older terms). Raft tolerates
/// the loss of any message (Raft §5.5).
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum DropReason {
    /// The sender is not a member.
    UnknownSender,
    /// The message is from an older term and needs no reply.
    StaleTerm,
    /// A reply to a request that this node has not sent in its current role and term.
    Unexpected,
    /// The message violates the protocol, for example with entries out of order or two leaders in
    /// one term.
    Malformed,
    /// The sender rejects entries that it had acknowledged to this leader, but does not report a
    /// loss. It has lost its log without noticing. This is reported once each time it is detected.
    /// Restart the peer, so that it notices the loss.
    LostLog {
        /// The sender.
        peer: NodeId,
    },
}
