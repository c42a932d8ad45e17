//! Hands the newest changes from the state machine to the code that gathers them for watches.
//!
//! Applying a change needs the key's new and previous value anyway. Reading both back from the
//! tables would cost more than applying the change, so the state machine keeps them in a queue. The
//! queue has one consumer, which calls [`StateReader::gather_changes`].
//!
//! The queue is only a cache: the consumer reads every revision that the queue lacks from the
//! tables. Each call of the consumer turns recording on. If the queue overflows, it is emptied and
//! recording stops, so a node without watches records nothing.

use super::changes::{Change, ChangePosition, Changes, Interest, PartBounds};
use super::reader::StateReader;
use crate::state::engine::Engine;
use crate::state::error::ReadError;
use crate::state::tables::thresholds::Thresholds;
use parking_lot::Mutex;
use std::collections::VecDeque;

/// The memory that a change takes in addition to its keys and values.
const CHANGE_OVERHEAD_BYTES: usize = 256;

/// All changes of one run, in order.
#[derive(Debug)]
pub(crate) struct RecordedRun {
    changes: Vec<Change>,
    bytes: usize,
    bytes_max: usize,
}

impl RecordedRun {
    /// Adds a change. Returns `None` if the run has become too large for the queue.
    pub(crate) fn with(mut self, change: Change) -> Option<RecordedRun> {
        self.bytes += memory_of(&change);
        self.changes.push(change);
        (self.bytes <= self.bytes_max).then_some(self)
    }
}

/// The changes that were applied and have not been gathered.
#[derive(Debug, Default)]
pub(crate) struct Handover(Mutex<Queue>);

#[derive(Debug)]
struct Queue {
    is_recording: bool,
    /// Whole revisions in ascending order. Revisions that were not recorded leave gaps.
    changes: VecDeque<Change>,
    bytes: usize,
    bytes_max: usize,
}

impl Default for Queue {
    fn default() -> Queue {
        let bytes_max = Thresholds::default().handover_bytes_max;
        Queue { is_recording: false, changes: VecDeque::new(), bytes: 0, bytes_max }
    }
}

impl Handover {
    pub(super) fn set_bytes_max(&self, bytes_max: usize) {
        self.0.lock().bytes_max = bytes_max;
    }

    /// Returns an empty recording for the next run, if there is a consumer.
    pub(crate) fn begin_run(&self) -> Option<RecordedRun> {
        let queue = self.0.lock();
        queue.is_recording.then(|| RecordedRun { changes: Vec::new(), bytes: 0, bytes_max: queue.bytes_max })
    }

    /// Queues a run. Call this before the run is written, so that a consumer who sees the run's
    /// revisions also finds its changes.
    pub(crate) fn push(&self, run: RecordedRun) {
        let mut queue = self.0.lock();
        if queue.bytes + run.bytes > queue.bytes_max {
            *queue = Queue { bytes_max: queue.bytes_max, ..Queue::default() };
        } else {
            queue.bytes += run.bytes;
            queue.changes.extend(run.changes);
        }
    }

    /// Removes consecutive revisions from `first` up to at most `last`, until they have `bytes_max`
    /// bytes. If `first` is not in the queue, the error is the last revision to read from the tables.
    fn take(&self, first: u64, last: u64, bytes_max: usize) -> Result<Vec<Change>, u64> {
        let mut queue = self.0.lock();
        queue.is_recording = true;
        while queue.pop_if(|revision| revision < first).is_some() {}
        let (mut taken, mut bytes, mut next) = (Vec::new(), 0, first);
        while next <= last && queue.changes.front().is_some_and(|change| change.revision == next) {
            while let Some(change) = queue.pop_if(|revision| revision == next) {
                bytes += change.bytes();
                taken.push(change);
            }
            next += 1;
            if bytes >= bytes_max {
                break;
            }
        }
        if taken.is_empty() {
            return Err(queue.changes.front().map_or(last, |change| last.min(change.revision - 1)));
        }
        Ok(taken)
    }
}

impl Queue {
    fn pop_if(&mut self, has_revision: impl FnOnce(u64) -> bool) -> Option<Change> {
        let change = self.changes.pop_front_if(|change| has_revision(change.revision))?;
        self.bytes -= memory_of(&change);
        Some(change)
    }
}

fn memory_of(change: &Change) -> usize {
    change.bytes() + CHANGE_OVERHEAD_BYTES
}

impl<E: Engine> StateReader<E> {
    /// Like [`recent_changes`](StateReader::recent_changes), for the one caller that follows every
    /// revision. It usually gets the changes from memory, as they were applied. Such a part has
    /// whole revisions of at most 8 MiB, whatever `bounds` says about the size of a revision.
    ///
    /// # Errors
    /// Like [`recent_changes`](StateReader::recent_changes).
    ///
    /// # Panics
    /// If `last` is before `first`.
    pub fn gather_changes(
        &self,
        first: u64,
        last: u64,
        bounds: PartBounds,
        interest: &mut dyn FnMut(&[u8], bool) -> Interest,
    ) -> Result<Changes, ReadError> {
        let mut changes = match self.handover().take(first, last, bounds.bytes) {
            Ok(changes) => changes,
            Err(last) => return self.recent_changes(ChangePosition::start_of(first), last, bounds, interest),
        };
        let next = ChangePosition::start_of(changes.last().expect("at least one revision was taken").revision + 1);
        changes.retain_mut(|change| {
            let wanted = interest(&change.key, change.value.is_none());
            change.previous.take_if(|_| wanted != Interest::WithPrevious);
            wanted != Interest::Nothing
        });
        Ok(Changes { changes, next })
    }

    /// Whether the changes that wait for [`gather_changes`](StateReader::gather_changes) fill half
    /// of their queue. The writer should then give that caller time to catch up.
    pub fn is_gathering_behind(&self) -> bool {
        let queue = self.handover().0.lock();
        queue.bytes > queue.bytes_max / 2
    }
}
