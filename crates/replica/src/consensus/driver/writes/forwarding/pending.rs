//! The commands that a follower has forwarded, and whose outcome it waits for.

use crate::consensus::driver::{WriteOutcome, WriteRequest};
use parking_lot::{Mutex, MutexGuard};
use raft::{Entry, Instant, Term};
use std::collections::BTreeMap;
use std::sync::Arc;
use storage::payload::ForwardTag;
use storage::state::Outcome;

/// The forwarded writes of one process, by number. The driver shares them with the apply thread.
/// Whichever of the two removes a write calls its waiter.
#[derive(Clone)]
pub struct PendingWrites {
    pub(super) process: u64,
    writes: Arc<Mutex<BTreeMap<u64, Pending>>>,
}

pub(super) struct Pending {
    pub(super) request: WriteRequest,
    /// The only term in which the command can enter the log.
    pub(super) term: Term,
    pub(super) sent_at: Instant,
}

impl PendingWrites {
    pub(super) fn new(process: u64) -> PendingWrites {
        PendingWrites { process, writes: Arc::default() }
    }

    pub(super) fn lock(&self) -> MutexGuard<'_, BTreeMap<u64, Pending>> {
        self.writes.lock()
    }

    /// Calls the waiters of the commands in an applied entry.
    pub fn answer(&self, entry: &Entry, revision: u64, outcomes: Vec<Outcome>) {
        for (tag, outcome) in ForwardTag::of_batch(&entry.payload).zip(outcomes) {
            let Some(tag) = tag.filter(|tag| tag.process == self.process) else { continue };
            let Some(Pending { request, term, .. }) = self.lock().remove(&tag.number) else { continue };
            assert_eq!(term, entry.term, "{tag:?} was proposed in a term that it was not sent in");
            (request.waiter)(Ok(WriteOutcome { index: entry.index, revision, outcome, work: 0 }));
        }
    }
}
