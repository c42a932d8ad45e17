//! The consensus core of raftkv: Raft without I/O.
//!
//! The caller passes [`Event`]s to [`Node::step`] and carries out the resulting [`Actions`]. The
//! caller owns the disk, the network, the clock and the state machine. The same events at the same
//! times with the same seed give the same actions.
//!
//! | topic | files |
//! |---|---|
//! | events, actions and messages | `event.rs`, `actions.rs`, `message.rs` |
//! | terms, and the order of work in a step | `node.rs` |
//! | roles | `follower.rs`, `candidate.rs`, `leader.rs`; voting is in `election.rs` |
//! | the log, and its durable part | `log.rs`, `writes.rs` |
//! | sending to peers | `replication.rs`, `progress.rs`, `promise.rs` |
//! | reads, leases, snapshots | `read.rs`, `lease.rs`, `snapshot.rs` |
//! | members: changes and repairs | `membership.rs`, `configuration.rs`, `change.rs`, `repair.rs` |
//! | invariants | `invariants.rs` |
//!
//! "Raft" is Ongaro and Ousterhout, *In Search of an Understandable Consensus Algorithm* (extended
//! version); "thesis" is Ongaro, *Consensus: Bridging Theory and Practice*.

#![no_std]
#![forbid(unsafe_code)]

extern crate alloc;

mod actions;
mod candidate;
mod change;
mod config;
mod configuration;
mod election;
mod event;
mod follower;
mod invariants;
mod leader;
mod lease;
mod log;
mod log_loss;
mod membership;
mod message;
mod node;
mod progress;
mod promise;
mod random;
mod read;
mod repair;
mod replication;
mod snapshot;
mod state;
mod status;
mod types;
mod writes;

pub use actions::{
    Actions, ChangeError, Changed, DropReason, FetchSnapshot, InstallSnapshot, Load, Persist, ProposeError, ReadReady,
    Send, TransferError,
};
#[doc(hidden)]
pub use config::Timing;
pub use config::{Config, Restored};
pub use event::Event;
pub use log::LogView;
pub use membership::{
    CONTEXT_BYTES_MAX, ChangeInvalid, MEMBERS_MAX, MemberRole, Membership, MembershipChange, MembershipError, Repair,
    RepairId, RepairReport,
};
pub use message::{AppendOutcome, Body, Message, Timestamps};
pub use node::Node;
pub use progress::Replication;
#[doc(hidden)]
pub use promise::Promise;
pub use status::{PeerProgress, Status};
pub use types::{
    Entry, EntryKind, GroupId, HardState, Instant, LogIndex, LogMark, LogPosition, LogRange, NodeId, Term,
};

/// A node's role in its term (Raft §5.1).
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub enum Role {
    /// Follows a leader, or waits for one.
    Follower,
    /// Asks whether it could win an election, without disturbing the other nodes (thesis §9.6).
    PreCandidate,
    /// Asks for votes.
    Candidate,
    /// Is the leader of its term.
    Leader,
}
