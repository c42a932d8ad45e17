//! Shares the table of watchers between the thread that gathers changes and the watchers' tasks.
//!
//! The lock on the table is held only for short lookups, and never while reading from disk, encoding or
//! sending.
//!
//! Without watchers there are no notifications, and the table falls behind until the next watcher
//! brings it up to date. That watcher increments the count of watchers *before* it reads the newest
//! revision, and the apply thread checks the count *after* it has published a revision. So either
//! the watcher sees the revision, or the apply thread sees the watcher.

use super::table::SCANNED_EVENTS_MAX;
use super::{Gathered, Step, WatchFilter, WatchTable, WatcherId, watch_event};
use crate::errors::failure::NodeFailure;
use futures_util::task::AtomicWaker;
use parking_lot::{Mutex, MutexGuard};
use protocol::proto::client as wire;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering, fence};
use std::task::Poll;
use storage::state::{Engine, PartBounds, ReadError, StateReader};

/// The approximate overhead of an event in the ring buffer, in addition to its encoded size.
pub(super) const EVENT_OVERHEAD_BYTES: usize = 160;

/// The amounts that watches handle at a time. They affect memory and speed, but never the events.
#[derive(Debug, Clone, Copy)]
pub struct WatchSizes {
    /// The maximum total size of the events that are buffered for all watchers.
    pub ring_bytes: usize,
    /// The amount that is gathered in one step.
    pub gathered_bytes: usize,
    /// A batch ends, between two revisions, once it has this many bytes.
    pub batch_bytes: usize,
    /// The most events in the ring that one batch looks at, because other callers wait meanwhile.
    pub scanned_events_max: usize,
    /// A larger revision is sent in parts.
    pub revision_bytes: usize,
    /// The size that each read of a watcher that catches up aims for.
    pub catch_up_bytes: usize,
    /// The number of revisions in each of the first reads of such a watcher.
    pub catch_up_revisions: u64,
    /// The maximum number of such watchers. Other watchers read one batch at a time.
    pub catch_up_slots: usize,
}

impl Default for WatchSizes {
    fn default() -> WatchSizes {
        WatchSizes {
            ring_bytes: 16 << 20,
            gathered_bytes: 1 << 20,
            batch_bytes: 32 << 10,
            scanned_events_max: SCANNED_EVENTS_MAX,
            revision_bytes: 128 << 10,
            catch_up_bytes: 512 << 10,
            catch_up_revisions: 64,
            catch_up_slots: 8,
        }
    }
}

/// The table of watchers, whose events are encoded as `P`.
pub struct WatchHub<P> {
    pub(super) sizes: WatchSizes,
    /// Encodes an event, and returns its size too.
    pub(super) encode: fn(wire::WatchEvent) -> (P, usize),
    inner: Mutex<Inner<P>>,
    /// The number of watchers, readable without the lock.
    watchers: AtomicUsize,
    /// The number of watchers that hold a large part of the changes on disk in memory.
    catching_up: AtomicUsize,
}

struct Inner<P> {
    table: WatchTable<P>,
    /// The task of each watcher.
    tasks: BTreeMap<WatcherId, Arc<Task>>,
}

/// The part of a watcher's task that other threads can access.
struct Task {
    waker: AtomicWaker,
    is_woken: AtomicBool,
    /// The first revision whose events have not been sent to the client, or `u64::MAX` if all
    /// events have been sent.
    unsent: AtomicU64,
}

impl Task {
    fn wake(&self) {
        self.is_woken.store(true, Ordering::Release);
        self.waker.wake();
    }
}

/// The result of gathering the next applied changes.
pub enum GatheredPart<P> {
    /// These are all events up to a revision.
    Events(u64, Vec<Gathered<P>>),
    /// This revision is too large for the ring buffer, so watchers read it from disk in parts.
    TooLarge(u64),
    /// The revisions up to this one cannot be read. Watchers that need them get the same error when they
    /// read them, and report it to their clients.
    Unreadable(u64),
}

