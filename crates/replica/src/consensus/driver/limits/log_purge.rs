//! Removes all present entries from the files of this node's log (`docs/decisions/0037-purge.md`).
//!
//! The log first continues in a new file. Once RocksDB has flushed the entries in the earlier files, an
//! ordinary compaction of the log removes those files. A purge is not replicated, and ends with its process.

use crate::consensus::driver::{Driver, Host};
use raft::{Instant, LogIndex};
use std::time::Duration;
use storage::wal::PurgeStep;

/// How long the entries are kept for a follower or a backup that still needs them.
const READERS_WAIT_MAX: Duration = Duration::from_secs(10);

/// Called when the purge is complete. It is dropped if the node stops.
pub type PurgeWaiter = Box<dyn FnOnce() + Send>;

/// A purge in progress.
#[derive(Default)]
pub(crate) struct LogPurge {
    stage: Option<Stage>,
    /// Whether the log worker is busy with a step.
    is_working: bool,
    /// Whether the purge removes a damaged file, from which no reader could get its entries.
    is_damaged: bool,
    waiters: Vec<PurgeWaiter>,
    /// The requests that have arrived too late for this purge.
    next_waiters: Vec<PurgeWaiter>,
}

#[derive(Clone, Copy)]
enum Stage {
    Preparing,
    /// The earlier files have no entry after this index.
    Rolled {
        last: LogIndex,
        at: Instant,
    },
}

impl<H: Host> Driver<H> {
    pub(in crate::consensus::driver) fn on_purge_request(&mut self, waiter: PurgeWaiter) {
        self.log_purge.next_waiters.push(waiter);
    }

    /// The state has the effects of the applied entries, so their files can be dropped without a repair.
    pub(in crate::consensus::driver) fn on_damaged_log(&mut self) {
        if !std::mem::replace(&mut self.log_purge.is_damaged, true) {
            tracing::warn!(
                "a file of the log is damaged or missing, so the node continues its log in new files; check the disk"
            );
            self.on_purge_request(Box::new(|| tracing::info!("the damaged file is no longer part of the log")));
        }
    }

    pub(in crate::consensus::driver) fn on_purge_step(&mut self, log_bytes: u64) {
        self.log_purge.is_working = false;
        self.log_space.on_resized(log_bytes);
    }

    /// Starts the next step, if the previous one is complete.
    pub(in crate::consensus::driver) fn advance_purge(&mut self, now: Instant) {
        let (status, purge) = (self.node.status(), &mut self.log_purge);
        if purge.is_working || self.log_space.is_compacting() || status.installing_snapshot {
            return;
        }
        let (stage, step) = match purge.stage {
            None if purge.next_waiters.is_empty() => return,
            None => {
                purge.waiters = std::mem::take(&mut purge.next_waiters);
                (Stage::Preparing, PurgeStep::Prepare)
            }
            Some(Stage::Preparing) => (Stage::Rolled { last: status.log_last, at: now }, PurgeStep::Roll),
            // A new leader may have shortened the log.
            Some(Stage::Rolled { last, at }) => {
                let last = last.min(status.log_last);
                return self.drop_purged(last, now.since(at) >= READERS_WAIT_MAX, now);
            }
        };
        purge.stage = Some(stage);
        purge.is_working = true;
        self.host.purge_log(step);
    }

    fn drop_purged(&mut self, last: LogIndex, has_waited: bool, now: Instant) {
        if self.node.status().log_first > last {
            self.log_purge.stage = None;
            self.log_purge.is_damaged = false;
            return self.log_purge.waiters.drain(..).for_each(|waiter| waiter());
        }
        let stored = self.applying.stored();
        // The last entries may be committed only after a follower has received a snapshot instead of the damaged entries.
        if self.log_purge.is_damaged && stored >= self.node.status().log_first {
            return self.log_space.compact_through(stored.min(last), &self.node, &mut self.host);
        }
        if stored < last {
            return self.host.request_flush();
        }
        let followers = self.node.peer_progress().filter(|peer| peer.silent_for < self.config.election_timeout);
        let needed = followers.map(|peer| peer.matched).chain(self.log_space.needed_by_backups(now)).min();
        if has_waited || needed.is_none_or(|needed| needed >= last) {
            self.log_space.compact_through(last, &self.node, &mut self.host);
        }
    }
}
