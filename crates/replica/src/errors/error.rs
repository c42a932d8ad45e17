//! Startup errors. One enum covers the errors of both the server and recovery, so that programs
//! that embed a node match on one type.

use crate::disk::marker::FIRST_START;
use crate::errors::exit::{CORRUPTION, ExitStatus, OTHER, TLS, UNSAFE, USAGE, log_is_damaged, store_is_damaged};
use crate::errors::failure::Diverged;
use pki::CredentialsError;
use raft::{LogIndex, LogPosition, MembershipError};
use std::io;
use std::net::SocketAddr;
use std::path::PathBuf;
use storage::identity::DirectoryError;
use storage::state::{StateError, StoreError};
use storage::wal::{LogError, OpenError};

/// Why a configuration was refused.
#[derive(Debug, thiserror::Error)]
pub enum ConfigError {
    /// The file could not be read.
    #[error("cannot read the configuration {}: {source}; `raftkv init` writes one for each node", path.display())]
    Read {
        /// The file.
        path: PathBuf,
        /// The cause.
        source: std::io::Error,
    },
    /// It is not TOML, or a key is unknown, missing or of the wrong type.
    #[error("{}: {message}{}", path.display(), suggestion.as_ref().map(|known| format!("did you mean `{known}`?")).unwrap_or_default())]
    Parse {
        /// The file.
        path: PathBuf,
        /// The parser's message, with the line.
        message: String,
        /// A known key that resembles the unknown one.
        suggestion: Option<String>,
    },
    /// A value is out of bounds or contradicts another.
    #[error("{}: {key}: {problem}", path.display())]
    Value {
        /// The file.
        path: PathBuf,
        /// The key.
        key: &'static str,
        /// The problem, and the allowed values.
        problem: String,
    },
}

/// Why a node did not start. Nothing on its disk was changed unless the message says so.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum StartError {
    /// The configuration is invalid.
    #[error(transparent)]
    Config(#[from] ConfigError),
    /// A certificate or key cannot be used.
    #[error(transparent)]
    Credentials(#[from] CredentialsError),
    /// The certificate belongs to another node.
    #[error("the certificate {} is for {found}, but the configuration says {expected}; use the certificate that `raftkv init` wrote for this node", path.display())]
    OtherIdentity {
        /// The certificate.
        path: PathBuf,
        /// The identity in the certificate.
        found: String,
        /// The identity in the configuration.
        expected: String,
    },
    /// The data directory belongs to another node, or is in use.
    #[error(transparent)]
    DataDirectory(#[from] DirectoryError),
    /// The node has stopped earlier because its state differs, and has not been repaired since.
    #[error("cannot use the data directory {}: {cause}", path.display())]
    Diverged {
        /// The data directory.
        path: PathBuf,
        /// The result of the comparison.
        cause: Diverged,
    },
    /// The data directory cannot be read or written.
    #[error("cannot use the data directory {}: {source}", path.display())]
    Directory {
        /// The directory.
        path: PathBuf,
        /// The cause.
        source: io::Error,
    },
    /// The log cannot be opened.
    #[error("{0}{advice}", advice = .0.advice().map(|advice| format!(". {advice}")).unwrap_or_default())]
    Log(#[from] OpenError),
    /// The log cannot be written.
    #[error("the log cannot be written: {0}")]
    LogWrite(#[from] LogError),
    /// The state machine cannot be opened.
    #[error(transparent)]
    Store(#[from] StoreError),
    /// The data directory has been in use, and its log is missing or empty.
    #[error("the log {} is missing or empty, but this data directory has been in use: the node has lost acknowledged entries and must not vote; nothing was changed; check that the log's disk is mounted, and see \"A node has damaged or missing data\" in docs/operations/troubleshooting.md", path.display())]
    LogMissing {
        /// The log directory.
        path: PathBuf,
    },
    /// The log starts after what was applied.
    #[error(
        "the log starts after entry {log_start}, but the state machine has applied only up to entry {applied}: part of the state is missing; nothing was changed; see \"A node has damaged or missing data\" in docs/operations/troubleshooting.md"
    )]
    Gap {
        /// The last applied entry.
        applied: LogPosition,
        /// The entry before the log's first.
        log_start: LogPosition,
    },
    /// The log ends before the last applied entry.
    #[error(
        "the log ends at entry {log_last} and does not contain the last applied entry {applied}: this node has lost entries it acknowledged and must not vote; nothing was changed; see \"A node has damaged or missing data\" in docs/operations/troubleshooting.md"
    )]
    LogBehindState {
        /// The last applied entry.
        applied: LogPosition,
        /// The log's last index.
        log_last: LogIndex,
    },
    /// The data directory is empty, this node has no peers, and it is not marked as new.
    #[error(
        "{} is empty, and this node is the only voter in its configuration; if the node has never run, create the empty file {} and start it again; otherwise its data is missing: see \"A node has damaged or missing data\" in docs/operations/troubleshooting.md",
        path.display(), path.join(FIRST_START).display()
    )]
    NeverStarted {
        /// The data directory.
        path: PathBuf,
    },
    /// Data was lost, and this node is the only voter that it knows of.
    #[error(
        "{cause}; according to its own records, this node is the only voter, so no other node can repair it; if the cluster has other voters, add `joining = true` under [cluster] in the configuration, or delete {} if that line is already there; see \"If the node believes that it is the only voter\" in docs/operations/troubleshooting.md", note.display()
    )]
    NoPeers {
        /// The loss.
        cause: Box<StartError>,
        /// The file that says that there are no other voters.
        note: PathBuf,
    },
    /// There are too many directories with damaged files from earlier losses.
    #[error(
        "this node has lost its log or its state again, and {} holds too many directories from earlier repairs (damaged-1, damaged-2, …); check the disk, move these directories elsewhere, and start the node again",
        path.display()
    )]
    DamagedTooOften {
        /// The data directory.
        path: PathBuf,
    },
    /// The node was removed from the cluster.
    #[error(
        "node {node} was removed from the cluster, according to its data in {}, and cannot rejoin; delete its directory, and use `raftkv-cli member add` to add a member with a new ID", path.display()
    )]
    Removed {
        /// The node.
        node: u64,
        /// The data directory.
        path: PathBuf,
    },
    /// A membership in the log has a form that this program does not know.
    #[error(
        "log entry {index} changes the membership, and cannot be read: {cause}; upgrade this node to a version of raftkv that supports the entry"
    )]
    MembershipUnknown {
        /// The entry's index.
        index: LogIndex,
        /// The decoding error.
        cause: MembershipError,
    },
    /// A port cannot be listened on.
    #[error("cannot listen on {address} ({what}): {cause}; {}", advice_on_port(cause))]
    Listen {
        /// The address.
        address: SocketAddr,
        /// The setting, for the message.
        what: &'static str,
        /// The system's error.
        cause: io::Error,
    },
    /// A thread cannot be started.
    #[error("cannot start a thread: {0}")]
    Thread(io::Error),
}

