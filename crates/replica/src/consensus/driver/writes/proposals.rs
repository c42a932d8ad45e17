//! Holds the waiters of writes from their admission until their entry is applied.
//!
//! The proposed entries have ascending indexes. A new proposal replaces older proposals at the same or a
//! higher index. A method that gives up entries returns their cost, which is no longer in the log.

use crate::consensus::driver::{Cost, EntryWaiters, ORPHAN_TIMEOUT, WriteRefusal, WriteWaiter};
use bytes::Bytes;
use raft::{Instant, LogIndex, LogPosition};
use std::collections::VecDeque;
use std::{iter, mem};
use storage::payload::{BatchEncoder, Command, EncodedCommand, VALUES_IN_MEMORY_MAX};

/// The next entry, and the entries that were proposed and are not being applied yet.
#[derive(Default)]
pub(crate) struct Proposals {
    commands: BatchEncoder,
    next: NextEntry,
    proposed: VecDeque<EntryWaiters>,
}

#[derive(Default)]
struct NextEntry {
    waiters: Vec<WriteWaiter>,
    /// See [`EntryWaiters::repeatable`].
    repeatable: Vec<usize>,
    cost: Cost,
    /// How many values the commands may hold in memory when they are applied.
    values_in_memory: u32,
}

impl Proposals {
    /// The number of commands in the next entry.
    pub(crate) fn collected(&self) -> usize {
        self.next.waiters.len()
    }

    pub(crate) fn collected_cost(&self) -> Cost {
        self.next.cost
    }

    pub(crate) fn has_room_for(&self, command: &EncodedCommand, entry_bytes_max: usize) -> bool {
        // An entry is applied as a whole, so the values of all its commands are in memory together.
        self.next.values_in_memory.saturating_add(command.values_in_memory()) <= VALUES_IN_MEMORY_MAX
            && self.commands.bytes_len() + command.bytes_len() <= entry_bytes_max
    }

    pub(crate) fn collect(&mut self, command: &EncodedCommand, cost: Cost, waiter: WriteWaiter) {
        self.commands.append_encoded(command);
        self.next.cost += cost;
        self.next.values_in_memory = self.next.values_in_memory.saturating_add(command.values_in_memory());
        self.add_waiter(waiter, command.is_repeatable());
    }

    /// Adds a command of the leader itself, which has no cost.
    pub(crate) fn collect_internal(&mut self, command: &Command<'_>, is_repeatable: bool, waiter: WriteWaiter) {
        self.commands.push(command);
        self.add_waiter(waiter, is_repeatable);
    }

    /// Returns the payload of the next entry. Its waiters stay until the core has accepted or rejected it.
    pub(crate) fn take_payload(&mut self, time_ms: Option<u64>) -> Bytes {
        self.commands.take(time_ms)
    }

    /// Anything that this node proposed at this index or later in an earlier term is gone from its log.
    /// Another node may still have such an entry and commit it, so its outcome is unknown.
    pub(crate) fn on_accepted(&mut self, now: Instant, position: LogPosition) -> Cost {
        let replaced = give_up(iter::from_fn(|| self.proposed.pop_back_if(|it| it.position.index >= position.index)));
        let NextEntry { waiters, repeatable, cost, .. } = mem::take(&mut self.next);
        self.proposed.push_back(EntryWaiters { position, proposed_at: now, waiters, repeatable, cost });
        replaced
    }

    pub(crate) fn on_rejected(&mut self, refusal: &WriteRefusal) -> Cost {
        let NextEntry { waiters, cost, .. } = mem::take(&mut self.next);
        waiters.into_iter().for_each(|waiter| waiter(Err(refusal.clone())));
        cost
    }

    pub(crate) fn newest(&self) -> Option<LogPosition> {
        self.proposed.back().map(|entry| entry.position)
    }

    pub(crate) fn take_through(&mut self, index: LogIndex) -> impl Iterator<Item = EntryWaiters> {
        iter::from_fn(move || self.proposed.pop_front_if(|entry| entry.position.index <= index))
    }

    /// A snapshot up to `index` has replaced entries that were waiting to be applied.
    pub(crate) fn on_installed(&mut self, index: LogIndex) -> Cost {
        give_up(self.take_through(index))
    }

    /// Called when this node has lost leadership. Fails the writes that clients can safely retry,
    /// because another node may already be the leader. Other writes keep waiting, since most of
    /// them will still be committed.
    pub(crate) fn release_repeatable(&mut self) {
        for entry in &mut self.proposed {
            for position in entry.repeatable.drain(..) {
                let waiter = mem::replace(&mut entry.waiters[position], Box::new(|_| {}));
                waiter(Err(WriteRefusal::OutcomeUnknown));
            }
        }
    }

    /// Called regularly while this node is not the leader.
    pub(crate) fn fail_orphans(&mut self, now: Instant) -> Cost {
        give_up(iter::from_fn(|| self.proposed.pop_front_if(|entry| now.since(entry.proposed_at) > ORPHAN_TIMEOUT)))
    }

    pub(crate) fn close(&mut self) {
        self.on_rejected(&WriteRefusal::Stopping);
        give_up(self.proposed.drain(..));
    }

    fn add_waiter(&mut self, waiter: WriteWaiter, is_repeatable: bool) {
        if is_repeatable {
            self.next.repeatable.push(self.next.waiters.len());
        }
        self.next.waiters.push(waiter);
    }
}

fn give_up(entries: impl Iterator<Item = EntryWaiters>) -> Cost {
    let mut cost = Cost::default();
    for entry in entries {
        cost += entry.cost;
        entry.waiters.into_iter().for_each(|waiter| waiter(Err(WriteRefusal::OutcomeUnknown)));
    }
    cost
}
