//! Pins a revision, so that a scan can finish even if a compaction passes that revision.
//!
//! The compacted revision belongs to the whole cluster: it limits which revisions a client may ask
//! for. Each node drops dead rows at its own pace, and may do so later than the compaction. So a
//! scan pins its revision until it ends. The engine may drop only rows that are dead both at the
//! compacted revision and at every pinned revision. A scan's revision is compared with the
//! compacted revision only when the scan starts.
//!
//! **Why no pinned row is dropped.** Let H be the revision up to which the engine may discard
//! ([`Engine::discard_before`]). H never goes back. Everything that drops rows uses H, or an older
//! value of H: compaction filters read H for each row, and whole files are dropped only up to H. A
//! row that is dead at H is not needed by any read at H or later. So a pin at revision R keeps all
//! rows that its scan needs, as long as H ≤ R. Two rules, which use the same lock, ensure that H ≤
//! R:
//!
//! 1. H is raised with the lock held, and at most to the oldest revision that is pinned then.
//! 2. A pin is taken with the lock held, and only if R is not below the compacted revision that
//!    readers see. H is never above the compacted revision, because that revision is published
//!    before the lock is taken to raise H.
//!
//! It therefore does not matter whether H is raised first or the pin is taken first: either H stops
//! at the pin, or the pin is rejected. This also holds for a running RocksDB compaction. The rows
//! that it has dropped were dead at an older H, and it reads H again for each further row.
//!
//! **Bounds.** A compaction *overtakes* a pin when it passes the pinned revision. The
//! [`Reclaimer`](crate::state::Reclaimer) looks for overtaken pins in its steps. A pin expires
//! [`PIN_TIME_MAX`] after it is first found to be overtaken, even if its scan is still running. So
//! a scan cannot keep a dead row for longer than that time. When disk space is short, overtaken
//! pins expire immediately ([`StateReader::end_overtaken_pins`]). A scan whose pin has expired
//! fails once H has passed the scan's revision. Like every read of an old revision, the scan checks
//! that its revision is still readable *after* it has read the rows.
//!
//! Pins belong to one database and are kept in memory only. They do not survive a restart, and do
//! not carry over to a state that replaces this state. Scans of the replaced state continue to read
//! the files of that state, which are kept until these scans have finished.

use super::budget::ReadBudget;
use super::reader::{StateReader, progress};
use super::recent::RecentRange;
use super::walk::{self, At, Visit};
use crate::payload::KeyRange;
use crate::state::engine::rocks::RocksEngine;
use crate::state::engine::{Engine, Snapshot, Table};
use crate::state::error::ReadError;
use crate::state::tables::meta;
use parking_lot::{Mutex, MutexGuard};
use std::collections::BTreeMap;
use std::ops::ControlFlow;
use std::time::{Duration, Instant};

/// The maximum time for which a revision stays pinned after a compaction has passed it.
pub const PIN_TIME_MAX: Duration = Duration::from_secs(3600);

/// The pinned revisions of one database.
#[derive(Debug, Default)]
pub(crate) struct Pins(Mutex<PinnedRevisions>);

/// Identifies one pin.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct PinKey {
    // This is the first field, so that the smallest key has the oldest revision.
    revision: u64,
    /// Distinguishes pins of the same revision.
    number: u64,
}

#[derive(Debug, Default)]
struct PinnedRevisions {
    /// All pins, each with the time at which it was first found to be overtaken.
    overtaken_at: BTreeMap<PinKey, Option<Instant>>,
    /// The total number of pins taken so far.
    taken: u64,
}

impl PinnedRevisions {
    fn take(&mut self, revision: u64) -> PinKey {
        self.taken += 1;
        let key = PinKey { revision, number: self.taken };
        self.overtaken_at.insert(key, None);
        key
    }

    fn oldest(&self) -> Option<u64> {
        self.overtaken_at.first_key_value().map(|(key, _)| key.revision)
    }
}

impl Pins {
    fn lock(&self) -> MutexGuard<'_, PinnedRevisions> {
        self.0.lock()
    }
}

impl<E: Engine> StateReader<E> {
    /// Pins the given revision, or the newest revision if none is given.
    ///
    /// # Errors
    /// When the revision is compacted or does not exist yet, or the engine fails.
    ///
    /// # Panics
    /// If rows of the revision may already have been dropped.
    pub(crate) fn pin(&self, revision: Option<u64>) -> Result<Pin<E>, ReadError> {
        let newest = progress(self.engine().load(Table::Meta, meta::PROGRESS)?.as_ref())?.revision;
        self.publish(newest);
        let revision = revision.unwrap_or(newest);
        let key = {
            let mut pins = self.pins().lock();
            self.check_revision(revision, newest)?;
            pins.take(revision)
        };
        let pin = Pin { reader: self.clone(), key };
        let discard_before = self.engine().discard_before();
        assert!(
            discard_before <= revision,
            "revision {revision} is pinned, but rows from before {discard_before} may have been dropped"
        );
        Ok(pin)
    }

