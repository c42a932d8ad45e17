//! Receives a snapshot on a follower that needs entries which the leader has compacted (Raft §7).
//!
//! ```text
//!   offer ──▶ fetching ──▶ fetched ──▶ installing ──▶ installed
//!                └─ failed: the leader offers again
//! ```
//!
//! Only one snapshot is fetched or installed at a time. During the installation the log does not
//! change: the node accepts no appends, and responds to them with its durable position. It also
//! starts no election and applies no entries. If the log has the snapshot's last entry, the entries
//! after that entry are kept. Otherwise the whole log is discarded, because the remaining entries
//! could conflict with the snapshot.

use crate::{InstallSnapshot, LogPosition, Membership};

/// The snapshot that is being fetched or installed, if any.
#[derive(Debug, Clone, Default)]
pub(crate) struct SnapshotReceiver {
    fetching: bool,
    installing: Option<(InstallSnapshot, Membership)>,
}

impl SnapshotReceiver {
    /// Returns whether a snapshot is replacing the log, which must not change meanwhile.
    pub(crate) fn is_installing(&self) -> bool {
        self.installing.is_some()
    }

    /// Starts to fetch a snapshot, unless one is being fetched or installed. Returns whether a
    /// fetch was started.
    pub(crate) fn start_fetching(&mut self) -> bool {
        let start = !self.fetching && self.installing.is_none();
        self.fetching |= start;
        start
    }

    /// Records that the fetch has ended, successfully or not.
    pub(crate) fn fetch_ended(&mut self) {
        assert!(self.fetching, "a snapshot arrived that was not asked for");
        self.fetching = false;
    }

    /// Starts to install the fetched snapshot.
    pub(crate) fn install(&mut self, install: InstallSnapshot, membership: Membership) {
        assert!(self.installing.is_none(), "{install:?} while {:?} is being installed", self.installing);
        self.installing = Some((install, membership));
    }

    /// Ends the installation.
    pub(crate) fn installed(&mut self, position: LogPosition) -> (InstallSnapshot, Membership) {
        let (install, membership) = self.installing.take().expect("only a requested snapshot is installed");
        assert_eq!(install.position, position, "the installed snapshot is not the requested snapshot");
        (install, membership)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{LogIndex, Term};

    /// A fetch cannot start during another fetch or during an installation.
    #[test]
    fn one_snapshot_at_a_time() {
        let mut receiver = SnapshotReceiver::default();
        assert!(receiver.start_fetching());
        assert!(!receiver.start_fetching());
        receiver.fetch_ended();
        let position = LogPosition { term: Term(1), index: LogIndex(5) };
        receiver.install(InstallSnapshot { position, keep_suffix: false }, Membership::default());
        assert!(!receiver.start_fetching());
        assert!(receiver.is_installing());
        receiver.installed(position);
        assert!(receiver.start_fetching());
    }
}
