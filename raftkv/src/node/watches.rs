//! Watches in a server: one thread gathers the applied changes, and each watcher has its own task.
//!
//! ```text
//!  apply thread ─notify─▶ thread "watches" ──events──▶ table ◀──step── a watcher's task ──▶ stream
//!       │                      ▲                                            │
//!       └── changes, values ───┘                                      older changes
//!                                                                           ▼
//!                                                                         state
//! ```
//!
//! The table of watchers and their filters are in [`replica::internal::watch`].
//!
//! This module shares the table of watchers between threads, and gathers events for the table.
//!
//! The state machine queues the changes that it applies, with their values
//! (`storage/src/state/read/handover.rs`). The apply thread then sends a notification, if there are
//! watchers. The notification channel has a capacity of one. The gathering thread takes all changes
//! since its last pass, so it gathers a burst of writes together. The lock on the table is held
//! only for short lookups, and never while reading from disk, encoding or sending.
//!
//! If the gathering thread falls behind, the apply thread waits briefly, so that a saturated node
//! delivers events before it accepts more writes. Gathering never waits for a client.
//!
//! Without watchers there are no notifications, and the table falls behind until the next watcher
//! brings it up to date. That watcher increments the count of watchers *before* it reads the newest
//! revision, and the apply thread checks the count *after* it has published a revision. So either
//! the watcher sees the revision, or the apply thread sees the watcher.

use crate::node::failure::FailureReporter;
use flume::{Receiver, Sender};
use parking_lot::{Mutex, MutexGuard};
use replica::internal::failure::NodeFailure;
use replica::internal::shared_state::SharedState;
use replica::internal::watch::{Gathered, Step, WatchFilter, WatchTable, WatcherId, watch_event};
use std::cell::Cell;
use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering, fence};
use std::time::{Duration, Instant};
use storage::state::{Interest, PartBounds, ReadError};
use tokio::sync::{Notify, Semaphore};
use transport::EncodedWatchEvent;

/// The maximum total size of the events that are buffered for all watchers.
const RING_BYTES_MAX: usize = 16 << 20;
/// The approximate overhead of an event in the ring buffer, in addition to its encoded size.
const EVENT_OVERHEAD_BYTES: usize = 160;
/// The limits on how much is gathered in one step.
const PART: PartBounds = PartBounds { bytes: 1 << 20, revision_bytes: RING_BYTES_MAX };
/// How long the apply thread waits for the gathering thread after one run of entries.
const GATHERING_WAIT_MAX: Duration = Duration::from_millis(50);
/// The minimum interval between two such waits. Gathering takes longer with every watcher, even with
/// one that does not read, so unlimited waiting would let clients slow down all writes.
const GATHERING_WAIT_INTERVAL: Duration = Duration::from_secs(1);
/// The maximum number of concurrent reads from disk, for all watchers together.
const DISK_READERS_MAX: usize = 8;
/// The maximum number of watchers that read large parts from disk. Other watchers read small parts.
const CATCH_UP_SLOTS: usize = 8;

/// The table of watchers, shared between the gathering thread and the watchers' tasks.
pub(crate) struct WatchHub {
    shared: Arc<SharedState>,
    inner: Mutex<Inner>,
    /// The number of watchers, readable without the lock.
    watchers: AtomicUsize,
    /// Limits the concurrent reads from disk.
    pub(crate) disk: Arc<Semaphore>,
    /// Limits the watchers that hold a large part of the changes on disk in memory.
    pub(crate) catch_up_slots: Semaphore,
}

struct Inner {
    table: WatchTable<EncodedWatchEvent>,
    /// The task of each watcher.
    tasks: HashMap<WatcherId, Arc<Task>>,
}

/// The part of a watcher's task that other threads can access.
struct Task {
    waker: Notify,
    /// The first revision whose events have not been sent to the client, or `u64::MAX` if all
    /// events have been sent.
    unsent: AtomicU64,
}

impl WatchHub {
    /// Creates a hub for this state, without watchers.
    pub(crate) fn new(shared: Arc<SharedState>) -> WatchHub {
        let table = WatchTable::new(shared.reader().revision(), RING_BYTES_MAX);
        WatchHub {
            shared,
            inner: Mutex::new(Inner { table, tasks: HashMap::new() }),
            watchers: AtomicUsize::new(0),
            disk: Arc::new(Semaphore::new(DISK_READERS_MAX)),
            catch_up_slots: Semaphore::new(CATCH_UP_SLOTS),
        }
    }

