//! Tracks the newest membership that is known to be committed, and the membership in effect.
//!
//! A membership takes effect on every node when it is appended (Raft §6, thesis §4.1), and is
//! undone when its entry is truncated. At most one membership is uncommitted at a time, because a
//! leader appends the next membership only after the previous membership is committed. It is
//! therefore enough to track two memberships. If a follower appends a membership without having
//! heard that the previous membership is committed, the new entry itself proves that the previous
//! membership is committed.
//!
//! Invariants: the committed membership is never undone; the membership in effect is at or after
//! the committed membership in the log.
//!
//! Caveat: an installed snapshot has its own committed membership. If the log is discarded, the
//! memberships in the log are discarded too. If the entries after the snapshot are kept, their
//! memberships stay, committed or not. The snapshot may be older than a membership that is known to
//! be committed.

use crate::{LogIndex, Membership};
use alloc::vec::Vec;

/// The committed membership and the one in effect.
#[derive(Debug, Clone)]
pub(crate) struct Configurations {
    committed: Membership,
    /// The log index of the committed membership, or a later index at which it was known.
    committed_index: LogIndex,
    /// The membership that is in effect but not known to be committed, with its log index.
    pending: Option<(LogIndex, Membership)>,
    /// Increases with each change of the membership in effect.
    version: u64,
}

impl Configurations {
    /// Restores the memberships from disk: the one at `applied`, and those in the log after it.
    pub(crate) fn restored(
        membership: Membership,
        applied: LogIndex,
        in_log: Vec<(LogIndex, Membership)>,
    ) -> Configurations {
        let mut configurations =
            Configurations { committed: membership, committed_index: applied, pending: None, version: 0 };
        for (index, membership) in in_log {
            configurations.appended(index, membership);
        }
        configurations
    }

    /// Returns the membership in effect.
    pub(crate) fn effective(&self) -> &Membership {
        self.pending.as_ref().map_or(&self.committed, |(_, membership)| membership)
    }

    /// Returns the log index of the membership in effect, or a later index at which it was known.
    pub(crate) fn effective_index(&self) -> LogIndex {
        self.pending.as_ref().map_or(self.committed_index, |(index, _)| *index)
    }

    /// Returns the newest membership that is certainly committed.
    pub(crate) fn committed(&self) -> &Membership {
        &self.committed
    }

    /// Returns the log index of the committed membership, or a later index at which it was known.
    pub(crate) fn committed_index(&self) -> LogIndex {
        self.committed_index
    }

    /// Returns whether the membership in effect could still be undone.
    pub(crate) fn is_pending(&self) -> bool {
        self.pending.is_some()
    }

    /// Returns a number that changes whenever the membership in effect does.
    pub(crate) fn version(&self) -> u64 {
        self.version
    }

    /// Records a membership that was appended at `index`.
    pub(crate) fn appended(&mut self, index: LogIndex, membership: Membership) {
        assert!(
            index > self.effective_index(),
            "a membership at {index} after one in effect at {}",
            self.effective_index()
        );
        if let Some((index, membership)) = self.pending.take() {
            (self.committed_index, self.committed) = (index, membership);
        }
        self.pending = Some((index, membership));
        self.version += 1;
    }

    /// Records that everything from `from` on was truncated.
    pub(crate) fn truncated(&mut self, from: LogIndex) {
        if self.pending.as_ref().is_some_and(|(index, _)| *index >= from) {
            self.pending = None;
            self.version += 1;
        }
    }

    /// Records that everything up to `index` is committed.
    pub(crate) fn committed_to(&mut self, index: LogIndex) {
        if let Some((at, membership)) = self.pending.take_if(|(at, _)| *at <= index) {
            (self.committed_index, self.committed) = (at, membership);
        }
    }

