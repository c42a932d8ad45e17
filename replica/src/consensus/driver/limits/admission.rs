//! Admission control: a write that cannot complete in time is rejected before it enters the log.
//!
//! Accepted writes wait until a majority has written them to the log and the state machine has
//! applied them. If the leader accepts more writes than the logs and the state machine can process,
//! every client times out before its response arrives, and does not learn whether its write was
//! applied. The leader therefore measures its throughput in bytes per second, and accepts no more
//! than it can process in [`WAIT_MAX`], which is half of a client's default timeout. By Little's
//! law this bounds the time that a write waits.
//!
//! The measurement counts only *busy* time, which is the time during which a write was pending.
//! Idle time says nothing about the disk. The rate is smoothed over about a second, so one slow
//! fdatasync hardly changes it, but a hung disk does. Under light load the measured rate is too
//! low, because it reflects the latency of single writes. A measurement below the current rate
//! therefore counts only if the disk was saturated during the whole measurement ([`FULL_BYTES`]).
//! Until a leader has a measurement, it assumes a modest disk.
//!
//! [`cost_limits`](super::cost_limits) estimates the work that a command causes in addition to
//! writing its own bytes. The throughput measurement uses the real work, not the estimate.
//!
//! Invariants: the bytes of an accepted write are subtracted from the pending bytes exactly once. A
//! write of any size is accepted when no other write is pending.
//!
//! Not covered: the time that requests spend on the network. `ranks.rs` and `window.rs` provide the
//! fairness between clients.

use raft::Instant;
use std::time::Duration;

/// The longest time that an accepted write should wait for its response.
const WAIT_MAX: Duration = Duration::from_millis(2_500);
/// This many bytes may always be pending, whatever the rate.
const FLOOR_BYTES: u64 = 4 << 20;
/// The assumed rate until one is measured. It admits two values of the default maximum size.
const BYTES_PER_SECOND_ASSUMED: u64 = 8 << 20;
/// If at least this many bytes are pending all the time, the disk is saturated.
const FULL_BYTES: u64 = 1 << 20;
/// The busy time covered by one measurement.
const WINDOW: Duration = Duration::from_millis(250);
/// The inverse of the weight of a new measurement.
const SMOOTHING: u64 = 4;

/// Measures the leader's write throughput, and limits the bytes of pending writes accordingly.
#[derive(Debug, Clone)]
pub(crate) struct Admission {
    /// Bytes that are accepted and not processed yet.
    waiting_bytes: u64,
    /// Bytes processed in this window.
    done_bytes: u64,
    /// Busy time in this window, up to `looked_at`.
    busy: Duration,
    updated_at: Instant,
    /// The minimum of the pending bytes during this window.
    waiting_bytes_min: u64,
    bytes_per_second: u64,
}

impl Admission {
    /// Starts with no pending writes and no measurement of the disk.
    pub(crate) fn new(now: Instant) -> Admission {
        Admission {
            waiting_bytes: 0,
            done_bytes: 0,
            busy: Duration::ZERO,
            updated_at: now,
            waiting_bytes_min: 0,
            bytes_per_second: BYTES_PER_SECOND_ASSUMED,
        }
    }

    /// Whether a write of this size may be accepted.
    pub(crate) fn admits(&mut self, now: Instant, bytes: u64) -> bool {
        self.update_rate(now);
        self.waiting_bytes == 0 || self.waiting_bytes.saturating_add(bytes) <= self.limit()
    }

    /// Records an accepted write.
    pub(crate) fn on_accepted(&mut self, now: Instant, bytes: u64) {
        self.update_rate(now);
        self.waiting_bytes = self.waiting_bytes.saturating_add(bytes);
    }

    /// Records that writes of `bytes` have completed, and that they took `done_bytes` of work. On a
    /// follower this is not a measurement: no client waits there, so there is no busy time.
    pub(crate) fn on_completed(&mut self, now: Instant, bytes: u64, done_bytes: u64) {
        self.update_rate(now);
        if self.waiting_bytes > 0 {
            self.done_bytes = self.done_bytes.saturating_add(done_bytes);
        }
        self.drop_waiting(bytes);
    }

