//! Holds reads until their read index is known and applied.

use super::{ReadRefusal, ReadWaiter};
use raft::{LogIndex, ReadReady};
use std::collections::BTreeMap;
use std::mem;

/// The reads that wait. All reads that arrive between two flushes share one read index.
#[derive(Default)]
pub(super) struct Reads {
    collected: Vec<ReadWaiter>,
    collected_for_lease: Vec<ReadWaiter>,
    awaiting_index: BTreeMap<u64, Vec<ReadWaiter>>,
    awaiting_apply: BTreeMap<LogIndex, Vec<ReadWaiter>>,
    last_token: u64,
}

impl Reads {
    pub(super) fn collect(&mut self, waiter: ReadWaiter) {
        self.collected.push(waiter);
    }

    pub(super) fn collect_for_lease(&mut self, waiter: ReadWaiter) {
        self.collected_for_lease.push(waiter);
    }

    /// Returns the token under which the collected reads wait for their index, if there are any.
    pub(super) fn start(&mut self) -> Option<u64> {
        let waiters = mem::take(&mut self.collected);
        self.register(waiters)
    }

    /// Does the same for the reads that may rely on the leader's lease.
    pub(super) fn start_for_lease(&mut self) -> Option<u64> {
        let waiters = mem::take(&mut self.collected_for_lease);
        self.register(waiters)
    }

    /// Returns the reads of this index if it is already applied.
    pub(super) fn on_index(&mut self, ready: ReadReady, applied: LogIndex) -> Option<Vec<ReadWaiter>> {
        let waiters = self.awaiting_index.remove(&ready.token)?;
        if ready.index <= applied {
            return Some(waiters);
        }
        self.awaiting_apply.entry(ready.index).or_default().extend(waiters);
        None
    }

    /// Returns the groups of reads that may be served now.
    pub(super) fn on_applied(&mut self, index: LogIndex) -> impl Iterator<Item = Vec<ReadWaiter>> + use<> {
        let later = self.awaiting_apply.split_off(&index.next());
        mem::replace(&mut self.awaiting_apply, later).into_values()
    }

    /// Rejects the reads that get no index.
    pub(super) fn refuse(&mut self, token: u64, refusal: ReadRefusal) {
        refuse_all(self.awaiting_index.remove(&token), refusal);
    }

    /// Rejects the reads that wait for an entry after `index`.
    pub(super) fn refuse_after(&mut self, index: LogIndex, refusal: ReadRefusal) {
        refuse_all(self.awaiting_apply.split_off(&index.next()).into_values(), refusal);
    }

    pub(super) fn close(&mut self) {
        refuse_all(mem::take(&mut self.awaiting_index).into_values(), ReadRefusal::Stopping);
        self.refuse_after(LogIndex::ZERO, ReadRefusal::Stopping);
        refuse_all([&mut self.collected, &mut self.collected_for_lease].map(mem::take), ReadRefusal::Stopping);
    }

    fn register(&mut self, waiters: Vec<ReadWaiter>) -> Option<u64> {
        if waiters.is_empty() {
            return None;
        }
        self.last_token += 1;
        self.awaiting_index.insert(self.last_token, waiters);
        Some(self.last_token)
    }
}

fn refuse_all(groups: impl IntoIterator<Item = Vec<ReadWaiter>>, refusal: ReadRefusal) {
    groups.into_iter().flatten().for_each(|waiter| waiter(Err(refusal)));
}
