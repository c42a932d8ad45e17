//! Makes heavy callers rest after their writes have been slow (`docs/decisions/0034-fairness.md`).
//!
//! The narrow window keeps the log short, but the disks and the cores stay saturated, and that delays light
//! callers too. While light callers write, heavy callers therefore rest in proportion to the time by which
//! their writes have exceeded the window's target.
//!
//! An *oversized* write delays all writes behind it however narrow the window is. The next oversized write
//! therefore waits much longer, so that only a small part of the other requests meets one.
//!
//! Invariant: only the writes of heavy callers start a rest, so a rest cannot prolong itself.

use super::cost_limits::Cost;
use crate::consensus::driver::DriverSizes;
use raft::Instant;
use std::time::Duration;

/// The multiple of the excess time, and the longest rest.
const ORDINARY: (u32, Duration) = (4, Duration::from_millis(250));
/// The same between oversized writes. The longest rest is below the default timeout of clients.
const OVERSIZED: (u32, Duration) = (50, Duration::from_secs(3));

/// Returns the size above which a write is oversized.
pub(super) fn oversized_bytes(sizes: &DriverSizes) -> u64 {
    2 * sizes.entry_bytes_max as u64
}

/// The times before which heavy callers may not write.
#[derive(Debug)]
pub(crate) struct Rests {
    oversized_bytes: u64,
    ordinary_until: Option<Instant>,
    oversized_until: Option<Instant>,
}

impl Rests {
    pub(crate) fn new(sizes: &DriverSizes) -> Rests {
        Rests { oversized_bytes: oversized_bytes(sizes), ordinary_until: None, oversized_until: None }
    }

    /// Whether a write may enter the log.
    pub(crate) fn admits(&self, now: Instant, cost: Cost) -> bool {
        let is_over = |until: Option<Instant>| until.is_none_or(|until| until <= now);
        (cost.yielding_since.is_none() || is_over(self.ordinary_until))
            && (cost.largest_yielding <= self.oversized_bytes || is_over(self.oversized_until))
    }

    /// Starts a rest if applied writes of heavy callers have taken longer than the target.
    pub(crate) fn observe(&mut self, now: Instant, cost: Cost, target: Duration) {
        let excess = cost.yielding_since.and_then(|since| now.since(since).checked_sub(target));
        let Some(excess) = excess else { return };
        let until = |(factor, time_max): (u32, Duration)| Some(now + excess.saturating_mul(factor).min(time_max));
        self.ordinary_until = self.ordinary_until.max(until(ORDINARY));
        if cost.largest_yielding > self.oversized_bytes {
            self.oversized_until = self.oversized_until.max(until(OVERSIZED));
        }
    }

    /// Returns when the next rest ends.
    pub(crate) fn next_end(&self) -> Option<Instant> {
        self.ordinary_until.into_iter().chain(self.oversized_until).min()
    }

    /// Forgets the rests that have ended.
    pub(crate) fn forget_ended(&mut self, now: Instant) {
        self.ordinary_until.take_if(|until| *until <= now);
        self.oversized_until.take_if(|until| *until <= now);
    }
}