    /// Adds a watcher for events from revision `from` on.
    pub(crate) fn add(self: &Arc<Self>, filter: WatchFilter, from: u64) -> Watching {
        let task = Arc::new(Task { waker: Notify::new(), unsent: AtomicU64::new(u64::MAX) });
        let mut inner = self.lock();
        self.watchers.store(inner.table.watchers() + 1, Ordering::Relaxed);
        // Pairs with the fence in `notify`: at least one of the two sides sees the other's store.
        fence(Ordering::SeqCst);
        let id = inner.table.add(filter, from, self.shared.reader().revision());
        inner.tasks.insert(id, task.clone());
        drop(inner);
        Watching { hub: self.clone(), id, task }
    }

    /// The number of watchers.
    pub(crate) fn watchers(&self) -> usize {
        self.watchers.load(Ordering::Relaxed)
    }

    /// How many revisions the slowest watcher is behind.
    pub(crate) fn backlog(&self) -> u64 {
        let first = self.lock().tasks.values().map(|task| task.unsent.load(Ordering::Relaxed)).min();
        (self.shared.reader().revision() + 1).saturating_sub(first.unwrap_or(u64::MAX))
    }

    fn remove(&self, id: WatcherId) {
        let mut inner = self.lock();
        inner.table.remove(id);
        inner.tasks.remove(&id);
        self.watchers.store(inner.table.watchers(), Ordering::Relaxed);
    }

    /// Wakes every watcher.
    pub(crate) fn wake_all(&self) {
        self.lock().tasks.values().for_each(|task| task.waker.notify_one());
    }

    fn lock(&self) -> MutexGuard<'_, Inner> {
        self.inner.lock()
    }

    /// Changes the table, and notifies watchers.
    fn update(&self, change: impl FnOnce(&mut WatchTable<EncodedWatchEvent>, &mut Vec<WatcherId>)) {
        let mut inner = self.lock();
        let mut wake = Vec::new();
        change(&mut inner.table, &mut wake);
        let tasks: Vec<Arc<Task>> = wake.iter().map(|id| inner.tasks[id].clone()).collect();
        drop(inner);
        tasks.iter().for_each(|task| task.waker.notify_one());
    }

    /// Gathers all applied changes.
    fn gather(&self, failures: &FailureReporter) -> Result<(), Stopped> {
        loop {
            let reader = self.shared.reader();
            let Some(revisions) = self.lock().table.gather(reader.revision()) else { return Ok(()) };
            let (first, last) = revisions.into_inner();
            let mut interest = |key: &[u8], is_delete: bool| -> Interest { self.lock().table.interest(key, is_delete) };
            // A watcher that keeps up gets its events even if they were compacted a moment later.
            match reader.gather_changes(first, last, PART, &mut interest) {
                // The revision is too large for the ring buffer, so watchers read it from disk in
                // parts.
                Ok(part) if part.is_within_revision() => self.update(|table, wake| table.skip(first, wake)),
                Ok(part) => {
                    let through = part.through();
                    let events = part.changes.into_iter().map(|change| {
                        let (revision, key, is_delete) = (change.revision, change.key.clone(), change.value.is_none());
                        let payload = EncodedWatchEvent::new(watch_event(change));
                        let bytes = payload.bytes() + EVENT_OVERHEAD_BYTES;
                        Gathered { revision, key, is_delete, bytes, payload }
                    });
                    let events = events.collect();
                    self.update(|table, wake| table.publish(through, events, wake));
                }
                Err(ReadError::Corrupt(row)) => {
                    failures.report(NodeFailure::State(row.into()));
                    return Err(Stopped);
                }
                Err(ReadError::Engine(engine)) if engine.is_corruption() => {
                    failures.report(NodeFailure::State(engine.into()));
                    return Err(Stopped);
                }
                // Watchers that need these revisions get the same error when they read them, and
                // report it to their clients.
                Err(
                    error @ (ReadError::Compacted { .. }
                    | ReadError::Future { .. }
                    | ReadError::TooLarge(_)
                    | ReadError::GivenUp
                    | ReadError::Engine(_)),
                ) => {
                    tracing::warn!(%error, "cannot read the changes for watches");
                    self.update(|table, wake| table.skip(last, wake));
                }
            }
        }
    }
}

