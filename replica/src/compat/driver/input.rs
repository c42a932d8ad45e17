//! The released inputs of the driver.

use super::{
    ChangeRequest, DriverStatus, ReadWaiter, SpaceSample, StateFacts, TransferWaiter, WriteWaiter, waiter_to_current,
    waiter_to_released,
};
use crate::consensus::driver::{self as current, Input as Current};
use protocol::InboundPermit;
use raft::{Entry, LogIndex, LogMark, LogPosition, Membership, Message, NodeId};
use std::sync::Arc;
use storage::command::EncodedCommand;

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
    /// A peer announces its formats as it connects.
    PeerFormat {
        /// The peer.
        peer: NodeId,
        /// The newest format it supports; zero if it announces none.
        format_max: u32,
    },
    /// A snapshot has replaced the state.
    StateReplaced {
        /// The driver's view of the new state.
        facts: StateFacts,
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
        /// The new leader. `None`: the voter that is furthest along.
        target: Option<NodeId>,
        /// Called exactly once.
        waiter: TransferWaiter,
    },
    /// An operator requests a membership change.
    ChangeMembership(ChangeRequest),
    /// The state's size and revisions, sampled about once a second.
    Space(SpaceSample),
    /// The node has durably recorded that it is repaired, as
    /// [`Host::repaired`](super::Host::repaired) requested.
    Repaired,
    /// Asks for the node's status.
    Status(Box<dyn FnOnce(DriverStatus) + Send>),
}

/// Converts the variants that both types have.
macro_rules! convert_input {
    ($value:expr, $from:ident => $to:ident, $($arms:tt)*) => {
        match $value {
            $from::Message { from, message, permit } => $to::Message { from, message, permit },
            $from::Unreachable { peer } => $to::Unreachable { peer },
            $from::PeerFormat { peer, format_max } => $to::PeerFormat { peer, format_max },
            $from::Read(value) => $to::Read(value),
            $from::LeaseRead(value) => $to::LeaseRead(value),
            $from::Durable { mark, hard_state_sequence, log_bytes } => $to::Durable { mark, hard_state_sequence, log_bytes },
            $from::Flushed { index } => $to::Flushed { index },
            $from::Loaded { peer, entries } => $to::Loaded { peer, entries },
            $from::SnapshotSent { peer, position } => $to::SnapshotSent { peer, position },
            $from::SnapshotFetched { position, membership } => $to::SnapshotFetched { position, membership },
            $from::SnapshotFailed {  } => $to::SnapshotFailed {  },
            $from::SnapshotInstalled { position, log_bytes } => $to::SnapshotInstalled { position, log_bytes },
            $from::Compacted { position, log_bytes } => $to::Compacted { position, log_bytes },
            $from::TransferLeadership { target, waiter } => $to::TransferLeadership { target, waiter },
            $from::ChangeMembership(value) => $to::ChangeMembership(value),
            $from::Space(value) => $to::Space(value),
            $from::Repaired {  } => $to::Repaired {  },
            $from::Status(value) => $to::Status(value),
            $($arms)*
        }
    };
}

impl Input {
    /// Tells a waiting client that the node is stopping and that its request was not started.
    pub fn refuse(self) {
        self.into_current().refuse();
    }

    pub(super) fn into_current(self) -> Current {
        convert_input!(self, Input => Current,
            // A released host does not report the settings in the state, so its configuration applies.
            Input::Applied { index, flushed, facts } => {
                Current::Applied { index, flushed, facts, settings: Arc::default() }
            }
            Input::StateReplaced { facts } => Current::StateReplaced { facts, settings: Arc::default() },
            Input::Write(WriteRequest { command, waiter }) => {
                Current::Write(current::WriteRequest { command, source: None, waiter: waiter_to_current(waiter) })
            }
        )
    }

    /// Converts an input that comes from the service or from a worker.
    pub(in crate::compat) fn of(input: Current) -> Input {
        convert_input!(input, Current => Input,
            Current::Applied { index, flushed, facts, .. } => Input::Applied { index, flushed, facts },
            Current::StateReplaced { facts, .. } => Input::StateReplaced { facts },
            Current::Write(current::WriteRequest { command, waiter, .. }) => {
                Input::Write(WriteRequest { command, waiter: waiter_to_released(waiter) })
            }
            _ => unreachable!("only a server creates the other inputs"),
        )
    }
}

/// A command to replicate, and the callback for its result.
pub struct WriteRequest {
    /// The encoded command. It is within the limits on keys and values.
    pub command: EncodedCommand,
    /// Called exactly once.
    pub waiter: WriteWaiter,
}
