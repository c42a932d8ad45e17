//! Everything that can happen to a node. Together with [`Actions`](crate::Actions), this is the
//! core's whole interface.

use crate::{Entry, LogIndex, LogMark, LogPosition, Membership, MembershipChange, Message, NodeId};
use alloc::vec::Vec;
use bytes::Bytes;

/// A message, the passing of time, a request, or a completed write (Raft §5; Figure 2). The caller
/// passes it to [`Node::step`](crate::Node::step) with the time.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Event {
    /// A message arrived. The transport has authenticated the sender.
    Receive {
        /// The sender.
        from: NodeId,
        /// The message, with the entries of an append attached.
        message: Message,
    },
    /// A batch of client commands to replicate. The result is returned in the same step, in
    /// [`Actions::proposal`](crate::Actions::proposal).
    Propose {
        /// The batch, opaque to the core. Not empty.
        payload: Bytes,
    },
    /// Requests a read index for a linearizable read. The result is returned in this step or a
    /// later one, in [`Actions::reads`](crate::Actions::reads) or
    /// [`Actions::reads_refused`](crate::Actions::reads_refused) with the same token.
    Read {
        /// Chosen by the caller; unique among the pending reads.
        token: u64,
    },
    /// Like [`Event::Read`], but the leader's lease is enough if the cluster has enabled leases
    /// ([`Config::lease_reads`](crate::Config::lease_reads)). That needs no round of messages, and
    /// is correct only if the members' clocks run at about the same speed (thesis §6.4.1). Without
    /// a valid lease it is treated as an [`Event::Read`].
    LeaseRead {
        /// Chosen by the caller; unique among the pending reads.
        token: u64,
    },
    /// Changes the members (thesis §4). The result is returned in the same step, in
    /// [`Actions::membership_proposal`](crate::Actions::membership_proposal).
    ChangeMembership {
        /// The change.
        change: MembershipChange,
    },
    /// Transfers leadership to another voter (thesis §3.10). The result is returned in the same
    /// step, in [`Actions::transfer`](crate::Actions::transfer).
    TransferLeadership {
        /// The new leader. `None` selects the voter with the most complete log.
        target: Option<NodeId>,
    },
    /// The log thread has finished writes. Everything up to here has been synced to disk.
    Durable {
        /// The newest append that is durable; `None` if only hard state was written so far.
        mark: Option<LogMark>,
        /// All hard states up to this sequence number are durable. See [`Persist`](crate::Persist).
        hard_state_sequence: u64,
    },
    /// The state machine has applied everything up to here.
    Applied {
        /// The last index applied.
        index: LogIndex,
    },
    /// Entries requested with [`Load`](crate::Load) have been read from disk.
    Loaded {
        /// The peer that needs them.
        peer: NodeId,
        /// Consecutive entries from the first requested index on; possibly fewer than requested.
        /// Empty if they have been compacted meanwhile, or could not be read.
        entries: Vec<Entry>,
    },
    /// A peer fetched a snapshot from this node, or gave up.
    SnapshotSent {
        /// The peer.
        peer: NodeId,
        /// The position of the snapshot that the peer has received; `None` if the transfer failed.
        position: Option<LogPosition>,
    },
    /// A snapshot requested with [`Actions::fetch_snapshot`](crate::Actions::fetch_snapshot) is
    /// complete, verified and durable on disk, next to the state in use. The core responds in the
    /// same step with [`Actions::install_snapshot`](crate::Actions::install_snapshot), unless the
    /// snapshot is no longer needed.
    SnapshotFetched {
        /// The last entry that the snapshot includes.
        position: LogPosition,
        /// The committed membership in the snapshot.
        membership: Membership,
    },
    /// The snapshot could not be fetched. The leader will offer it again.
    SnapshotFailed,
    /// The snapshot of [`Actions::install_snapshot`](crate::Actions::install_snapshot) is in use:
    /// the state has been switched and the log reset, and both are durable.
    SnapshotInstalled {
        /// Its position.
        position: LogPosition,
    },
    /// The log on disk no longer has the entries up to and including this one. All of them were
    /// applied and flushed. Must not be reported while a snapshot is being installed.
    Compacted {
        /// The last entry dropped.
        position: LogPosition,
    },
    /// The node has durably recorded that it is repaired, as requested by
    /// [`Actions::repaired`](crate::Actions::repaired). From now on it votes and acknowledges
    /// normally.
    Repaired,
    /// The transport lost the connection to a peer, or dropped messages for it. If the peer is the
    /// leader and stays silent, an election begins early.
    Unreachable {
        /// The peer.
        peer: NodeId,
    },
    /// The deadline of [`Node::next_deadline`](crate::Node::next_deadline) has been reached.
    Wake,
}
