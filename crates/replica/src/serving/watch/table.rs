//! Tracks each watcher's position and next events. This module has no threads, clocks or I/O, so
//! the simulator runs it too.
//!
//! ```text
//!  revisions   1 ───────────── ring_first ─────────── last ────── newest applied
//!              │ on disk only │ wanted events in the ring │ being gathered │
//! ```
//!
//! A single caller gathers events: it asks [`gather`](WatchTable::gather) which revisions to read,
//! calls [`interest`](WatchTable::interest) for each change in them, and
//! [`publish`](WatchTable::publish)es the *wanted* changes, which are the changes that match at
//! least one watcher. The table keeps these events in a ring buffer, the *ring*.
//!
//! A watcher has a position, `next`, and a flag, `has_more`. The flag says whether there may be
//! events for the watcher between its position and the newest published revision. If the flag is
//! clear, the position counts as being after that revision, so watchers without events advance at
//! no cost.
//!
//! Invariants:
//!
//! - A watcher's position goes back only over unsent events, and a batch of events contains only whole revisions.
//! - The ring has every event from `ring_first` to `last` that was wanted when it was gathered.
//! - From the ring, a watcher takes only events that were gathered after the watcher was added. Its
//!   `gathered_from` is the first revision of those events. The watcher reads all earlier revisions
//!   from disk, because the ring lacks their events if no watcher wanted them at the time.
//! - The ring never exceeds its size, however far a watcher is behind. The ring skips a revision
//!   that does not fit. It also drops the events that every watcher has passed.
//!
//! The caller chooses the type of the events' payload.

use super::interests::Interests;
use super::ranges::WatchedRange;
use bytes::Bytes;
use std::collections::{BTreeMap, VecDeque};
use std::ops::RangeInclusive;
use std::sync::Arc;
use storage::state::Interest;

/// The default of the most events in the ring that one batch looks at.
pub(super) const SCANNED_EVENTS_MAX: usize = 4096;

/// The ring is trimmed this many times while it receives its own size in events, because trimming visits
/// every watcher.
const TRIMS_PER_RING: usize = 16;

/// A watcher's ID. It is never reused.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct WatcherId(pub u64);

/// The events that a watcher wants.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct WatchFilter {
    /// The range of keys.
    pub range: WatchedRange,
    /// Include the previous value.
    pub previous: bool,
    /// Include writes.
    pub puts: bool,
    /// Include deletes.
    pub deletes: bool,
}

impl WatchFilter {
    /// Returns how much detail the watcher wants about a change.
    #[must_use]
    pub fn interest(&self, key: &[u8], is_delete: bool) -> Interest {
        if self.range.contains(key) { self.interest_within_range(is_delete) } else { Interest::Nothing }
    }

    fn interest_within_range(&self, is_delete: bool) -> Interest {
        match (if is_delete { self.deletes } else { self.puts }, self.previous) {
            (false, _) => Interest::Nothing,
            (true, false) => Interest::Change,
            (true, true) => Interest::WithPrevious,
        }
    }

    fn wants(&self, key: &[u8], is_delete: bool) -> bool {
        self.interest(key, is_delete) != Interest::Nothing
    }
}

/// An event that a watcher wants.
#[derive(Debug, PartialEq, Eq)]
pub struct Gathered<P> {
    /// Its revision.
    pub revision: u64,
    /// Its key.
    pub key: Bytes,
    /// Whether the key was deleted.
    pub is_delete: bool,
    /// Its size in the ring and in a batch, in bytes.
    pub bytes: usize,
    /// The data for the watchers.
    pub payload: P,
}

/// A watcher's next step.
#[derive(Debug, PartialEq, Eq)]
pub enum Step<P> {
    /// Take these events, if any.
    Batch {
        /// Events in order, as whole revisions.
        events: Vec<Arc<Gathered<P>>>,
        /// The last revision that they cover.
        through: u64,
    },
    /// Read these revisions from disk, or a prefix of them, and report the result with
    /// [`WatchTable::have_read`].
    Disk(RangeInclusive<u64>),
    /// Wait for a notification.
    Wait {
        /// Everything up to and including this revision has been taken.
        through: u64,
    },
}

#[derive(Debug)]
struct Watcher {
    filter: WatchFilter,
    /// The watcher's next revision.
    next: u64,
    /// There may be events between `next` and the newest published revision, or between the two
    /// ends of what was gathered.
    has_more: bool,
    /// The first revision gathered after this watcher was added.
    gathered_from: u64,
}

