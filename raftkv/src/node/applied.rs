//! Lets requests wait until this node has applied an entry of the log.
//!
//! The apply thread takes the lock on the waiting requests only if a counter shows that there are
//! any. A request increments the counter *before* it reads the applied index, and the apply thread
//! reads the counter *after* it has published a new index. So either the request sees the new
//! index, or the apply thread sees the request.

use parking_lot::{Mutex, MutexGuard};
use raft::LogIndex;
use replica::consensus::shared_state::SharedState;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering, fence};
use std::time::{Duration, Instant};
use storage::state::StateReader;
use tokio::sync::oneshot;

/// The requests that wait for a log index to be applied.
pub(crate) struct AppliedEntries {
    shared: Arc<SharedState>,
    inner: Mutex<Inner>,
    /// The number of waiting requests, which can be read without the lock.
    count: AtomicUsize,
    /// When the last very large delete has ended.
    deleted_many_at: Mutex<Option<Instant>>,
}

#[derive(Default)]
struct Inner {
    /// The waiting requests, ordered by log index and then by sequence number.
    waiting: BTreeMap<(LogIndex, u64), oneshot::Sender<()>>,
    next_number: u64,
}

impl AppliedEntries {
    pub(crate) fn new(shared: Arc<SharedState>) -> AppliedEntries {
        AppliedEntries {
            shared,
            inner: Mutex::default(),
            count: AtomicUsize::new(0),
            deleted_many_at: Mutex::default(),
        }
    }

    /// Whether the entry at `index` has been applied.
    pub(crate) fn has_reached(&self, index: LogIndex) -> bool {
        self.last() >= index
    }

    /// Whether a very large delete is being applied, or has ended within this time. All nodes wait for it alike.
    pub(crate) fn has_deleted_many_within(&self, time: Duration) -> bool {
        let ended_at = self.deleted_many_at.lock();
        self.shared.reader().is_deleting_many() || ended_at.is_some_and(|at| at.elapsed() <= time)
    }

    /// Records the end of a very large delete, if the entries that were just applied contain one.
    pub(crate) fn follow_deletes(&self, reader: &StateReader) {
        if reader.is_deleting_many() {
            let mut ended_at = self.deleted_many_at.lock();
            *ended_at = Some(Instant::now());
            reader.end_deleting_many();
        }
    }

    /// Waits until the entry at `index` has been applied.
    pub(crate) async fn reached(&self, index: LogIndex) {
        if self.has_reached(index) {
            return;
        }
        let (sender, reached) = oneshot::channel();
        let registration = {
            let mut inner = self.lock();
            inner.next_number += 1;
            let key = (index, inner.next_number);
            inner.waiting.insert(key, sender);
            self.count.store(inner.waiting.len(), Ordering::Relaxed);
            Registration { applied: self, key }
        };
        // Pairs with the fence in `notify`.
        fence(Ordering::SeqCst);
        if self.last() < index {
            // The sender is dropped without sending only when the registration is dropped.
            let _ = reached.await;
        }
        drop(registration);
    }

    /// Wakes the requests whose entries have been applied and published. Never waits.
    pub(crate) fn notify(&self) {
        fence(Ordering::SeqCst);
        if self.count.load(Ordering::Relaxed) == 0 {
            return;
        }
        let next = LogIndex(self.last().0 + 1);
        let mut inner = self.lock();
        let rest = inner.waiting.split_off(&(next, 0));
        let reached = std::mem::replace(&mut inner.waiting, rest);
        self.count.store(inner.waiting.len(), Ordering::Relaxed);
        drop(inner);
        for sender in reached.into_values() {
            // The request may have been cancelled.
            let _ = sender.send(());
        }
    }

    fn last(&self) -> LogIndex {
        self.shared.published().applied.index
    }

    fn lock(&self) -> MutexGuard<'_, Inner> {
        self.inner.lock()
    }
}

/// The registration of a waiting request. Dropping it removes the request.
struct Registration<'a> {
    applied: &'a AppliedEntries,
    key: (LogIndex, u64),
}

impl Drop for Registration<'_> {
    fn drop(&mut self) {
        let mut inner = self.applied.lock();
        inner.waiting.remove(&self.key);
        self.applied.count.store(inner.waiting.len(), Ordering::Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use raft::{Entry, EntryKind, Membership, Term};
    use storage::payload::{BatchEncoder, Command, Put};
    use storage::state::{Bootstrap, RocksEngine, RocksOptions, StateMachine};

    #[tokio::test]
    async fn a_request_waits_for_its_entry() {
        let folder = tempfile::tempdir().unwrap();
        let bootstrap = Bootstrap { cluster: "test".to_owned(), membership: Membership::default() };
        let engine = RocksEngine::create(&folder.path().join("db"), &RocksOptions::default()).unwrap();
        let mut machine = StateMachine::open(engine, &bootstrap).unwrap();
        let applied = Arc::new(AppliedEntries::new(Arc::new(SharedState::of(&machine))));
        let mut apply = |index| {
            let mut encoder = BatchEncoder::new();
            encoder.push(&Command::Put(Put::new(b"k", b"v")));
            let entry =
                Entry { term: Term(1), index: LogIndex(index), kind: EntryKind::Command, payload: encoder.take(None) };
            machine.apply_all(&[entry], &mut Vec::new()).unwrap();
            applied.shared.publish(&machine);
            applied.notify();
        };
        applied.reached(LogIndex::ZERO).await;
        let waiting = [1, 2, 2].map(|index| {
            let applied = applied.clone();
            tokio::spawn(async move { applied.reached(LogIndex(index)).await })
        });
        while applied.count.load(Ordering::Relaxed) < 3 {
            tokio::task::yield_now().await;
        }
        apply(1);
        let [second, third, given_up] = waiting;
        second.await.unwrap();
        assert!(!third.is_finished());
        given_up.abort();
        assert!(given_up.await.is_err());
        assert_eq!(applied.count.load(Ordering::Relaxed), 1);
        apply(2);
        third.await.unwrap();
        assert_eq!(applied.count.load(Ordering::Relaxed), 0);
    }
}