    /// Records that writes of `bytes` are no longer pending, although they were not processed.
    pub(crate) fn release_capacity(&mut self, now: Instant, bytes: u64) {
        self.update_rate(now);
        self.drop_waiting(bytes);
    }

    /// Returns the bytes of work that can be processed in `time`.
    pub(crate) fn capacity_in(&self, time: Duration) -> u64 {
        let bytes = u128::from(self.bytes_per_second) * time.as_millis() / 1_000;
        u64::try_from(bytes).unwrap_or(u64::MAX)
    }

    /// Returns the maximum number of pending bytes.
    fn limit(&self) -> u64 {
        FLOOR_BYTES.max(self.capacity_in(WAIT_MAX))
    }

    fn drop_waiting(&mut self, bytes: u64) {
        assert!(bytes <= self.waiting_bytes, "{bytes} bytes are counted off, and {} wait", self.waiting_bytes);
        self.waiting_bytes -= bytes;
        self.waiting_bytes_min = self.waiting_bytes_min.min(self.waiting_bytes);
    }

    /// Adds the time since the last call if writes were pending during it, and evaluates every
    /// window that this completes.
    fn update_rate(&mut self, now: Instant) {
        if self.waiting_bytes > 0 {
            self.busy += now.since(self.updated_at);
        }
        self.updated_at = self.updated_at.max(now);
        if self.busy < WINDOW {
            return;
        }
        let measured = u128::from(self.done_bytes) * 1_000_000 / self.busy.as_micros();
        let measured = u64::try_from(measured).unwrap_or(u64::MAX);
        if measured > self.bytes_per_second || self.waiting_bytes_min >= FULL_BYTES {
            // A long gap covers many windows; beyond 64 the result no longer changes.
            let windows = (self.busy.as_millis() / WINDOW.as_millis()).min(64);
            for _ in 0..windows {
                let known = self.bytes_per_second;
                self.bytes_per_second = known - known / SMOOTHING + measured / SMOOTHING;
            }
        }
        self.waiting_bytes_min = self.waiting_bytes;
        self.done_bytes = 0;
        self.busy = Duration::ZERO;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MIB: usize = 1 << 20;

    /// A disk with a fixed rate that does one write after the other, under constant load.
    struct Rig {
        admission: Admission,
        now: Instant,
        /// When the disk finishes its current writes.
        free_at: Instant,
        waiting: std::collections::VecDeque<(Instant, usize)>,
        refused: usize,
        longest: Duration,
    }

    impl Rig {
        fn new() -> Rig {
            let now = Instant::ORIGIN;
            let (waiting, longest) = (std::collections::VecDeque::new(), Duration::ZERO);
            Rig { admission: Admission::new(now), now, free_at: now, waiting, refused: 0, longest }
        }

        fn offer(&mut self, bytes: usize) {
            if self.admission.admits(self.now, bytes as u64) {
                self.admission.on_accepted(self.now, bytes as u64);
                self.waiting.push_back((self.now, bytes));
            } else {
                self.refused += 1;
            }
        }

        /// Lets the disk work for `time`.
        fn work(&mut self, time: Duration, bytes_per_second: u64) {
            let until = self.now + time;
            while let Some((taken, bytes)) = self.waiting.front().copied() {
                let takes = Duration::from_micros(bytes as u64 * 1_000_000 / bytes_per_second);
                let done = self.free_at.max(taken) + takes;
                if done > until {
                    break;
                }
                self.free_at = done;
                self.waiting.pop_front();
                self.admission.on_completed(done, bytes as u64, bytes as u64);
                self.longest = self.longest.max(done.since(taken));
            }
            self.now = until;
        }
    }

    #[test]
    fn under_any_load_what_is_taken_is_soon_answered_in_time() {
        for (bytes, rate) in [(8 * MIB, 60 << 20), (8 * MIB, 16 << 20), (MIB, 10 << 20), (1_000, 3 << 20)] {
            let mut rig = Rig::new();
            for step in 0..600 {
                if step == 100 {
                    // Ten seconds are enough to measure the disk.
                    rig.longest = Duration::ZERO;
                }
                for _ in 0..(20 << 20) / bytes {
                    rig.offer(bytes);
                }
                rig.work(Duration::from_millis(100), rate);
            }
            assert!(rig.refused > 0, "{bytes} bytes at {rate}: nothing was refused");
            assert!(rig.longest < 2 * WAIT_MAX, "{bytes} bytes at {rate}: {:?}", rig.longest);
            assert!(rig.longest > WAIT_MAX / 2, "{bytes} bytes at {rate}: refused too early, {:?}", rig.longest);
        }
    }

    /// A newly elected leader has no measurement yet.
    #[test]
    fn two_of_the_largest_values_are_taken_at_the_start() {
        let mut rig = Rig::new();
        (0..2).for_each(|_| rig.offer(8 * MIB + 100));
        assert_eq!(rig.refused, 0);
        rig.offer(8 * MIB);
        assert_eq!(rig.refused, 1);
    }

    /// A follower applies the same entries, and no client waits for it.
    #[test]
    fn what_a_follower_has_done_says_nothing_once_it_leads() {
        let mut rig = Rig::new();
        for _ in 0..100 {
            rig.now = rig.now + Duration::from_millis(100);
            rig.admission.on_completed(rig.now, 0, 100 << 20);
        }
        for _ in 0..100 {
            rig.offer(MIB);
            rig.work(Duration::from_millis(100), 10 << 20);
        }
        assert!(rig.admission.capacity_in(Duration::from_secs(1)) <= 11 << 20, "{:?}", rig.admission);
    }

    #[test]
    fn light_load_does_not_make_the_disk_look_slow() {
        let mut rig = Rig::new();
        for _ in 0..1_000 {
            (0..10).for_each(|_| rig.offer(100));
            rig.work(Duration::from_millis(10), 1 << 20);
        }
        (0..2).for_each(|_| rig.offer(8 * MIB));
        assert_eq!(rig.refused, 0);
    }

    #[test]
    fn a_load_that_the_disk_can_do_is_never_refused() {
        let mut rig = Rig::new();
        for _ in 0..1_000 {
            (0..4).for_each(|_| rig.offer(MIB / 4));
            rig.work(Duration::from_millis(50), 30 << 20);
        }
        assert_eq!(rig.refused, 0);
    }

    #[test]
    fn a_burst_after_light_load_is_soon_taken_at_the_rate_of_the_disk() {
        let mut rig = Rig::new();
        for _ in 0..1_000 {
            rig.offer(100);
            rig.work(Duration::from_millis(10), 64 << 20);
        }
        for _ in 0..50 {
            (0..8).for_each(|_| rig.offer(MIB));
            rig.work(Duration::from_millis(100), 64 << 20);
        }
        let waiting: usize = rig.waiting.iter().map(|(_, bytes)| bytes).sum();
        assert!(waiting > 32 * MIB, "{waiting} bytes wait");
    }

    #[test]
    fn one_write_is_taken_when_nothing_waits_however_long_it_is() {
        let mut admission = Admission::new(Instant::ORIGIN);
        assert!(admission.admits(Instant::ORIGIN, (30 * MIB) as u64), "a value of the highest setting");
        admission.on_accepted(Instant::ORIGIN, (30 * MIB) as u64);
        assert!(!admission.admits(Instant::ORIGIN, 1));
    }

    #[test]
    fn a_disk_that_stands_still_soon_takes_no_more_than_the_floor() {
        let mut rig = Rig::new();
        for _ in 0..100 {
            (0..8).for_each(|_| rig.offer(MIB));
            rig.work(Duration::from_millis(100), 64 << 20);
        }
        rig.now = rig.now + Duration::from_secs(5);
        assert!(!rig.admission.admits(rig.now, 1));
        let bytes: usize = rig.waiting.drain(..).map(|(_, bytes)| bytes).sum();
        rig.admission.release_capacity(rig.now, bytes as u64);
        rig.admission.on_accepted(rig.now, (3 * MIB) as u64);
        assert!(rig.admission.admits(rig.now, MIB as u64));
        assert!(!rig.admission.admits(rig.now, (MIB + 1) as u64));
    }
}