/// The watchers with their positions, and a ring buffer of recent events.
#[derive(Debug)]
pub struct WatchTable<P> {
    interests: Interests,
    watchers: BTreeMap<WatcherId, Watcher>,
    newest_id: u64,
    scanned_events_max: usize,
    ring: VecDeque<Arc<Gathered<P>>>,
    ring_bytes: usize,
    ring_bytes_max: usize,
    /// The bytes that were added since the ring was last trimmed.
    untrimmed_bytes: usize,
    ring_first: u64,
    /// The newest published revision.
    last: u64,
    /// The revision up to which changes are being gathered, or were.
    gathering: u64,
}

impl<P> WatchTable<P> {
    /// A table without watchers at this revision, with a ring of this size in bytes.
    #[must_use]
    pub fn new(revision: u64, ring_bytes_max: usize) -> WatchTable<P> {
        WatchTable {
            interests: Interests::default(),
            watchers: BTreeMap::new(),
            newest_id: 0,
            scanned_events_max: SCANNED_EVENTS_MAX,
            ring: VecDeque::new(),
            ring_bytes: 0,
            ring_bytes_max,
            untrimmed_bytes: 0,
            ring_first: revision + 1,
            last: revision,
            gathering: revision,
        }
    }

    /// Replaces the most events in the ring that one batch looks at.
    pub(super) fn scanning(self, scanned_events_max: usize) -> WatchTable<P> {
        WatchTable { scanned_events_max, ..self }
    }

    /// Adds a watcher for events from revision `from` on. `newest` is the newest applied revision.
    pub fn add(&mut self, filter: WatchFilter, from: u64, newest: u64) -> WatcherId {
        if self.watchers.is_empty() {
            self.reset_ring(newest);
        }
        self.newest_id += 1;
        let id = WatcherId(self.newest_id);
        self.interests.insert(&filter.range, id);
        let gathered_from = self.gathering + 1;
        let watcher = Watcher { filter, next: from, has_more: from < gathered_from, gathered_from };
        self.watchers.insert(id, watcher);
        id
    }

    /// Removes a watcher.
    pub fn remove(&mut self, id: WatcherId) {
        if let Some(watcher) = self.watchers.remove(&id) {
            self.interests.remove(&watcher.filter.range, id);
        }
    }

    /// The number of watchers.
    #[must_use]
    pub fn watchers(&self) -> usize {
        self.watchers.len()
    }

    /// The size of all events in the ring, in bytes.
    #[must_use]
    pub fn ring_bytes(&self) -> usize {
        self.ring_bytes
    }

    /// Returns the revisions to gather next; the caller may gather only a prefix of them. Returns
    /// `None` if there are no new revisions or no watchers.
    pub fn gather(&mut self, newest: u64) -> Option<RangeInclusive<u64>> {
        if self.watchers.is_empty() {
            self.reset_ring(newest);
            return None;
        }
        self.gathering = self.gathering.max(newest);
        (self.last < newest).then_some(self.last + 1..=newest)
    }

    /// Returns the most detail that any watcher wants about a change.
    #[must_use]
    pub fn interest(&self, key: &[u8], is_delete: bool) -> Interest {
        let mut wanted = Interest::Nothing;
        self.interests
            .for_each_match(key, |id| wanted = wanted.max(self.watchers[&id].filter.interest_within_range(is_delete)));
        wanted
    }

    /// Publishes the wanted events of the revisions up to `through`, in order. Adds to `wake` the
    /// watchers to notify.
    ///
    /// # Panics
    /// If the events belong to other revisions, or are out of order.
    pub fn publish(&mut self, through: u64, events: Vec<Gathered<P>>, wake: &mut Vec<WatcherId>) {
        assert!(through <= self.gathering, "published through {through}, while {} was asked for", self.gathering);
        if through <= self.last {
            // All watchers that wanted these events were removed. Watchers added since then read
            // them from disk.
            return;
        }
        let mut before = self.last + 1;
        for event in events {
            let revision = event.revision;
            assert!((before..=through).contains(&revision), "an event of revision {revision} after {before}");
            before = revision;
            let watchers = &mut self.watchers;
            self.interests.for_each_match(&event.key, |id| {
                let watcher = watchers.get_mut(&id).expect("who is in the index is in the table");
                let is_wanted = watcher.filter.interest_within_range(event.is_delete) != Interest::Nothing;
                if !watcher.has_more && watcher.next <= revision && is_wanted {
                    watcher.has_more = true;
                    watcher.next = revision;
                    wake.push(id);
                }
            });
            self.ring_bytes += event.bytes;
            self.untrimmed_bytes += event.bytes;
            self.ring.push_back(Arc::new(event));
        }
        self.last = through;
        self.shrink();
    }

