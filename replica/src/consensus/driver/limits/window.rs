//! Limits the writes that are in the log and not applied yet (`docs/decisions/0034-fairness.md`).
//!
//! Nothing can overtake a write in the log, so writes wait outside it, where their rank counts. The log only
//! needs enough writes to keep the disks and the links busy. There are two sizes of this *window*:
//!
//! - The *wide* window holds about half a second of work. It never reduces the throughput.
//! - The *narrow* window holds about two commits of an idle cluster. It applies to callers that must
//!   yield to a lighter caller, and costs them some throughput because their batches get smaller.
//!
//! Both follow from Little's law: if a write had `n` bytes in the window and took the time `t`, then
//! `n × target / t` bytes take the target time.
//!
//! Invariants: the weight of a write is subtracted exactly once. A write of any size may enter an empty log.
//! The window stays below the Raft core's limit on uncommitted entries, which leaves capacity for renewals.

use super::cost_limits::{Cost, LIMIT_TIME};
use crate::consensus::driver::DriverSizes;
use raft::Instant;
use std::time::Duration;

/// The narrow window's target is this much longer than two commits, so that a fast cluster still has batches.
const NARROW_EXTRA_TIME: Duration = Duration::from_millis(4);
/// Admission can measure a slow cluster only if the wide window has at least this size.
const WIDE_BYTES_MIN: u64 = 2 << 20;
/// The inverse of the weight of a new measurement.
const SMOOTHING: u64 = 4;
/// With more bytes in the log, the round trips of probes may include a queue that the writes have built.
const CROWDED_BYTES: u64 = 64 << 10;
/// How long such round trips affect the commit time.
const CROWDED_TIME: Duration = Duration::from_secs(6);

/// The weight of the writes in the log, and its limits.
#[derive(Debug)]
pub(crate) struct Window {
    in_log: u64,
    /// The part of `in_log` in renewals.
    renewals: u64,
    bytes_max: u64,
    wide: Size,
    narrow: Size,
    /// How long a commit takes in the idle cluster. The narrow window does not apply until this is known.
    commit_time: Option<Duration>,
    is_crowded: bool,
    crowded_at: Option<Instant>,
}

#[derive(Debug)]
struct Size {
    bytes: u64,
    bytes_min: u64,
}

impl Window {
    pub(crate) fn new(sizes: &DriverSizes) -> Window {
        let bytes_max = sizes.window_bytes_max;
        let size = |bytes_min: u64| Size { bytes: bytes_max.min(2 * bytes_min), bytes_min: bytes_max.min(bytes_min) };
        Window {
            in_log: 0,
            renewals: 0,
            bytes_max,
            wide: size(WIDE_BYTES_MIN),
            narrow: size(sizes.window_bytes_min),
            commit_time: None,
            is_crowded: false,
            crowded_at: None,
        }
    }

    /// Whether a write may enter the log.
    pub(crate) fn admits(&self, cost: Cost, must_yield: bool) -> bool {
        let size = if must_yield && self.commit_time.is_some() { &self.narrow } else { &self.wide };
        // Renewals may exceed the window, and must not keep all other writes out of it.
        let in_log = self.in_log - self.renewals;
        // The log of a cluster in use is rarely empty, so a very large write must not wait for that.
        in_log < size.bytes && (in_log + cost.weight <= self.bytes_max || in_log <= self.bytes_max / 16)
    }

    /// Returns the weight of the writes in the log.
    pub(crate) fn in_log(&self) -> u64 {
        self.in_log
    }

    /// Returns the time that a write should take in the narrow window, once that window applies.
    pub(crate) fn narrow_target(&self) -> Option<Duration> {
        self.commit_time.map(|time| time.saturating_mul(2).saturating_add(NARROW_EXTRA_TIME))
    }

    /// Whether a renewal of a caller that must yield may enter the log. Only other renewals can delay it.
    pub(crate) fn admits_heavy_renewal(&self) -> bool {
        self.commit_time.is_none() || self.renewals < self.narrow.bytes
    }

    /// Records that a write enters the log, and notes in its cost what it has found there.
    pub(crate) fn on_appended(&mut self, now: Instant, cost: &mut Cost) {
        self.in_log += cost.weight;
        self.renewals += cost.renewals;
        self.is_crowded |= self.in_log > CROWDED_BYTES;
        cost.entered = Some((now, self.in_log));
    }

    /// Records that writes were applied, or never will be.
    pub(crate) fn on_finished(&mut self, cost: Cost) {
        assert!(
            cost.weight <= self.in_log,
            "{} bytes are counted off, and {} are in the log",
            cost.weight,
            self.in_log
        );
        self.in_log -= cost.weight;
        self.renewals -= cost.renewals;
    }