impl<P> WatchHub<P> {
    /// Creates a hub without watchers, for a state at this revision.
    pub fn new(revision: u64, sizes: WatchSizes, encode: fn(wire::WatchEvent) -> (P, usize)) -> WatchHub<P> {
        let table = WatchTable::new(revision, sizes.ring_bytes).scanning(sizes.scanned_events_max);
        let inner = Mutex::new(Inner { table, tasks: BTreeMap::new() });
        WatchHub { sizes, encode, inner, watchers: AtomicUsize::new(0), catching_up: AtomicUsize::new(0) }
    }

    /// Adds a watcher for events from revision `from` on. `newest` returns the state's revision.
    pub fn add(self: &Arc<Self>, filter: WatchFilter, from: u64, newest: impl FnOnce() -> u64) -> Watching<P> {
        let task =
            Task { waker: AtomicWaker::new(), is_woken: AtomicBool::new(false), unsent: AtomicU64::new(u64::MAX) };
        let task = Arc::new(task);
        let mut inner = self.lock();
        self.watchers.store(inner.table.watchers() + 1, Ordering::Relaxed);
        // Pairs with the fence in `needs_gathering`: at least one of the two sides sees the other's store.
        fence(Ordering::SeqCst);
        let id = inner.table.add(filter, from, newest());
        inner.tasks.insert(id, task.clone());
        drop(inner);
        Watching { hub: self.clone(), id, task }
    }

    /// The number of watchers.
    pub fn watchers(&self) -> usize {
        self.watchers.load(Ordering::Relaxed)
    }

    /// The size of the events in the ring buffer.
    pub fn buffered_bytes(&self) -> usize {
        self.lock().table.ring_bytes()
    }

    /// Whether the revisions that were just published must be gathered.
    pub fn needs_gathering(&self) -> bool {
        fence(Ordering::SeqCst);
        self.watchers() > 0
    }

    /// How many revisions the slowest watcher is behind the `newest` revision.
    pub fn backlog(&self, newest: u64) -> u64 {
        let first = self.lock().tasks.values().map(|task| task.unsent.load(Ordering::Relaxed)).min();
        (newest + 1).saturating_sub(first.unwrap_or(u64::MAX))
    }

    /// Wakes every watcher, so that it checks its permissions and the state of the node again.
    pub fn wake_all(&self) {
        self.lock().tasks.values().for_each(|task| task.wake());
    }

    /// Reads the next applied changes, if there are any. One thread at a time may call this, and must
    /// [publish](WatchHub::publish) the result before it calls this again.
    ///
    /// # Errors
    /// When the state is damaged.
    pub fn gather<E: Engine>(&self, reader: &StateReader<E>) -> Result<Option<GatheredPart<P>>, NodeFailure> {
        let Some(revisions) = self.lock().table.gather(reader.revision()) else { return Ok(None) };
        let (first, last) = revisions.into_inner();
        let bounds = PartBounds { bytes: self.sizes.gathered_bytes, revision_bytes: self.sizes.ring_bytes };
        let mut interest = |key: &[u8], is_delete: bool| self.lock().table.interest(key, is_delete);
        // A watcher that keeps up gets its events even if they were compacted a moment later.
        Ok(Some(match reader.gather_changes(first, last, bounds, &mut interest) {
            Ok(part) if part.is_within_revision() => GatheredPart::TooLarge(first),
            Ok(part) => {
                let through = part.through();
                let events = part.changes.into_iter().map(|change| {
                    let revision = change.revision;
                    let key = change.key.clone();
                    let is_delete = change.value.is_none();
                    let (payload, bytes) = (self.encode)(watch_event(change));
                    Gathered { revision, key, is_delete, bytes: bytes + EVENT_OVERHEAD_BYTES, payload }
                });
                GatheredPart::Events(through, events.collect())
            }
            Err(ReadError::Corrupt(row)) => return Err(NodeFailure::State(row.into())),
            Err(ReadError::Engine(engine)) if engine.is_corruption() => return Err(NodeFailure::State(engine.into())),
            Err(error) => {
                tracing::warn!(%error, "cannot read the changes for watches");
                GatheredPart::Unreadable(last)
            }
        }))
    }

    /// Adds a part to the table, and wakes the watchers that it concerns.
    pub fn publish(&self, part: GatheredPart<P>) {
        let mut inner = self.lock();
        let mut wake = Vec::new();
        match part {
            GatheredPart::Events(through, events) => inner.table.publish(through, events, &mut wake),
            GatheredPart::TooLarge(through) | GatheredPart::Unreadable(through) => inner.table.skip(through, &mut wake),
        }
        let tasks: Vec<Arc<Task>> = wake.iter().map(|id| inner.tasks[id].clone()).collect();
        drop(inner);
        tasks.iter().for_each(|task| task.wake());
    }

