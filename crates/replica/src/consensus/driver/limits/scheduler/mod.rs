//! Decides when a write enters the log: one fair queue in front of one window (`docs/decisions/0034-fairness.md`).
//!
//! All amounts are *work*, which is measured in bytes. The scheduler reads no clock and does no I/O.
//!
//! Invariants: the cost of an admitted write is subtracted exactly once. A write of any size enters the log when its
//! turn has come. The writes of one connection stay in order.

mod estimates;
#[cfg(test)]
mod tests;
mod window;

use estimates::{Correction, Estimates};
use protocol::sharing::{CallerKey, FairQueue, QUANTUM};
use raft::Instant;
use std::ops::AddAssign;
use std::time::Duration;
use window::{Progress, Window};

/// The work of any command in addition to its bytes: its rows in the state, its waiter and its response.
pub(crate) const COMMAND_WORK: u64 = 256;
/// The queue is full when it holds the work of this time, which is less than half of a client's default timeout.
pub(crate) const QUEUE_TIME: Duration = Duration::from_secs(2);
/// The least that the queue holds, so that a slow cluster accepts a burst.
const QUEUE_WORK_MIN: u64 = 4 << 20;

/// What the scheduler has to know about a write.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Demand {
    pub(crate) caller: CallerKey,
    pub(crate) bytes: u64,
    /// The kind of its work, if its size does not tell how much that is.
    pub(crate) kind: Option<usize>,
}

impl Demand {
    fn known(self) -> u64 {
        self.bytes + COMMAND_WORK
    }
}

/// The cost of one write, or of several.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Cost {
    /// The work that follows from the sizes of the commands.
    known: u64,
    /// The estimated work of the commands in the window, and of those that have passed the full window.
    in_window: u64,
    passed: u64,
    /// The progress when the last command has entered the log.
    start: Option<Progress>,
}

impl Cost {
    fn weight(self) -> u64 {
        self.in_window + self.passed
    }
}

impl AddAssign for Cost {
    fn add_assign(&mut self, other: Cost) {
        self.known += other.known;
        self.in_window += other.in_window;
        self.passed += other.passed;
        self.start = other.start.or(self.start);
    }
}

/// A write that enters the log now.
pub(crate) struct Admitted<T> {
    pub(crate) write: T,
    /// It must be passed to [`Scheduler::finish`] or [`Scheduler::cancel`].
    pub(crate) cost: Cost,
    pub(crate) correction: Option<Correction>,
}

/// What has happened to a write that was offered.
pub(crate) enum Offered<T> {
    Admitted(Admitted<T>),
    Queued,
    Refused(T),
}

struct Waiting<T> {
    write: T,
    demand: Demand,
    /// The value of [`Scheduler::served`] at its arrival.
    served: u64,
}

pub(crate) struct Scheduler<T> {
    queue: FairQueue<Waiting<T>>,
    /// A write stays in the queue when its client leaves, so the queue needs its own bound on memory.
    queue_max: u64,
    window: Window,
    estimates: Estimates,
    in_log: Cost,
    /// The work that has left the queue. Writes age by this clock, on which one long delete makes none of them overdue.
    served: u64,
}

impl<T> Scheduler<T> {
    /// Takes the bounds of the window and of the queue.
    pub(crate) fn new(window_min: u64, window_max: u64, queue_max: u64) -> Scheduler<T> {
        let window = Window::new(window_min, window_max);
        Scheduler {
            queue: FairQueue::default(),
            queue_max,
            window,
            estimates: Estimates::default(),
            in_log: Cost::default(),
            served: 0,
        }
    }

    pub(crate) fn offer(&mut self, now: Instant, demand: Demand, write: T) -> Offered<T> {
        let (weight, size) = (weight(&self.estimates, demand), self.window.size());
        if !self.has_queued() && self.in_log.in_window < size {
            return Offered::Admitted(self.admit(now, demand, write, Cost { in_window: weight, ..Cost::default() }));
        }
        let (queued, _) = self.queue.standing(demand.caller, self.queue_limit());
        // As in FQ-CoDel, a caller without a backlog goes first. A crowd of them gets only a small part of the log, or it
        // would starve the others. As in the ledger, each write leaves as much of that part free as it takes.
        if queued == 0 && self.in_log.passed + 2 * weight <= QUANTUM.min(size / 4) {
            return Offered::Admitted(self.admit(now, demand, write, Cost { passed: weight, ..Cost::default() }));
        }
        self.enqueue(demand, write)
    }

