//! Spreads the work of RocksDB compactions over time, so that they do not disturb clients.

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
/// The maximum length of a sleep, however long the preceding work took.
const SLEEP_MAX: Duration = Duration::from_millis(100);

/// The sleep factor of RocksDB compactions, shared with the compaction filters. Each row that a
/// compaction of `history` or `changes` reads passes through a filter. Throttling is initially off.
#[derive(Debug, Clone, Default)]
pub(in crate::state) struct Throttle(Arc<AtomicU32>);

impl Throttle {
    /// Zero turns throttling off.
    pub(in crate::state) fn set(&self, sleep_factor: u32) {
        self.0.store(sleep_factor, Ordering::SeqCst);
    }

    /// How long a RocksDB compaction sleeps after it has worked for this long.
    fn sleep_after(&self, worked: Duration) -> Duration {
        (worked * self.0.load(Ordering::Relaxed)).min(SLEEP_MAX)
    }
}

/// Tracks the working time of one RocksDB compaction, and makes it sleep periodically.
#[derive(Debug)]
pub(in crate::state) struct ThrottledWork {
    throttle: Throttle,
    rows: u32,
    bytes: usize,
    since: Instant,
}

impl ThrottledWork {
    pub(in crate::state) fn new(throttle: Throttle) -> ThrottledWork {
        ThrottledWork { throttle, rows: 0, bytes: 0, since: Instant::now() }
    }

    /// Counts a row, and sleeps if it is time to.
    pub(in crate::state) fn row(&mut self, bytes: usize) {
        self.rows += 1;
        self.bytes += bytes;
        if self.rows < ROWS_PER_CHECK && self.bytes < BYTES_PER_CHECK {
            return;
        }
        (self.rows, self.bytes) = (0, 0);
        let worked = self.since.elapsed();
        if worked < WORK_TIME {
            return;
        }
        let rest = self.throttle.sleep_after(worked);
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
        assert_eq!(throttle.sleep_after(WORK_TIME), Duration::ZERO, "throttling is off at first");
        throttle.set(SLEEP_FACTOR);
        assert_eq!(throttle.sleep_after(WORK_TIME), WORK_TIME * SLEEP_FACTOR);
        assert_eq!(
            throttle.sleep_after(Duration::from_secs(1)),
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
        assert_eq!(throttle.sleep_after(WORK_TIME), Duration::ZERO);
    }
}