/// The node cannot continue. The failure has already been reported.
struct Stopped;

/// A watcher in the table. Dropping it removes the watcher.
pub(crate) struct Watching {
    hub: Arc<WatchHub>,
    id: WatcherId,
    task: Arc<Task>,
}

impl Watching {
    /// The watcher's next step.
    pub(crate) fn step(&self, bytes_max: usize) -> Step<EncodedWatchEvent> {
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

    /// Returns a handle through which other tasks can read this watcher's progress.
    pub(crate) fn progress(&self) -> Progress {
        Progress { hub: self.hub.clone(), id: self.id, task: self.task.clone() }
    }

    /// Records that the revisions up to `through` were read from disk.
    pub(crate) fn have_read(&self, through: u64) {
        self.hub.lock().table.have_read(self.id, through);
    }

    /// Waits for a notification.
    pub(crate) async fn woken(&self) {
        self.task.waker.notified().await;
    }
}

/// A handle for reading a watcher's progress.
pub(crate) struct Progress {
    hub: Arc<WatchHub>,
    id: WatcherId,
    task: Arc<Task>,
}

impl Progress {
    /// Returns the revision up to which all events have been sent to the watcher's sink, or `None`
    /// if there may be unsent events.
    pub(crate) fn sent(&self) -> Option<u64> {
        let inner = self.hub.lock();
        let taken = inner.table.taken(self.id);
        taken.filter(|_| self.task.unsent.load(Ordering::Relaxed) == u64::MAX)
    }
}

impl Drop for Watching {
    fn drop(&mut self) {
        self.hub.remove(self.id);
    }
}

/// Notifies the gathering thread of applied changes.
pub(crate) struct WatchNotifier {
    hub: Arc<WatchHub>,
    sender: Sender<()>,
    /// When the apply thread last waited for the gathering thread.
    waited_at: Cell<Option<Instant>>,
}

impl WatchNotifier {
    /// Creates the notifier and the gathering thread's receiver. The thread ends when the notifier
    /// is dropped.
    pub(crate) fn new(hub: Arc<WatchHub>) -> (WatchNotifier, Receiver<()>) {
        let (sender, receiver) = flume::bounded(1);
        (WatchNotifier { hub, sender, waited_at: Cell::new(None) }, receiver)
    }

    /// Signals that entries were applied and published. Waits briefly if gathering is far behind.
    pub(crate) fn notify(&self) {
        fence(Ordering::SeqCst);
        if self.hub.watchers.load(Ordering::Relaxed) == 0 {
            return;
        }
        // If the channel is full, the thread has not received the last notification yet, and will
        // see this change too. If it is disconnected, the node is stopping.
        if self.sender.try_send(()).is_err()
            && self.hub.shared.reader().is_gathering_behind()
            && self.waited_at.get().is_none_or(|at| at.elapsed() >= GATHERING_WAIT_INTERVAL)
        {
            self.waited_at.set(Some(Instant::now()));
            // The channel has capacity again when the thread has caught up.
            let _ = self.sender.send_timeout((), GATHERING_WAIT_MAX);
        }
    }

