//! All events that reach the driver.

use crate::consensus::driver::FileSettings;
use crate::consensus::driver::{
    AuditEdit, ChangeWaiter, PurgeWaiter, ReadRefusal, RecordWaiter, Symptoms, WriteRefusal,
};
use crate::consensus::driver::{
    ChangeRequest, DriverStatus, ReadWaiter, SettingsEdit, SettingsWaiter, SpaceSample, StateFacts, TransferWaiter,
    WriteWaiter,
};
use bytes::Bytes;
use proof::SignedVote;
use protocol::InboundPermit;
use protocol::proto::operations::SpaceNeed;
use protocol::proto::replica::ReplicaMessage;
use protocol::sharing::Source;
use raft::{Entry, LogIndex, LogMark, LogPosition, Membership, Message, NodeId, RepairId, Term};
use std::sync::Arc;
use storage::payload::{EncodedCommand, StoredSettings};
use storage::state::{HistorySize, Hold};

/// An event for the driver.
pub enum Input {
    /// A peer's message.
    Message {
        /// The sender, as its certificate says.
        from: NodeId,
        /// The message.
        message: Message,
        /// Releases capacity for the peer's next messages when dropped.
        permit: InboundPermit,
    },
    /// A peer cannot be reached, or a message for it was dropped.
    Unreachable {
        /// The peer.
        peer: NodeId,
    },
    /// A client asks to replicate a command.
    Write(WriteRequest),
    /// Like [`Write`](Input::Write), but a follower forwards the command if it can (`writes/forwarding/`).
    ForwardableWrite(WriteRequest),
    /// A peer's message that is not part of Raft.
    Replica {
        /// The sender, as its certificate says.
        from: NodeId,
        /// The message.
        message: ReplicaMessage,
        /// Releases capacity for the peer's next messages when dropped.
        permit: InboundPermit,
    },
    /// A peer announces its formats as it connects.
    PeerFormat {
        /// The peer.
        peer: NodeId,
        /// The newest format that it supports.
        format_max: u32,
    },
    /// A peer announces the settings in its file as it connects.
    PeerFile {
        /// The peer.
        peer: NodeId,
        /// The settings in its file.
        file: Box<FileSettings>,
    },
    /// A snapshot has replaced the state.
    StateReplaced {
        /// The driver's view of the new state.
        facts: StateFacts,
        /// The settings in that state.
        settings: Arc<StoredSettings>,
    },
    /// A client asks for a linearizable read.
    Read(ReadWaiter),
    /// A client asks for a read that may rely on the leader's lease. Without a lease it is served
    /// as an ordinary linearizable read.
    LeaseRead(ReadWaiter),
    /// The log thread has made writes durable.
    Durable {
        /// The newest append that is durable.
        mark: Option<LogMark>,
        /// The newest hard state that is durable.
        hard_state_sequence: u64,
        /// Bytes of log on disk.
        log_bytes: u64,
    },
    /// The apply thread has applied entries.
    Applied {
        /// The last applied index.
        index: LogIndex,
        /// The last index that RocksDB has flushed, as far as the apply thread knows.
        flushed: LogIndex,
        /// The driver's view of the state after these entries.
        facts: StateFacts,
        /// The settings in that state.
        settings: Arc<StoredSettings>,
    },
    /// RocksDB has flushed, as requested.
    Flushed {
        /// The last flushed index.
        index: LogIndex,
    },
    /// Entries for a peer were read from disk.
    Loaded {
        /// The peer.
        peer: NodeId,
        /// The entries; empty if they are gone.
        entries: Vec<Entry>,
    },
    /// A peer has fetched a snapshot from this node, or failed to.
    SnapshotSent {
        /// The peer.
        peer: NodeId,
        /// The position it now holds.
        position: Option<LogPosition>,
    },
    /// A snapshot was received completely, and is staged next to the state in use.
    SnapshotFetched {
        /// The last entry it holds.
        position: LogPosition,
        /// The membership it carries.
        membership: Membership,
    },
    /// A snapshot could not be fetched.
    SnapshotFailed,
    /// The fetched snapshot is in use and the log reset.
    SnapshotInstalled {
        /// Its position.
        position: LogPosition,
        /// Bytes of log on disk.
        log_bytes: u64,
    },
    /// The log was dropped up to this position.
    Compacted {
        /// The last entry dropped.
        position: LogPosition,
        /// Bytes of log on disk.
        log_bytes: u64,
    },
    /// An operator requests a leadership transfer.
    TransferLeadership {
        /// The new leader. `None` lets the driver choose (`membership/placement.rs`).
        target: Option<NodeId>,
        /// Called exactly once.
        waiter: TransferWaiter,
    },
    /// An operator requests a membership change.
    ChangeMembership(ChangeRequest),
    /// An operator changes a setting or a leader priority.
    ChangeSettings {
        /// The change.
        edit: SettingsEdit,
        /// Called exactly once.
        waiter: SettingsWaiter,
    },
    /// The state's size and revisions, sampled about once a second.
    Space(SpaceSample),
    /// The node has durably recorded that it is repaired, as
    /// [`Host::repaired`](crate::consensus::driver::Host::repaired) requested.
    Repaired,
    /// A leader's notice that this node has lost acknowledged entries (`lost_logs.rs`).
    LostLog {
        /// The timestamp that the leader quotes.
        timestamp: u64,
        /// A new ID, for the case that a repair begins.
        repair: RepairId,
    },
    /// All other initial members have confirmed that they are new (`startup/incarnation.rs`).
    AllMembersAreNew,
    /// A peer's signed vote, which precedes the message that it belongs to.
    SignedVote {
        /// The sender, as its certificate says.
        from: NodeId,
        /// The vote.
        vote: Box<SignedVote>,
    },
    /// How many bytes may still be written to this node's disk. `None` means no limit.
    OwnDiskRoom(Option<u64>),
    /// How many bytes may still be written to the fullest disk of another voter.
    OthersDiskRoom(Option<u64>),
    /// The disks of voters that are nearly full.
    LowDisks(Vec<SpaceNeed>),
    /// The holds, and the size of the history if space is short. This precedes each sample of the space.
    History(Vec<Hold>, HistorySize),
    /// Asks how much may be written before writes are refused for lack of space.
    FreeSpace(Box<dyn FnOnce(Option<u64>) + Send>),
    /// Asks by how many milliseconds this node's wall clock is ahead of the clocks of a majority.
    ClockLead(Box<dyn FnOnce(u64) + Send>),
    /// What the node has observed about its disk and its links, sampled about twice a second.
    Symptoms(Box<Symptoms>),
    /// A file of the log is damaged, so the node should stop depending on it.
    LogDamaged,
    /// The volume is smaller than it seemed, so at most this many bytes of log may be retained.
    RetainLog(u64),
    /// A continuous backup has stored the log up to this index, and needs the later entries.
    KeepLog {
        /// The ID of the backup.
        backup: u64,
        /// The last entry that it has.
        index: LogIndex,
        /// Receives the term of that entry, unless the log has neither the entry nor its successor.
        waiter: Box<dyn FnOnce(Option<Term>) + Send>,
    },
    /// Asks to remove all present entries from the files of the log.
    PurgeLog(PurgeWaiter),
    /// The log thread has done a step of a purge.
    PurgeStepDone {
        /// Bytes of log on disk.
        log_bytes: u64,
    },
    /// Asks to change the audit settings.
    ChangeAudit {
        /// The change.
        edit: Box<AuditEdit>,
        /// Called exactly once.
        waiter: ChangeWaiter,
    },
    /// Asks to propose an encoded [`AuditRecord`](storage::state::AuditRecord) as an entry of its own.
    ProposeRecord {
        /// The record.
        payload: Bytes,
        /// Called exactly once.
        waiter: RecordWaiter,
    },
    /// The node is about to stop, so it accepts no further commands from followers.
    Draining,
    /// Asks for the node's status.
    Status(Box<dyn FnOnce(DriverStatus) + Send>),
}

impl Input {
    /// Tells a waiting client that the node is stopping and that its request was not started.
    pub fn refuse(self) {
        // Nobody waits for the other inputs, or the waiting side notices that its channel is closed.
        if let Input::Write(request) | Input::ForwardableWrite(request) = self {
            (request.waiter)(Err(WriteRefusal::Stopping));
        } else if let Input::Read(waiter) | Input::LeaseRead(waiter) = self {
            waiter(Err(ReadRefusal::Stopping));
        }
    }
}

/// A command to replicate, and the callback for its result.
pub struct WriteRequest {
    /// The encoded command. It is within the limits on keys and values.
    pub command: EncodedCommand,
    /// The connection of the client, if it is known.
    pub source: Option<Arc<Source>>,
    /// Called exactly once.
    pub waiter: WriteWaiter,
}
