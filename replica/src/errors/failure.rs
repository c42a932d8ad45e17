//! Fatal errors, which stop a running node.
//!
//! After one of these errors nothing more is acknowledged: the thread that failed has stopped, and
//! the node cannot acknowledge anything without that thread's events. The server is notified and
//! exits.

use crate::errors::exit::{CORRUPTION, ExitStatus, OTHER, SUCCESS, UNSAFE, log_failure_is_damage, state_is_damaged};
use raft::NodeId;
use std::io;
use std::path::{Path, PathBuf};
use storage::state::{StateError, StoreError};
use storage::wal::LogError;

/// Why a node stopped.
#[derive(Debug, thiserror::Error)]
pub enum FatalError {
    /// The log could not be written or read. Everything acknowledged before is on disk.
    #[error("{}", log_message(.0))]
    Log(#[source] LogError),
    /// The state machine could not apply a committed entry.
    #[error("the state machine failed, so the node stops: {0}")]
    State(#[source] StateError),
    /// A received snapshot could not be installed.
    #[error("a snapshot could not be installed, so the node stops: {0}; check the disk, then start the node again")]
    Install(#[source] InstallError),
    /// A marker file could not be written or removed, or it says that the node has [`Diverged`].
    #[error("{}", marker_message(path, source))]
    Marker {
        /// The file.
        path: PathBuf,
        /// The cause.
        source: std::io::Error,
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

impl FatalError {
    /// Returns the error of a node that `peer` knows with another data directory. `path` is the
    /// file that records this.
    #[must_use]
    pub fn reinstalled(peer: NodeId, path: PathBuf) -> FatalError {
        FatalError::Marker { path, source: io::Error::other(Reinstalled { peer }) }
    }

    /// Returns whether the node was reinstalled, and only has to restart to be repaired.
    #[must_use]
    pub fn is_reinstalled(&self) -> bool {
        matches!(self, FatalError::Marker { source, .. } if is_reinstalled(source))
    }

    /// Returns the error of a node whose `file` was deleted, replaced or moved while it ran.
    #[doc(hidden)]
    #[must_use]
    pub fn displaced(file: PathBuf) -> FatalError {
        let source = io::Error::new(io::ErrorKind::NotFound, Displaced);
        FatalError::Log(LogError::Io { operation: "find", file, source })
    }

    /// Returns whether the node's files are no longer in its data directory.
    #[doc(hidden)]
    #[must_use]
    pub fn is_displaced(&self) -> bool {
        matches!(self, FatalError::Log(error) if displaced_file(error).is_some())
    }

    /// Returns the exit code of a process that fails with this error.
    #[must_use]
    pub fn exit_status(&self) -> ExitStatus {
        match self {
            FatalError::Log(error) if log_failure_is_damage(error) || self.is_displaced() => CORRUPTION,
            FatalError::State(error) if state_is_damaged(error) => CORRUPTION,
            FatalError::State(StateError::UnknownFormat { .. } | StateError::UnknownFeature { .. }) => UNSAFE,
            FatalError::Marker { source, .. } if Diverged::is_cause_of(source) => CORRUPTION,
            FatalError::Removed { .. } => SUCCESS,
            FatalError::Log(_)
            | FatalError::State(_)
            | FatalError::Install(_)
            | FatalError::Marker { .. }
            | FatalError::Panicked { .. } => OTHER,
        }
    }
}

/// The cause of the error for a file that the node has open, but no longer finds by its name.
#[derive(Debug, thiserror::Error)]
#[error("the data directory has changed")]
struct Displaced;

fn displaced_file(error: &LogError) -> Option<&Path> {
    let LogError::Io { file, source, .. } = error else { return None };
    source.get_ref()?.is::<Displaced>().then_some(file)
}

fn log_message(error: &LogError) -> String {
    let Some(file) = displaced_file(error) else {
        return format!("the log failed, so the node stops: {error}; check the disk, then start the node again");
    };
    format!(
        "{} was deleted, replaced, moved or hidden by a mount while the node was running, so the node stops; if no other voter can repair it, put its files back or restore a backup",
        file.display()
    )
}

/// The error of a reinstalled node. It is wrapped in an [`io::Error`], like [`Diverged`].
#[derive(Debug, thiserror::Error)]
#[error(
    "node {peer} has recorded a different data directory for this node, which means that this node was reinstalled; restart this node to begin the repair"
)]
struct Reinstalled {
    peer: NodeId,
}

fn is_reinstalled(source: &io::Error) -> bool {
    source.get_ref().is_some_and(|cause| cause.is::<Reinstalled>())
}

fn marker_message(path: &Path, source: &io::Error) -> String {
    if Diverged::is_cause_of(source) || is_reinstalled(source) {
        return format!("the node stops: {source}");
    }
    format!("cannot change {}, so the node stops: {source}; check the disk, then start the node again", path.display())
}

/// A majority of the voters agrees on a different state. This error is wrapped in an [`io::Error`],
/// because a separate variant would break the matches of programs that embed a node.
#[derive(Debug, thiserror::Error)]
#[error(
    "{finding}; see \"Nodes hold different states\" in docs/operations/troubleshooting.md before you run `raftkv repair`, which keeps this node's files and fetches the state from the other nodes"
)]
pub struct Diverged {
    /// The result of the comparison.
    pub finding: String,
}

impl Diverged {
    /// Whether `error` wraps this error.
    #[must_use]
    pub fn is_cause_of(error: &io::Error) -> bool {
        error.get_ref().is_some_and(|cause| cause.is::<Diverged>())
    }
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
