//! Spreads the work of RocksDB compactions over time, so that they do not disturb clients.
//!
//! A throttled compaction sleeps most of the time. It must nevertheless keep up with the writes, or it
//! would only be postponed until all nodes have to hurry together. It therefore never sleeps so long
//! that it processes less than [`AMPLIFICATION`] times the bytes that flushes write in the same time.

use parking_lot::Mutex;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::{Duration, Instant};

/// A throttled RocksDB compaction checks the clock after this many rows, or this many bytes.
const ROWS_PER_CHECK: u32 = 128;
const BYTES_PER_CHECK: usize = 64 << 10;
/// A throttled RocksDB compaction sleeps after working for this long.
const WORK_TIME: Duration = Duration::from_micros(500);
/// A throttled RocksDB compaction sleeps this many times as long as it worked, so it takes an
/// eighth of a processor.
pub(in crate::state) const SLEEP_FACTOR: u32 = 7;
/// About how often RocksDB compactions read a row of `history` during its life.
const AMPLIFICATION: f64 = 10.0;
/// The rate of flushes is averaged over about this time.
const RATE_WINDOW: Duration = Duration::from_secs(20);
/// The maximum length of a sleep, however long the preceding work took.
const SLEEP_MAX: Duration = Duration::from_millis(100);

/// The sleep factor of RocksDB compactions, shared with the compaction filters. Each row that a
/// compaction of `history` or `changes` reads passes through a filter. Throttling is initially off.
#[derive(Debug, Clone, Default)]
pub(in crate::state) struct Throttle(Arc<Shared>);

#[derive(Debug, Default)]
struct Shared {
    sleep_factor: AtomicU32,
    /// The average bytes per second that flushes write, as of the last flush.
    flushed: Mutex<Option<(f64, Instant)>>,
}

impl Throttle {
    /// Zero turns throttling off.
    pub(in crate::state) fn set(&self, sleep_factor: u32) {
        self.0.sleep_factor.store(sleep_factor, Ordering::SeqCst);
    }

    /// Records that a flush has written keys and values that compactions will have to read.
    pub(in crate::state) fn on_flushed(&self, now: Instant, bytes: usize) {
        let rate = self.flush_rate(now) + bytes as f64 / RATE_WINDOW.as_secs_f64();
        *self.0.flushed.lock() = Some((rate, now));
    }

    fn flush_rate(&self, now: Instant) -> f64 {
        let decay = |at| (-now.saturating_duration_since(at).div_duration_f64(RATE_WINDOW)).exp();
        self.0.flushed.lock().map_or(0.0, |(rate, at)| rate * decay(at))
    }

    /// How long a RocksDB compaction sleeps after it has worked on these bytes for this long.
    fn sleep_after(&self, now: Instant, worked: Duration, bytes: usize) -> Duration {
        let allowed = Duration::try_from_secs_f64(bytes as f64 / (self.flush_rate(now) * AMPLIFICATION));
        let spare = allowed.map_or(SLEEP_MAX, |allowed| allowed.saturating_sub(worked));
        (worked * self.0.sleep_factor.load(Ordering::Relaxed)).min(spare).min(SLEEP_MAX)
    }
}

/// Tracks the working time of one RocksDB compaction, and makes it sleep periodically.
#[derive(Debug)]
pub(in crate::state) struct ThrottledWork {
    throttle: Throttle,
    rows: u32,
    bytes: usize,
    /// The bytes of earlier checks since the last sleep.
    checked_bytes: usize,
    since: Instant,
}

impl ThrottledWork {
    pub(in crate::state) fn new(throttle: Throttle) -> ThrottledWork {
        ThrottledWork { throttle, rows: 0, bytes: 0, checked_bytes: 0, since: Instant::now() }
    }

    /// Counts a row, and sleeps if it is time to.
    pub(in crate::state) fn row(&mut self, bytes: usize) {
        self.rows += 1;
        self.bytes += bytes;
        if self.rows < ROWS_PER_CHECK && self.bytes < BYTES_PER_CHECK {
            return;
        }
        self.rows = 0;
        self.checked_bytes += std::mem::take(&mut self.bytes);
        let worked = self.since.elapsed();
        if worked < WORK_TIME {
            return;
        }
        let rest = self.throttle.sleep_after(self.since + worked, worked, std::mem::take(&mut self.checked_bytes));
        if !rest.is_zero() {
            std::thread::sleep(rest);
        }
        self.since = Instant::now();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_throttled_merge_sleeps_most_of_the_time() {
        let throttle = Throttle::default();
        assert_eq!(throttle.sleep_after(Instant::now(), WORK_TIME, 1), Duration::ZERO, "throttling is off at first");
        throttle.set(SLEEP_FACTOR);
        assert_eq!(throttle.sleep_after(Instant::now(), WORK_TIME, 1), WORK_TIME * SLEEP_FACTOR);
        assert_eq!(
            throttle.sleep_after(Instant::now(), Duration::from_secs(1), 1),
            SLEEP_MAX,
            "it waited for the disk, or for a processor"
        );
        let mut work = ThrottledWork::new(throttle.clone());
        let begun = Instant::now();
        let mut worked = |rows: u32, bytes: usize| {
            for _ in 0..rows {
                work.since = begun.checked_sub(WORK_TIME).unwrap_or(begun);
                work.row(bytes);
            }
        };
        worked(ROWS_PER_CHECK, 1);
        assert!(begun.elapsed() >= WORK_TIME * SLEEP_FACTOR, "one row in so many is followed by a rest");
        worked(2, BYTES_PER_CHECK);
        assert!(begun.elapsed() >= WORK_TIME * SLEEP_FACTOR * 3, "each of the large ones");
        throttle.set(0);
        assert_eq!(throttle.sleep_after(Instant::now(), WORK_TIME, 1), Duration::ZERO);
    }

    #[test]
    fn a_compaction_keeps_up_with_the_flushes() {
        let (throttle, start) = (Throttle::default(), Instant::now());
        throttle.set(SLEEP_FACTOR);
        let second = |number| start + Duration::from_secs(number);
        (0..200).for_each(|number| throttle.on_flushed(second(number), 1_000_000));
        // Ten megabytes a second leave 2 ms for 20 kB.
        let sleep = |at, bytes| throttle.sleep_after(second(at), WORK_TIME, bytes);
        assert!((1400..1600).contains(&sleep(200, 20_000).as_micros()), "{:?}", sleep(200, 20_000));
        assert_eq!(sleep(200, 1000), Duration::ZERO);
        assert_eq!(sleep(400, 1000), WORK_TIME * SLEEP_FACTOR, "the writes have ended");
    }
}