    /// Lets a write wait for [`Scheduler::next`], unless the queue is full.
    pub(crate) fn enqueue(&mut self, demand: Demand, write: T) -> Offered<T> {
        if self.queue.rejects(demand.caller, self.queue_limit(), self.queue_max) {
            return Offered::Refused(write);
        }
        // Estimates may still change, so they refuse nobody.
        self.queue.push(demand.caller, demand.known(), Waiting { write, demand, served: self.served });
        Offered::Queued
    }

    /// Returns the write whose turn it is, if the window has room.
    pub(crate) fn next(&mut self, now: Instant) -> Option<Admitted<T>> {
        if !self.has_queued() || self.in_log.in_window >= self.window.size() {
            return None;
        }
        // An estimate may stem from one huge delete, for which no later write should wait that long.
        let limit = self.queue_limit();
        let (weight, Waiting { write, demand, .. }) = self.queue.pop(|waiting| {
            let weight = weight(&self.estimates, waiting.demand);
            (weight.min(limit.max(waiting.demand.known())), (weight, waiting))
        })?;
        self.served += weight.min(limit);
        Some(self.admit(now, demand, write, Cost { in_window: weight, ..Cost::default() }))
    }

    /// Whether an admitted write may join the entry that is being collected.
    ///
    /// An entry is sent, synced and applied as a whole. If the whole window were one entry, the links would be idle
    /// during each commit.
    pub(crate) fn may_share_entry(&self, collected: Cost, write: Cost) -> bool {
        collected.weight() + write.weight() <= self.window.size() / 4
    }

    /// Records that writes were applied, and their work beyond their sizes.
    pub(crate) fn finish(&mut self, now: Instant, cost: Cost, work: u64) {
        self.cancel(cost);
        if let Some(start) = cost.start {
            // Such work does not cross the links, so it widens the window only if writes wait because of it.
            let do_writes_wait = self.has_queued();
            self.window.finish(now, start, cost.known + if do_writes_wait { work } else { 0 }, do_writes_wait);
        }
    }

    /// Records that admitted writes will not be reported as applied.
    pub(crate) fn cancel(&mut self, cost: Cost) {
        let subtract = |total: u64, part| total.checked_sub(part).expect("a cost is subtracted only once");
        self.in_log.known = subtract(self.in_log.known, cost.known);
        self.in_log.in_window = subtract(self.in_log.in_window, cost.in_window);
        self.in_log.passed = subtract(self.in_log.passed, cost.passed);
    }

    /// Must be called regularly, with the commit time of the probes. Returns the writes that have waited too long.
    pub(crate) fn tick(&mut self, now: Instant, commit_time: Option<Duration>) -> Vec<T> {
        commit_time.inspect(|time| self.window.follow_commit_time(now, *time));
        self.estimates.forget_unused(now);
        // A write that has waited for two full queues has hardly any of its client's timeout left.
        self.remove_older_than(self.served.saturating_sub(2 * self.queue_limit()))
    }

    /// Removes all waiting writes.
    pub(crate) fn drain(&mut self) -> Vec<T> {
        if self.has_queued() { self.remove_older_than(u64::MAX) } else { Vec::new() }
    }

    pub(crate) fn has_queued(&self) -> bool {
        self.queue.weight() > 0
    }

    /// Returns about how many bytes of writes are in the log.
    pub(crate) fn bytes_in_log(&self) -> u64 {
        self.in_log.known
    }

    fn remove_older_than(&mut self, served: u64) -> Vec<T> {
        let mut removed = Vec::new();
        self.queue.remove_while(&[], &mut |waiting| waiting.served < served, &mut removed);
        removed.into_iter().map(|waiting| waiting.write).collect()
    }

    /// Half of the queue's memory stays free for the callers that have no more than an equal share.
    fn queue_limit(&self) -> u64 {
        self.window.work_in(QUEUE_TIME).max(QUEUE_WORK_MIN).min(self.queue_max / 2)
    }

    fn admit(&mut self, now: Instant, demand: Demand, write: T, mut cost: Cost) -> Admitted<T> {
        cost.known = demand.known();
        cost.start = Some(self.window.start(now, self.in_log.weight(), cost.weight()));
        self.in_log += cost;
        Admitted { write, cost, correction: demand.kind.map(|kind| self.estimates.start(now, demand.caller, kind)) }
    }
}

fn weight(estimates: &Estimates, demand: Demand) -> u64 {
    demand.known() + demand.kind.map_or(0, |kind| estimates.of(demand.caller, kind))
}