    /// Adapts both sizes to the time that the last of some applied writes has taken.
    pub(crate) fn observe(&mut self, now: Instant, cost: Cost) {
        let Some((entered_at, bytes)) = cost.entered else { return };
        let (time, commits) = (now.since(entered_at), self.commit_time.unwrap_or_default().saturating_mul(2));
        self.wide.adapt(bytes, time, commits.saturating_add(LIMIT_TIME), self.bytes_max);
        self.narrow.adapt(bytes, time, self.narrow_target().unwrap_or(NARROW_EXTRA_TIME), self.wide.bytes);
    }

    /// Follows the commit time that the probes have measured.
    ///
    /// A longer time is ignored while the log is crowded. Otherwise a wider window would lengthen the round
    /// trips, which would widen the window again. If commits have really become slower, the narrow window
    /// shrinks until the log is no longer crowded.
    pub(crate) fn follow_commit_time(&mut self, now: Instant, measured: Option<Duration>) {
        if std::mem::replace(&mut self.is_crowded, self.in_log > CROWDED_BYTES) {
            self.crowded_at = Some(now);
        }
        let is_calm = self.crowded_at.is_none_or(|at| now.since(at) > CROWDED_TIME);
        if measured.is_some() && (is_calm || self.commit_time.is_none() || measured < self.commit_time) {
            self.commit_time = measured;
        }
    }
}

impl Size {
    fn adapt(&mut self, bytes: u64, time: Duration, target: Duration, bytes_max: u64) {
        let fitting = u128::from(bytes) * target.as_micros() / time.as_micros().max(1);
        let fitting = u64::try_from(fitting).unwrap_or(u64::MAX).min(bytes_max);
        // A few writes that were fast do not show that more would have been slow.
        if fitting > self.bytes || time > target {
            self.bytes = ((self.bytes * (SMOOTHING - 1) + fitting) / SMOOTHING).max(self.bytes_min);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::collections::VecDeque;

    /// Floods a link that has this rate and delay with writes of 16 kB for twenty seconds. Returns the
    /// longest time that a write has spent in the log in the second half, and the share of the rate that was used.
    fn flood(bytes_per_second: u64, delay: Duration, must_yield: bool) -> (Duration, f64) {
        const BYTES: u64 = 16_000;
        let (mut window, mut now) = (Window::new(&DriverSizes::default()), Instant::ORIGIN);
        window.follow_commit_time(now, Some(delay));
        let (mut log, mut free_at, mut longest, mut done) = (VecDeque::new(), now, Duration::ZERO, 0);
        while now.since(Instant::ORIGIN) < Duration::from_secs(20) {
            let mut cost = Cost::default();
            cost.weight = BYTES;
            while window.admits(cost, must_yield) {
                window.on_appended(now, &mut cost);
                free_at = free_at.max(now) + Duration::from_nanos(BYTES * 1_000_000_000 / bytes_per_second);
                log.push_back((free_at + delay, now, cost));
            }
            let (applied_at, entered_at, cost) = log.pop_front().unwrap();
            now = applied_at;
            window.on_finished(cost);
            window.observe(now, cost);
            if now.since(Instant::ORIGIN) >= Duration::from_secs(10) {
                longest = longest.max(now.since(entered_at));
                done += BYTES;
            }
        }
        (longest, done as f64 / (10 * bytes_per_second) as f64)
    }

    #[test]
    fn both_windows_keep_near_and_distant_links_busy_and_the_narrow_one_keeps_the_log_short() {
        for (rate, delay_ms) in [(3_000_000, 1), (100_000_000, 1), (3_000_000, 80), (50_000_000, 80)] {
            let delay = Duration::from_millis(delay_ms);
            let ((wide, wide_use), (narrow, narrow_use)) = (flood(rate, delay, false), flood(rate, delay, true));
            assert!(wide_use > 0.97 && narrow_use > 0.9, "{rate} at {delay:?}: {wide_use} and {narrow_use}");
            assert!(wide < 2 * LIMIT_TIME + 2 * delay, "{rate} at {delay:?}: {wide:?}");
            assert!(narrow < 3 * delay + Duration::from_millis(15), "{rate} at {delay:?}: {narrow:?}");
        }
    }

    #[test]
    fn a_queue_of_its_own_writes_does_not_widen_the_window() {
        let (mut window, mut now) = (Window::new(&DriverSizes::default()), Instant::ORIGIN);
        let (idle, queued, mut cost) = (Duration::from_millis(1), Duration::from_millis(50), Cost::default());
        window.follow_commit_time(now, Some(idle));
        cost.weight = 2 * CROWDED_BYTES;
        window.on_appended(now, &mut cost);
        now = now + 2 * CROWDED_TIME;
        window.follow_commit_time(now, Some(queued));
        assert_eq!(window.commit_time, Some(idle));
        window.on_finished(cost);
        (1..=2).for_each(|turn| window.follow_commit_time(now + 2 * CROWDED_TIME * turn, Some(queued)));
        assert_eq!(window.commit_time, Some(queued));
    }
}