    /// Records a snapshot that replaced the log up to `index`. `suffix_kept` tells whether the log
    /// after it is kept.
    pub(crate) fn snapshot_installed(&mut self, index: LogIndex, membership: Membership, suffix_kept: bool) {
        assert!(
            suffix_kept || self.committed_index <= index,
            "a snapshot up to {index} drops the log with the membership committed at {}",
            self.committed_index
        );
        if self.committed_index <= index {
            (self.committed_index, self.committed) = (index, membership);
        }
        self.pending = self.pending.take().filter(|(at, _)| suffix_kept && *at > index);
        self.version += 1;
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::NodeId;

    fn voters(count: u64) -> Membership {
        Membership::new((1..=count).map(NodeId))
    }

    #[test]
    fn membership_takes_effect_when_appended_and_is_taken_back_when_truncated() {
        let mut configurations = Configurations::restored(voters(3), LogIndex(4), Vec::new());
        configurations.appended(LogIndex(6), voters(4));
        assert_eq!((configurations.effective(), configurations.committed()), (&voters(4), &voters(3)));
        configurations.truncated(LogIndex(7));
        assert!(configurations.is_pending());
        configurations.truncated(LogIndex(6));
        assert_eq!((configurations.effective(), configurations.is_pending()), (&voters(3), false));
        assert_eq!(configurations.effective_index(), LogIndex(4));
    }

    #[test]
    fn next_membership_says_that_the_one_before_is_committed() {
        let mut configurations = Configurations::restored(voters(1), LogIndex(0), Vec::new());
        configurations.appended(LogIndex(2), voters(2));
        configurations.appended(LogIndex(5), voters(3));
        configurations.truncated(LogIndex(4));
        assert_eq!((configurations.effective(), configurations.effective_index()), (&voters(2), LogIndex(2)));
    }

    #[test]
    fn committed_membership_stays() {
        let mut configurations = Configurations::restored(voters(1), LogIndex(0), Vec::new());
        configurations.appended(LogIndex(2), voters(2));
        configurations.committed_to(LogIndex(1));
        assert!(configurations.is_pending());
        configurations.committed_to(LogIndex(2));
        configurations.truncated(LogIndex(3));
        assert_eq!((configurations.committed(), configurations.committed_index()), (&voters(2), LogIndex(2)));
    }

    /// A membership must not stay in effect when its entry has been discarded with the log.
    #[test]
    fn snapshot_takes_uncommitted_membership_away_with_the_log() {
        let mut dropped = Configurations::restored(voters(1), LogIndex(0), Vec::new());
        dropped.appended(LogIndex(9), voters(2));
        let mut kept = dropped.clone();
        dropped.snapshot_installed(LogIndex(5), voters(3), false);
        assert_eq!(dropped.effective(), &voters(3));
        kept.snapshot_installed(LogIndex(5), voters(3), true);
        assert_eq!((kept.effective(), kept.committed()), (&voters(2), &voters(3)));
        kept.snapshot_installed(LogIndex(9), voters(4), true);
        assert_eq!(kept.effective(), &voters(4));
    }

    #[test]
    fn snapshot_before_a_committed_membership_in_the_log_leaves_it() {
        let mut configurations = Configurations::restored(voters(1), LogIndex(0), Vec::new());
        configurations.appended(LogIndex(5), voters(2));
        configurations.appended(LogIndex(8), voters(3));
        configurations.snapshot_installed(LogIndex(3), voters(1), true);
        assert_eq!((configurations.committed(), configurations.committed_index()), (&voters(2), LogIndex(5)));
        configurations.truncated(LogIndex(8));
        assert_eq!((configurations.effective(), configurations.effective_index()), (&voters(2), LogIndex(5)));
    }

    #[test]
    fn memberships_in_the_log_are_in_effect_after_a_restart() {
        let in_log = Vec::from([(LogIndex(5), voters(2)), (LogIndex(6), voters(3))]);
        let configurations = Configurations::restored(voters(1), LogIndex(4), in_log);
        assert_eq!((configurations.effective(), configurations.committed()), (&voters(3), &voters(2)));
    }
}
