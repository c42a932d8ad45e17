//! Fatal errors, which stop a running node.
//!
//! After one of these errors nothing more is acknowledged: the thread that failed has stopped, and
//! the node cannot acknowledge anything without that thread's events. The server is notified and
//! exits.

use super::exit::{CORRUPTION, ExitStatus, OTHER, SUCCESS, UNSAFE, log_failure_is_damage, state_is_damaged};
use raft::NodeId;
use std::io;
use std::path::PathBuf;
use storage::state::{StateError, StoreError};
use storage::wal::LogError;

/// Why a node stopped.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum NodeFailure {
    /// The log could not be written or read. Everything acknowledged before is on disk.
    #[error("the log failed, so the node stops: {0}; check the disk, then start the node again")]
    Log(#[source] LogError),
    /// The state machine could not apply a committed entry.
    #[error("the state machine failed, so the node stops: {0}")]
    State(#[source] StateError),
    /// A received snapshot could not be installed.
    #[error("a snapshot could not be installed, so the node stops: {0}; check the disk, then start the node again")]
    Install(#[source] InstallError),
    /// A marker file could not be written or removed.
    #[error("cannot change {}, so the node stops: {source}; check the disk, then start the node again", path.display())]
    Marker {
        /// The file.
        path: PathBuf,
        /// The cause.
        source: io::Error,
    },
    /// A majority of the voters agrees on a different state.
    #[error("the node stops: {cause}")]
    Diverged {
        /// The file that keeps the node from starting again.
        path: PathBuf,
        /// The result of the comparison.
        cause: Diverged,
    },
    /// A peer knows this node with another data directory. A restart begins the repair.
    #[error("the node stops: {}", describe_reinstallation(*peer))]
    Reinstalled {
        /// The peer.
        peer: NodeId,
        /// The file that records this for the next start.
        path: PathBuf,
    },
    /// The node has a file open, but no longer finds it by its name.
    #[error(
        "{} was deleted, replaced, moved or hidden by a mount while the node was running, so the node stops; if no other voter can repair it, put its files back or restore a backup",
        file.display()
    )]
    Displaced {
        /// The file.
        file: PathBuf,
    },
    /// A committed membership no longer includes this node. This is not a failure: the node shuts
    /// down gracefully.
    #[error(
        "node {node} was removed from the cluster, so it stops; its ID will not be reused, and its directory can be deleted"
    )]
    Removed {
        /// This node.
        node: NodeId,
    },
    /// A thread panicked, because an invariant did not hold.
    #[error("the {thread} thread panicked, so the node stops; this is a bug, please report it with the lines above")]
    Panicked {
        /// Which thread.
        thread: &'static str,
    },
}

impl NodeFailure {
    /// Returns the exit code of a process that fails with this error.
    #[must_use]
    pub fn exit_status(&self) -> ExitStatus {
        match self {
            NodeFailure::Log(error) => exit_status_of_log(error),
            NodeFailure::State(error) => exit_status_of_state(error),
            NodeFailure::Diverged { .. } | NodeFailure::Displaced { .. } => CORRUPTION,
            NodeFailure::Removed { .. } => SUCCESS,
            NodeFailure::Install(_)
            | NodeFailure::Marker { .. }
            | NodeFailure::Reinstalled { .. }
            | NodeFailure::Panicked { .. } => OTHER,
        }
    }
}

pub(crate) fn exit_status_of_log(error: &LogError) -> ExitStatus {
    if log_failure_is_damage(error) { CORRUPTION } else { OTHER }
}

pub(crate) fn exit_status_of_state(error: &StateError) -> ExitStatus {
    if state_is_damaged(error) {
        CORRUPTION
    } else if matches!(error, StateError::UnknownFormat { .. } | StateError::UnknownFeature { .. }) {
        UNSAFE
    } else {
        OTHER
    }
}

pub(crate) fn describe_reinstallation(peer: NodeId) -> String {
    format!(
        "node {peer} has recorded a different data directory for this node, which means that this node was reinstalled; restart this node to begin the repair"
    )
}

/// A majority of the voters agrees on a different state.
#[derive(Debug, thiserror::Error)]
#[error(
    "{finding}; see \"Nodes hold different states\" in docs/operations/troubleshooting.md before you run `raftkv repair`, which keeps this node's files and fetches the state from the other nodes"
)]
pub struct Diverged {
    /// The result of the comparison.
    pub finding: String,
}

/// Why a snapshot was not installed.
#[derive(Debug, thiserror::Error)]
pub enum InstallError {
    /// The intent file could not be written.
    #[error("cannot write {}: {source}", path.display())]
    Intent {
        /// The file.
        path: PathBuf,
        /// The cause.
        source: std::io::Error,
    },
    /// The snapshot's format is not supported by this node.
    #[error(transparent)]
    Format(StateError),
    /// The state could not be switched.
    #[error(transparent)]
    Store(#[from] StoreError),
}