    /// Lets the engine drop the rows that are dead at `compacted`, which must be durable, except
    /// those that a pin needs.
    ///
    /// # Panics
    /// If `compacted` has not been published to readers.
    pub(crate) fn discard(&self, compacted: u64) {
        let readable = self.compacted_revision();
        assert!(
            compacted <= readable,
            "revisions before {compacted} are discarded, but readers may ask from {readable} on"
        );
        let pins = self.pins().lock();
        let revision = pins.oldest().map_or(compacted, |oldest| compacted.min(oldest));
        self.engine().discard(revision);
    }

    /// The oldest pinned revision, if it is already compacted. Rows superseded since then keep
    /// their space until the pin ends.
    #[must_use]
    pub fn pinned_revision(&self) -> Option<u64> {
        let oldest = self.pins().lock().oldest();
        oldest.filter(|revision| *revision < self.compacted_revision())
    }

    /// Expires all pins that compactions have overtaken, because disk space is short. Their scans
    /// soon fail with a compaction error.
    pub fn end_overtaken_pins(&self) {
        self.expire_pins("disk space is low", |_| true);
    }

    pub(crate) fn end_pins_for_purge(&self) {
        self.expire_pins("the compacted values are being purged", |_| true);
    }

    /// Expires pins that were overtaken too long ago. `now` is the caller's monotonic clock.
    pub(crate) fn expire_old_pins(&self, now: Instant) {
        self.expire_pins("the scan has taken too long", |overtaken_at| {
            now.saturating_duration_since(*overtaken_at.get_or_insert(now)) >= PIN_TIME_MAX
        });
    }

    fn expire_pins(&self, reason: &str, mut is_over: impl FnMut(&mut Option<Instant>) -> bool) {
        let compacted = self.compacted_revision();
        let mut ended = Vec::new();
        self.pins().lock().overtaken_at.retain(|key, overtaken_at| {
            let ends = key.revision < compacted && is_over(overtaken_at);
            if ends {
                ended.push(key.revision);
            }
            !ends
        });
        for revision in ended {
            tracing::warn!(
                revision,
                compacted,
                reason,
                "a compacted revision is no longer retained for the scan that is reading it"
            );
        }
    }
}

/// A guard that keeps a revision pinned until it is dropped, and reads ranges at that revision.
#[derive(Debug)]
pub(crate) struct Pin<E: Engine = RocksEngine> {
    reader: StateReader<E>,
    key: PinKey,
}

impl<E: Engine> Pin<E> {
    pub(crate) fn revision(&self) -> u64 {
        self.key.revision
    }

    /// Reads a range through a new snapshot. Set `in_bulk` for a part of a large read.
    pub(crate) fn walk(
        &self,
        range: KeyRange<'_>,
        reverse: bool,
        in_bulk: bool,
        visit: &mut Visit<'_>,
    ) -> Result<(), ReadError> {
        let snapshot = self.reader.engine().snapshot();
        let snapshot = if in_bulk { snapshot.in_bulk() } else { snapshot };
        let budget = self.reader.budget();
        let snapshot = if budget.is_some_and(ReadBudget::is_short) { snapshot.with_skip_limit() } else { snapshot };
        let newest = progress(snapshot.load(Table::Meta, meta::PROGRESS)?.as_ref())?.revision;
        self.reader.publish(newest);
        if self.revision() == newest {
            walk::walk(&snapshot, range, reverse, At::Latest, budget, visit)?;
            return Ok(());
        }
        let recent = RecentRange { snapshot: &snapshot, range, revision: self.revision(), budget };
        let walked =
            recent.changed_keys(newest, self.reader.thresholds().recent_changes_max).and_then(
                |changed| match changed {
                    Some(changed) => recent.walk(changed, reverse, visit),
                    None => {
                        walk::walk(&snapshot, range, reverse, At::Revision(self.revision()), budget, visit).map(drop)
                    }
                },
            );
        // This comes first, because a missing row may have been dropped rather than lost.
        self.check_retained()?;
        walked.map_err(walk::given_up_if_over_budget)
    }

    /// Counts the keys of a range.
    pub(crate) fn count(&self, range: KeyRange<'_>) -> Result<u64, ReadError> {
        self.reader.counts().count(range, self.revision(), &|gap, visit| {
            self.walk(gap, false, true, &mut |key, _, _| {
                visit(key);
                ControlFlow::Continue(())
            })
        })
    }

    /// Fails if rows of this revision may have been dropped, which only happens after the pin has
    /// expired.
    fn check_retained(&self) -> Result<(), ReadError> {
        // A migration's copy replaces keys without keeping their history.
        let requested = self.revision();
        if requested >= self.reader.engine().discard_before().max(self.reader.copied_revision()) {
            return Ok(());
        }
        Err(ReadError::Compacted { requested, compacted: self.reader.compacted_revision() })
    }
}

impl<E: Engine> Drop for Pin<E> {
    fn drop(&mut self) {
        // An expired pin has already been removed.
        self.reader.pins().lock().overtaken_at.remove(&self.key);
    }
}
