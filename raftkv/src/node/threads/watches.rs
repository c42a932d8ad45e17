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
//! The table of watchers and their tasks are in `crates/replica/src/serving/watch/`.
//!
//! The state machine queues the changes that it applies, with their values
//! (`storage/src/state/read/handover.rs`). The apply thread then sends a notification, if there are
//! watchers. The notification channel has a capacity of one. The gathering thread takes all changes
//! since its last pass, so it gathers a burst of writes together.
//!
//! If the gathering thread falls behind, the apply thread waits briefly, so that a saturated node
//! delivers events before it accepts more writes. Gathering never waits for a client.

use crate::node::failure::FailureReporter;
use crate::node::watch_event::SharedEvent;
use flume::{Receiver, Sender};
use replica::consensus::shared_state::SharedState;
use replica::serving::watch::{self, WatchSizes};
use std::cell::Cell;
use std::sync::Arc;
use std::time::{Duration, Instant};

/// How long the apply thread waits for the gathering thread after one run of entries.
const GATHERING_WAIT_MAX: Duration = Duration::from_millis(50);
/// The minimum interval between two such waits. Gathering takes longer with every watcher, even with
/// one that does not read, so unlimited waiting would let clients slow down all writes.
const GATHERING_WAIT_INTERVAL: Duration = Duration::from_secs(1);

pub(crate) type WatchHub = watch::WatchHub<SharedEvent>;
pub(crate) type Progress = watch::Progress<SharedEvent>;

/// Creates a hub for this state, without watchers.
pub(crate) fn new_hub(shared: &SharedState, ring_bytes: usize) -> WatchHub {
    WatchHub::new(shared.reader().revision(), WatchSizes { ring_bytes, ..WatchSizes::default() }, SharedEvent::new)
}

/// The gathering thread. Runs until the notifier is dropped, or until it finds that the state is damaged.
pub(crate) fn gather(hub: &WatchHub, shared: &SharedState, notifications: &Receiver<()>, failures: &FailureReporter) {
    while notifications.recv().is_ok() {
        let mut parts = std::iter::from_fn(|| hub.gather(&shared.reader()).transpose());
        if let Err(failure) = parts.try_for_each(|part| part.map(|part| hub.publish(part))) {
            return failures.report(failure);
        }
    }
}

/// Tells the gathering thread about applied changes.
pub(crate) struct WatchNotifier {
    hub: Arc<WatchHub>,
    shared: Arc<SharedState>,
    sender: Sender<()>,
    /// When the apply thread last waited for the gathering thread.
    waited_at: Cell<Option<Instant>>,
}

impl WatchNotifier {
    /// Creates the notifier and the gathering thread's receiver. The thread ends when the notifier
    /// is dropped.
    pub(crate) fn new(hub: Arc<WatchHub>, shared: Arc<SharedState>) -> (WatchNotifier, Receiver<()>) {
        let (sender, receiver) = flume::bounded(1);
        (WatchNotifier { hub, shared, sender, waited_at: Cell::new(None) }, receiver)
    }

    /// Signals that entries were applied and published. Waits briefly if gathering is far behind.
    pub(crate) fn notify(&self) {
        if !self.hub.needs_gathering() {
            return;
        }
        // If the channel is full, the thread has not received the last notification yet, and will
        // see this change too. If it is disconnected, the node is stopping.
        if self.sender.try_send(()).is_err()
            && self.shared.reader().is_gathering_behind()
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

#[cfg(test)]
mod tests {
    use super::*;
    use replica::serving::watch::{WatchFilter, WatchedRange};
    use storage::state::{Bootstrap, RocksEngine, RocksOptions, StateMachine};

    #[test]
    fn notifications_are_sent_only_while_there_are_watchers_and_never_block() {
        let folder = tempfile::tempdir().unwrap();
        let bootstrap = Bootstrap { cluster: "test".to_owned(), membership: raft::Membership::default() };
        let engine = RocksEngine::create(&folder.path().join("db"), &RocksOptions::default()).unwrap();
        let shared = Arc::new(SharedState::of(&StateMachine::open(engine, &bootstrap).unwrap()));
        let hub = Arc::new(new_hub(&shared, 1 << 20));
        let (notifier, notifications) = WatchNotifier::new(hub.clone(), shared);
        notifier.notify();
        assert!(notifications.is_empty());
        let range = WatchedRange { start: "".into(), end: None };
        let watching = hub.add(WatchFilter { range, previous: false, puts: true, deletes: true }, 1, || 1);
        notifier.notify();
        notifier.notify();
        assert_eq!(notifications.len(), 1);
        drop(watching);
        assert!(notifications.try_recv().is_ok());
        notifier.notify();
        assert!(notifications.is_empty());
    }
}