    /// Takes one of the slots for catching up, if one is free.
    pub(super) fn catch_up_slot(&self) -> Option<CatchUpSlot<'_>> {
        let take = |taken| (taken < self.sizes.catch_up_slots).then_some(taken + 1);
        self.catching_up.try_update(Ordering::Relaxed, Ordering::Relaxed, take).ok()?;
        Some(CatchUpSlot(&self.catching_up))
    }

    fn lock(&self) -> MutexGuard<'_, Inner<P>> {
        self.inner.lock()
    }
}

/// Permits a watcher to hold a large part in memory, until it is dropped.
pub(super) struct CatchUpSlot<'a>(&'a AtomicUsize);

impl Drop for CatchUpSlot<'_> {
    fn drop(&mut self) {
        self.0.fetch_sub(1, Ordering::Relaxed);
    }
}

/// A watcher in the table. Dropping it removes the watcher.
pub struct Watching<P> {
    hub: Arc<WatchHub<P>>,
    id: WatcherId,
    task: Arc<Task>,
}

impl<P> Watching<P> {
    /// The watcher's next step.
    pub fn step(&self, bytes_max: usize) -> Step<P> {
        let mut inner = self.hub.lock();
        let step = inner.table.step(self.id, bytes_max);
        let unsent = match &step {
            Step::Batch { events, .. } => events.first().map(|event| event.revision),
            Step::Disk(revisions) => Some(*revisions.start()),
            Step::Wait { .. } => None,
        };
        // This is stored under the lock, so that `Progress` sees both updates or neither.
        self.task.unsent.store(unsent.unwrap_or(u64::MAX), Ordering::Relaxed);
        drop(inner);
        step
    }

    /// Returns the last batch unsent. It began with this revision.
    pub(super) fn put_back(&self, first: u64) {
        self.hub.lock().table.put_back(self.id, first);
    }

    /// Returns a handle through which other tasks can read this watcher's progress.
    pub fn progress(&self) -> Progress<P> {
        Progress { hub: self.hub.clone(), id: self.id, task: self.task.clone() }
    }

    /// Records that the revisions up to `through` were read from disk.
    pub fn have_read(&self, through: u64) {
        self.hub.lock().table.have_read(self.id, through);
    }

    /// Waits for a notification.
    pub async fn woken(&self) {
        std::future::poll_fn(|context| {
            self.task.waker.register(context.waker());
            if self.task.is_woken.swap(false, Ordering::Acquire) { Poll::Ready(()) } else { Poll::Pending }
        })
        .await;
    }
}

/// A handle for reading a watcher's progress.
pub struct Progress<P> {
    hub: Arc<WatchHub<P>>,
    id: WatcherId,
    task: Arc<Task>,
}

impl<P> Progress<P> {
    /// Returns the revision up to which all events have been sent to the watcher's sink, or `None`
    /// if there may be unsent events.
    pub fn sent(&self) -> Option<u64> {
        let inner = self.hub.lock();
        let taken = inner.table.taken(self.id);
        taken.filter(|_| self.task.unsent.load(Ordering::Relaxed) == u64::MAX)
    }
}