impl StartError {
    /// Returns the exit code of a process that fails with this error.
    #[must_use]
    pub fn exit_status(&self) -> ExitStatus {
        match self {
            StartError::Config(_) => USAGE,
            StartError::Credentials(_) | StartError::OtherIdentity { .. } => TLS,
            StartError::DataDirectory(error) => match error {
                DirectoryError::InUse { .. }
                | DirectoryError::OtherCluster { .. }
                | DirectoryError::OtherNode { .. }
                | DirectoryError::UnknownFormat { .. } => UNSAFE,
                DirectoryError::IdentityMissing { .. } | DirectoryError::Damaged { .. } => CORRUPTION,
                DirectoryError::Io { .. }
                | DirectoryError::AlreadyCreated { .. }
                | DirectoryError::NotCreated { .. }
                | DirectoryError::ClusterName { .. } => OTHER,
            },
            StartError::Log(error) if log_is_damaged(error) => CORRUPTION,
            StartError::Store(error) if store_is_damaged(error) => CORRUPTION,
            StartError::Log(OpenError::UnknownVersion { .. } | OpenError::WrongGroup { .. }) => UNSAFE,
            StartError::Store(StoreError::State { source: StateError::UnknownFormat { .. }, .. }) => UNSAFE,
            StartError::Diverged { .. }
            | StartError::LogMissing { .. }
            | StartError::Gap { .. }
            | StartError::LogBehindState { .. }
            | StartError::NeverStarted { .. }
            | StartError::DamagedTooOften { .. } => CORRUPTION,
            StartError::NoPeers { cause, .. } => cause.exit_status(),
            StartError::MembershipUnknown { .. } | StartError::Removed { .. } => UNSAFE,
            StartError::Directory { .. }
            | StartError::Log(_)
            | StartError::LogWrite(_)
            | StartError::Store(_)
            | StartError::Listen { .. }
            | StartError::Thread(_) => OTHER,
        }
    }
}

fn advice_on_port(cause: &io::Error) -> &'static str {
    if cause.kind() == io::ErrorKind::AddrNotAvailable {
        "use an address of this machine, which `ip address` shows"
    } else if cause.kind() == io::ErrorKind::PermissionDenied {
        "choose a port above 1023, or give the node the capability CAP_NET_BIND_SERVICE"
    } else {
        "is another process using the port?"
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_advice_on_a_port_does_not_depend_on_the_words_of_the_system() {
        for (kind, advice) in [
            (io::ErrorKind::AddrNotAvailable, "`ip address`"),
            (io::ErrorKind::PermissionDenied, "above 1023"),
            (io::ErrorKind::AddrInUse, "another process"),
        ] {
            let cause = io::Error::new(kind, "in other words");
            let error = StartError::Listen { address: ([127, 0, 0, 1], 1).into(), what: "node.listen_api", cause };
            assert!(error.to_string().contains(advice), "{error}");
        }
    }
}