    /// Wakes all watchers after users or roles have changed, so that they check their permissions
    /// again.
    pub(crate) fn access_changed(&self) {
        self.hub.wake_all();
    }
}

/// The gathering thread. Runs until the notifier is dropped.
pub(crate) fn run_gatherer(hub: &WatchHub, notifications: &Receiver<()>, failures: &FailureReporter) {
    for () in notifications {
        if hub.gather(failures).is_err() {
            return;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use bytes::Bytes;
    use raft::{Entry, EntryKind, LogIndex, Membership, Term};
    use replica::internal::watch::WatchedRange;
    use std::ops::RangeInclusive;
    use std::path::Path;
    use storage::internal::{BatchEncoder, Command, Put};
    use storage::state::{Bootstrap, RocksEngine, RocksOptions, STATE_FORMAT, StateMachine};

    fn machine(directory: &Path) -> StateMachine {
        let bootstrap = Bootstrap { cluster: "test".to_owned(), membership: Membership::default() };
        StateMachine::open(RocksEngine::create(directory, &RocksOptions::default()).unwrap(), &bootstrap).unwrap()
    }

    /// Each entry is a put, so entry n takes revision n + 1.
    fn apply(machine: &mut StateMachine, entries: RangeInclusive<u64>) {
        for index in entries {
            apply_one(machine, index, &Command::Put(Put::new(b"k", &index.to_be_bytes())));
        }
    }

    fn apply_one(machine: &mut StateMachine, index: u64, command: &Command<'_>) {
        let mut encoder = BatchEncoder::new();
        encoder.push(command);
        let payload = encoder.take();
        let entry = Entry { term: Term(1), index: LogIndex(index), kind: EntryKind::Command, payload };
        machine.apply_all(&[entry], &mut Vec::new()).unwrap();
    }

    fn hub_of(machine: &StateMachine) -> Arc<WatchHub> {
        Arc::new(WatchHub::new(Arc::new(SharedState::of(machine))))
    }

    fn everything() -> WatchFilter {
        let range = WatchedRange { start: Bytes::new(), end: None };
        WatchFilter { range, previous: false, puts: true, deletes: true }
    }

    fn gather(hub: &WatchHub) {
        let (failures, _failed) = FailureReporter::new();
        assert!(hub.gather(&failures).is_ok());
    }

    /// The revisions that a watcher gets, if each revision on disk has one event for it.
    fn take(watching: &Watching) -> Vec<u64> {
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
        let folder = tempfile::tempdir().unwrap();
        let (mut behind, mut ahead) = (machine(&folder.path().join("behind")), machine(&folder.path().join("ahead")));
        apply(&mut behind, 1..=2);
        let hub = hub_of(&behind);
        let watching = hub.add(everything(), 4);
        apply(&mut behind, 3..=4);
        gather(&hub);
        assert_eq!(take(&watching), [4, 5]);
        // Applied, but not gathered yet.
        apply(&mut behind, 5..=5);
        apply(&mut ahead, 1..=9);
        hub.shared.replace(&ahead);
        gather(&hub);
        assert_eq!(take(&watching), [6, 7, 8, 9, 10]);
    }

    /// A watcher that keeps up gets its events however soon they are compacted.
    #[test]
    fn a_compaction_right_after_a_change_does_not_end_a_watch() {
        let folder = tempfile::tempdir().unwrap();
        let mut machine = machine(&folder.path().join("db"));
        for format in machine.format() + 1..=STATE_FORMAT {
            let index = machine.applied().index.0 + 1;
            apply_one(&mut machine, index, &Command::RaiseFormat { to: format });
        }
        let hub = hub_of(&machine);
        let first = machine.applied().index.0 + 1;
        let from = machine.revision() + 1;
        let watching = hub.add(everything(), from);
        apply(&mut machine, first..=first + 4);
        apply_one(&mut machine, first + 5, &Command::Compact { revision: from + 4 });
        assert_eq!(machine.reader().compacted_revision(), from + 4);
        gather(&hub);
        let Step::Batch { events, through } = watching.step(1 << 20) else { panic!("the watcher is sent to disk") };
        let revisions: Vec<u64> = events.iter().map(|event| event.revision).collect();
        assert_eq!((revisions, through), ((from..=from + 4).collect(), from + 4));
    }

    #[test]
    fn the_first_watcher_finds_what_was_applied_while_nobody_watched() {
        let folder = tempfile::tempdir().unwrap();
        let mut machine = machine(&folder.path().join("db"));
        let hub = hub_of(&machine);
        apply(&mut machine, 1..=5);
        let watching = hub.add(everything(), 3);
        apply(&mut machine, 6..=7);
        gather(&hub);
        watching.step(1 << 20);
        assert_eq!(hub.backlog(), 6, "its client does not have them yet");
        assert_eq!(take(&watching), [3, 4, 5, 6, 7, 8]);
        assert_eq!(hub.backlog(), 0);
    }

    #[test]
    fn notifications_are_sent_only_while_there_are_watchers_and_never_block() {
        let folder = tempfile::tempdir().unwrap();
        let hub = hub_of(&machine(&folder.path().join("db")));
        let (notifier, notifications) = WatchNotifier::new(hub.clone());
        notifier.notify();
        assert!(notifications.is_empty());
        let watching = hub.add(everything(), 1);
        notifier.notify();
        notifier.notify();
        assert_eq!(notifications.len(), 1);
        drop(watching);
        assert!(notifications.try_recv().is_ok());
        notifier.notify();
        assert!(notifications.is_empty());
    }
}
