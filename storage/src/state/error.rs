//! Errors of the state machine, one enum for each kind of work.

use super::engine::{EngineError, Table};
use super::range::SelectionTooLarge;
use super::tables::layout::LayoutError;
use crate::payload::UnknownFeature;
use raft::{LogIndex, MembershipError};
use thiserror::Error;

/// Opening the state or applying to it failed. After an error from `apply`, no more entries are
/// applied.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
pub enum StateError {
    /// The engine failed.
    #[error(transparent)]
    Engine(#[from] EngineError),
    /// A stored row is corrupt.
    #[error(transparent)]
    Corrupt(#[from] CorruptRow),
    /// This program does not support the format in effect, or the format that a log entry upgrades
    /// to. Nothing was changed.
    #[error(
        "the cluster uses format {found}, but this program supports formats up to {known}; nothing was changed; start this node with a version of raftkv that supports the format, and without node.format_max"
    )]
    UnknownFormat {
        /// The format found.
        found: u32,
        /// The newest format that this program knows.
        known: u32,
    },
    /// The state belongs to another cluster.
    #[error(
        "the state belongs to cluster {found:?}, not to {expected:?}: check the data directory in the configuration"
    )]
    OtherCluster {
        /// The expected cluster.
        expected: String,
        /// The cluster found.
        found: String,
    },
    /// The state has data, but its metadata is missing.
    #[error(
        "table {table:?} has rows, but the state's metadata is missing: the state is damaged; leave this node stopped, do not start it with an empty directory, and see \"A node has damaged or missing data\" in docs/operations/troubleshooting.md"
    )]
    DescriptionMissing {
        /// A table that has rows.
        table: Table,
    },
    /// The state was never initialized.
    #[error("the state is empty: it was never set up")]
    Empty,
    /// A committed entry needs a feature that this program lacks. If it applied the entry without
    /// the feature, this node would differ from the others.
    #[error(
        "log entry {index} cannot be applied: {feature}; upgrade this node to a version of raftkv that supports the entry"
    )]
    UnknownFeature {
        /// The entry.
        index: LogIndex,
        /// The unknown feature.
        feature: UnknownFeature,
    },
    /// A committed entry changes the membership in a form that this program does not know.
    #[error(
        "log entry {index} changes the membership, and cannot be read: {cause}; upgrade this node to a version of raftkv that supports the entry"
    )]
    MembershipChange {
        /// The entry.
        index: LogIndex,
        /// Why the membership cannot be decoded.
        cause: MembershipError,
    },
    /// An earlier run failed, so it is unknown how much of it was written.
    #[error("the state machine has stopped because an earlier entry could not be applied; restart the node")]
    FailedBefore,
}

/// A read failed.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
pub enum ReadError {
    /// The requested revision is older than the compacted revision.
    #[error("revision {requested} has been compacted; the oldest readable revision is {compacted}")]
    Compacted {
        /// The requested revision.
        requested: u64,
        /// The oldest readable revision.
        compacted: u64,
    },
    /// The revision does not exist on this node yet.
    #[error("revision {requested} is in the future; the latest revision on this node is {current}")]
    Future {
        /// The requested revision.
        requested: u64,
        /// The newest revision on this node.
        current: u64,
    },
    /// Sorting the range would take too much memory.
    #[error(transparent)]
    TooLarge(#[from] SelectionTooLarge),
    /// The read exceeded its [`ReadBudget`](super::ReadBudget).
    #[error("the read has exceeded its budget")]
    GivenUp,
    /// The engine failed.
    #[error(transparent)]
    Engine(#[from] EngineError),
    /// A stored row is corrupt.
    #[error(transparent)]
    Corrupt(#[from] CorruptRow),
}

/// A stored row is not in a form that this program writes, so the disk or the file is damaged.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
#[error("the row {} of table {table:?} is damaged: {cause}; leave this node stopped, do not start it with an empty directory, and see \"A node has damaged or missing data\" in docs/operations/troubleshooting.md", key.escape_ascii())]
pub struct CorruptRow {
    /// The table.
    pub table: Table,
    /// The row's key.
    pub key: Vec<u8>,
    /// Why the row is damaged.
    pub cause: LayoutError,
}

impl CorruptRow {
    pub(crate) fn new(table: Table, key: &[u8], cause: LayoutError) -> CorruptRow {
        CorruptRow { table, key: key.to_vec(), cause }
    }
}
