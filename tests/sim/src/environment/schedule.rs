//! Virtual time and its events.
//!
//! Time stands still during an event and then jumps to the next event. Events at the same moment
//! happen in the order in which they were scheduled, so a run depends only on its seed.

use std::cmp::Reverse;
use std::collections::BinaryHeap;
use std::fmt;
use std::ops::Add;
use std::time::Duration;

/// The wall clocks' reading at the start of a run, in milliseconds since 1970.
pub(crate) const EPOCH_MS: u64 = 1_800_000_000_000;

/// A moment of simulated time, in nanoseconds since the start of the run. Nodes never see it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default)]
pub struct Time(pub u64);

impl Time {
    /// The start of a run.
    pub const START: Time = Time(0);

    /// Returns the time elapsed since `earlier`, or zero if `earlier` is in the future.
    #[must_use]
    pub fn since(self, earlier: Time) -> Duration {
        Duration::from_nanos(self.0.saturating_sub(earlier.0))
    }
}

impl Add<Duration> for Time {
    type Output = Time;

    fn add(self, duration: Duration) -> Time {
        Time(self.0.saturating_add(u64::try_from(duration.as_nanos()).unwrap_or(u64::MAX)))
    }
}

impl fmt::Display for Time {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:.6} s", Duration::from_nanos(self.0).as_secs_f64())
    }
}

/// The events, in order.
///
/// The heap holds only times and slot indexes, because the events are large and would be moved at
/// every step through the heap.
#[derive(Debug)]
pub struct Schedule<T> {
    now: Time,
    count: u64,
    due: BinaryHeap<Reverse<Due>>,
    /// The events by slot. A free slot is `None`.
    slots: Vec<Option<T>>,
    free: Vec<usize>,
}

/// Ordered by time, then by the order of scheduling.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Due {
    at: Time,
    number: u64,
    slot: usize,
}

impl<T> Schedule<T> {
    /// Creates an empty schedule.
    #[must_use]
    pub fn new() -> Schedule<T> {
        Schedule {
            now: Time::START,
            count: 0,
            due: BinaryHeap::with_capacity(1024),
            slots: Vec::with_capacity(1024),
            free: Vec::new(),
        }
    }

    /// The current time.
    #[must_use]
    pub fn now(&self) -> Time {
        self.now
    }

    /// Schedules the event `what` at `at`, or immediately if that time has passed.
    pub fn at(&mut self, at: Time, what: T) {
        self.count += 1;
        let slot = match self.free.pop() {
            Some(slot) => {
                self.slots[slot] = Some(what);
                slot
            }
            None => {
                self.slots.push(Some(what));
                self.slots.len() - 1
            }
        };
        self.due.push(Reverse(Due { at: at.max(self.now), number: self.count, slot }));
    }

    /// Schedules `what` after a delay.
    pub fn after(&mut self, delay: Duration, what: T) {
        self.at(self.now + delay, what);
    }

    /// Advances to the next event.
    pub fn go_on(&mut self) -> Option<T> {
        let Reverse(due) = self.due.pop()?;
        assert!(due.at >= self.now, "time went back from {} to {}", self.now, due.at);
        self.now = due.at;
        self.free.push(due.slot);
        let what = self.slots[due.slot].take();
        Some(what.expect("each slot in the heap holds an event"))
    }
}

impl<T> Default for Schedule<T> {
    fn default() -> Schedule<T> {
        Schedule::new()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn things_happen_in_the_order_of_time_and_then_of_scheduling() {
        let mut schedule = Schedule::new();
        for (at, what) in [(30, 'd'), (10, 'a'), (20, 'b'), (20, 'c')] {
            schedule.at(Time(at), what);
        }
        let order: String = std::iter::from_fn(|| schedule.go_on()).collect();
        assert_eq!((order.as_str(), schedule.now()), ("abcd", Time(30)));
        schedule.at(Time(5), 'e');
        assert_eq!(
            (schedule.go_on(), schedule.now()),
            (Some('e'), Time(30)),
            "an event in the past happens immediately"
        );
    }
}
