//! Errors from reading a snapshot of etcd.

use std::io;

/// The reason why a snapshot of etcd cannot be read. The caller adds the file name to the message.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum EtcdError {
    /// Reading failed.
    #[error("{0}")]
    Io(#[from] io::Error),
    /// The file ends too early.
    #[error("the snapshot of etcd is truncated; copy it again, or use another snapshot")]
    Truncated,
    /// The file is a whole database, but nothing proves that it is consistent.
    #[error(
        "it is a database of etcd without the checksum of a snapshot, such as member/snap/db; run `etcdutl snapshot \
         restore --skip-hash-check` on it, start that etcd, and create a snapshot with `etcdctl snapshot save`"
    )]
    WithoutChecksum,
    /// The file differs from what etcd writes.
    #[error("the snapshot of etcd is damaged or was altered ({0}); copy it again, or use another snapshot")]
    Damaged(&'static str),
    /// The file has a storage version that may contain data which this version would overlook.
    #[error(
        "the snapshot is from etcd {}, but only etcd 3.4 to 3.7 are supported; use a newer version of raftkv",
        .0.escape_debug()
    )]
    Newer(String),
    /// The users and roles are too large to be held in memory.
    #[error("the users and roles of the snapshot exceed 16 MiB; delete some in etcd, and save another snapshot")]
    TooManyUsers,
}

impl EtcdError {
    /// Whether the file differs from what etcd has written.
    #[must_use]
    pub fn is_damage(&self) -> bool {
        matches!(self, EtcdError::Truncated | EtcdError::Damaged(_))
    }
}
