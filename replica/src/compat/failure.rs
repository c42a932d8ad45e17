//! Fatal errors, which stop a running node.

use super::data_loss::Loss;
use super::error::StartError;
use super::exit::{CORRUPTION, ExitStatus, OTHER, SUCCESS};
use crate::errors::failure::{
    NodeFailure, StartFailure, describe_reinstallation, exit_status_of_log, exit_status_of_state,
};
use raft::NodeId;
use std::io;
use std::path::{Path, PathBuf};
use storage::state::StateError;
use storage::wal::LogError;

pub use crate::errors::failure::{Diverged, InstallError};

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

    /// Returns the file that was deleted, replaced or moved while the node was running, if that is the
    /// error.
    #[doc(hidden)]
    #[must_use]
    pub fn displaced_file(&self) -> Option<&Path> {
        if let FatalError::Log(error) = self { displaced_file(error) } else { None }
    }

    /// Returns the exit code of a process that fails with this error.
    #[must_use]
    pub fn exit_status(&self) -> ExitStatus {
        match self {
            FatalError::Log(error) if displaced_file(error).is_some() => CORRUPTION,
            FatalError::Log(error) => exit_status_of_log(error),
            FatalError::State(error) => exit_status_of_state(error),
            FatalError::Marker { source, .. } if Diverged::is_cause_of(source) => CORRUPTION,
            FatalError::Removed { .. } => SUCCESS,
            FatalError::Install(_) | FatalError::Marker { .. } | FatalError::Panicked { .. } => OTHER,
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
    NodeFailure::Displaced { file: file.to_owned() }.to_string()
}

/// The error of a reinstalled node. It is wrapped in an [`io::Error`], like [`Diverged`].
#[derive(Debug, thiserror::Error)]
#[error("{}", describe_reinstallation(*peer))]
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

impl From<NodeFailure> for FatalError {
    fn from(failure: NodeFailure) -> FatalError {
        match failure {
            NodeFailure::Log(error) => FatalError::Log(error),
            NodeFailure::State(error) => FatalError::State(error),
            NodeFailure::Install(error) => FatalError::Install(error),
            NodeFailure::Marker { path, source } => FatalError::Marker { path, source },
            NodeFailure::Diverged { path, cause } => FatalError::Marker { path, source: io::Error::other(cause) },
            NodeFailure::Reinstalled { peer, path } => FatalError::reinstalled(peer, path),
            NodeFailure::Displaced { file } => {
                let source = io::Error::new(io::ErrorKind::NotFound, Displaced);
                FatalError::Log(LogError::Io { operation: "find", file, source })
            }
            NodeFailure::Removed { node } => FatalError::Removed { node },
            NodeFailure::Panicked { thread } => FatalError::Panicked { thread },
        }
    }
}

impl StartFailure {
    /// Converts the error to the type that version 0.1 returned.
    #[doc(hidden)]
    #[must_use]
    pub fn into_released(self) -> StartError {
        match self {
            StartFailure::Unusable(error) => error,
            StartFailure::Diverged { path, cause } => StartError::Directory { path, source: io::Error::other(cause) },
        }
    }
}

impl Diverged {
    /// Whether `error` wraps this error.
    #[must_use]
    pub fn is_cause_of(error: &io::Error) -> bool {
        error.get_ref().is_some_and(|cause| cause.is::<Diverged>())
    }
}

impl Loss {
    /// Returns the loss that caused a running node to fail, or `None` if the failure was not caused
    /// by the contents of the disk.
    #[must_use]
    pub fn behind_failure(failure: &FatalError) -> Option<Loss> {
        let is_log = matches!(failure, FatalError::Log(_)) && failure.displaced_file().is_none();
        let is_damage = failure.exit_status() == CORRUPTION && !matches!(failure, FatalError::Marker { .. });
        is_damage.then_some(if is_log { Loss::Log } else { Loss::LogAndState })
    }
}