    /// Skips the revisions up to `through`, which are compacted or too large. Watchers that have
    /// not reached them read them from disk.
    pub fn skip(&mut self, through: u64, wake: &mut Vec<WatcherId>) {
        for (id, watcher) in &mut self.watchers {
            if !watcher.has_more && watcher.next <= through {
                watcher.next = watcher.next.max(self.last + 1);
                watcher.has_more = true;
                wake.push(*id);
            }
        }
        self.reset_ring(through);
    }

    /// A watcher's next step. A batch ends between two revisions, once it has `bytes_max` bytes.
    ///
    /// # Panics
    /// If there is no such watcher.
    pub fn step(&mut self, id: WatcherId, bytes_max: usize) -> Step<P> {
        let watcher = self.watchers.get_mut(&id).expect("a watcher takes steps while it is there");
        if !watcher.has_more {
            return Step::Wait { through: self.last.max(watcher.next - 1) };
        }
        let ring_from = self.ring_first.max(watcher.gathered_from);
        if watcher.next < ring_from {
            return Step::Disk(watcher.next..=ring_from - 1);
        }
        let (mut events, mut through) = (Vec::new(), self.last);
        let (mut bytes, mut before) = (0, None);
        let start = self.ring.partition_point(|event| event.revision < watcher.next);
        for (looked_at, event) in self.ring.range(start..).enumerate() {
            let is_full = bytes >= bytes_max || looked_at >= self.scanned_events_max;
            if is_full && before != Some(event.revision) {
                through = event.revision - 1;
                break;
            }
            before = Some(event.revision);
            if watcher.filter.wants(&event.key, event.is_delete) {
                bytes += event.bytes;
                events.push(event.clone());
            }
        }
        watcher.next = through + 1;
        watcher.has_more = through < self.last;
        Step::Batch { events, through }
    }

    /// Lets a watcher take its last batch again, which began with this revision.
    pub(super) fn put_back(&mut self, id: WatcherId, first: u64) {
        let watcher = self.watchers.get_mut(&id).expect("a watcher takes steps while it is there");
        watcher.next = first;
        watcher.has_more = true;
    }

    /// The revision up to which a watcher has taken everything. `None` if it may have events to
    /// take.
    #[must_use]
    pub fn taken(&self, id: WatcherId) -> Option<u64> {
        let watcher = self.watchers.get(&id)?;
        (!watcher.has_more).then(|| self.last.max(watcher.next - 1))
    }

    /// Records that a watcher has read the revisions up to `through` from disk.
    ///
    /// # Panics
    /// If there is no such watcher, or it is already past `through`.
    pub fn have_read(&mut self, id: WatcherId, through: u64) {
        let watcher = self.watchers.get_mut(&id).expect("a watcher reads while it is there");
        assert!(through >= watcher.next, "read through {through}, having been at {}", watcher.next);
        watcher.next = through + 1;
        watcher.has_more = watcher.next <= self.last.max(watcher.gathered_from - 1);
    }

    /// Empties the ring, because no watcher can need its events any more.
    fn reset_ring(&mut self, revision: u64) {
        self.last = self.last.max(revision);
        self.gathering = self.gathering.max(revision);
        self.ring.clear();
        self.ring_bytes = 0;
        self.ring_first = self.last + 1;
    }

    fn shrink(&mut self) {
        let mut needed_from = 0;
        if self.untrimmed_bytes >= self.ring_bytes_max / TRIMS_PER_RING {
            self.untrimmed_bytes = 0;
            let behind = self.watchers.values().filter(|watcher| watcher.has_more);
            needed_from = behind.map(|watcher| watcher.next.max(watcher.gathered_from)).min().unwrap_or(u64::MAX);
        }
        while let Some(oldest) = self.ring.front().map(|event| event.revision)
            && (self.ring_bytes > self.ring_bytes_max || oldest < needed_from)
        {
            while let Some(event) = self.ring.pop_front_if(|event| event.revision == oldest) {
                self.ring_bytes -= event.bytes;
            }
            self.ring_first = oldest + 1;
        }
    }
}

#[cfg(test)]
mod tests;