impl<P> Drop for Watching<P> {
    fn drop(&mut self) {
        let mut inner = self.hub.lock();
        inner.table.remove(self.id);
        inner.tasks.remove(&self.id);
        self.hub.watchers.store(inner.table.watchers(), Ordering::Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::serving::watch::WatchedRange;
    use bytes::Bytes;
    use raft::{Entry, EntryKind, LogIndex, Membership, Term};
    use std::ops::RangeInclusive;
    use storage::format::STATE_FORMAT;
    use storage::payload::{BatchEncoder, Command, Put};
    use storage::state::{Bootstrap, MemoryEngine, StateMachine};

    fn machine() -> StateMachine<MemoryEngine> {
        let bootstrap = Bootstrap { cluster: "test".to_owned(), membership: Membership::default() };
        StateMachine::open(MemoryEngine::new(), &bootstrap).unwrap()
    }

    /// Each entry is a put, so entry n takes revision n + 1.
    fn apply(machine: &mut StateMachine<MemoryEngine>, entries: RangeInclusive<u64>) {
        for index in entries {
            apply_one(machine, index, &Command::Put(Put::new(b"k", &index.to_be_bytes())));
        }
    }

    fn apply_one(machine: &mut StateMachine<MemoryEngine>, index: u64, command: &Command<'_>) {
        let mut encoder = BatchEncoder::new();
        encoder.push(command);
        let payload = encoder.take(None);
        let entry = Entry { term: Term(1), index: LogIndex(index), kind: EntryKind::Command, payload };
        machine.apply_all(&[entry], &mut Vec::new()).unwrap();
    }

    fn hub_of(machine: &StateMachine<MemoryEngine>) -> Arc<WatchHub<()>> {
        Arc::new(WatchHub::new(machine.revision(), WatchSizes::default(), |_| ((), 0)))
    }

    fn everything() -> WatchFilter {
        let range = WatchedRange { start: Bytes::new(), end: None };
        WatchFilter { range, previous: false, puts: true, deletes: true }
    }

    fn gather(hub: &WatchHub<()>, machine: &StateMachine<MemoryEngine>) {
        while let Some(part) = hub.gather(&machine.reader()).unwrap() {
            hub.publish(part);
        }
    }

    /// The revisions that a watcher gets, if each revision on disk has one event for it.
    fn take(watching: &Watching<()>) -> Vec<u64> {
        let mut revisions = Vec::new();
        loop {
            match watching.step(1 << 20) {
                Step::Batch { events, .. } => revisions.extend(events.iter().map(|event| event.revision)),
                Step::Disk(read) => {
                    watching.have_read(*read.end());
                    revisions.extend(read);
                }
                Step::Wait { .. } => return revisions,
            }
        }
    }

    #[test]
    fn a_watcher_misses_nothing_when_its_node_switches_to_a_snapshot() {
        let mut behind = machine();
        let mut ahead = machine();
        apply(&mut behind, 1..=2);
        let hub = hub_of(&behind);
        let watching = hub.add(everything(), 4, || behind.revision());
        apply(&mut behind, 3..=4);
        gather(&hub, &behind);
        assert_eq!(take(&watching), [4, 5]);
        // Applied, but not gathered yet.
        apply(&mut behind, 5..=5);
        apply(&mut ahead, 1..=9);
        gather(&hub, &ahead);
        assert_eq!(take(&watching), [6, 7, 8, 9, 10]);
    }

    /// A watcher that keeps up gets its events however soon they are compacted.
    #[test]
    fn a_compaction_right_after_a_change_does_not_end_a_watch() {
        let mut machine = machine();
        for format in machine.format() + 1..=STATE_FORMAT {
            let index = machine.applied().index.0 + 1;
            apply_one(&mut machine, index, &Command::RaiseFormat { to: format });
        }
        let hub = hub_of(&machine);
        let first = machine.applied().index.0 + 1;
        let from = machine.revision() + 1;
        let watching = hub.add(everything(), from, || machine.revision());
        apply(&mut machine, first..=first + 4);
        apply_one(&mut machine, first + 5, &Command::Compact { revision: from + 4 });
        assert_eq!(machine.reader().compacted_revision(), from + 4);
        gather(&hub, &machine);
        let Step::Batch { events, through } = watching.step(1 << 20) else { panic!("the watcher is sent to disk") };
        let revisions: Vec<u64> = events.iter().map(|event| event.revision).collect();
        assert_eq!((revisions, through), ((from..=from + 4).collect(), from + 4));
    }

    #[test]
    fn the_first_watcher_finds_what_was_applied_while_nobody_watched() {
        let mut machine = machine();
        let hub = hub_of(&machine);
        apply(&mut machine, 1..=5);
        let watching = hub.add(everything(), 3, || machine.revision());
        apply(&mut machine, 6..=7);
        gather(&hub, &machine);
        watching.step(1 << 20);
        assert_eq!(hub.backlog(machine.revision()), 6, "its client does not have them yet");
        assert_eq!(take(&watching), [3, 4, 5, 6, 7, 8]);
        assert_eq!(hub.backlog(machine.revision()), 0);
    }
}
