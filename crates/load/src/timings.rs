//! The measured period, and the operations within it.
//!
//! Throughput counts the operations that *ended* inside the window. Latencies are those of the operations
//! that *began* inside it, however late they ended. So a stall at the end of the window is included.

use hdrhistogram::Histogram;
use parking_lot::Mutex;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

/// The precision of latencies.
const SIGNIFICANT_DIGITS: u8 = 3;
/// An hour, which is longer than any timeout.
const LATENCY_NS_MAX: u64 = 3_600_000_000_000;
/// How many latencies a task collects before it adds them to the shared histogram. A histogram for each
/// task would evict the stores' data from the CPU cache.
const RECENT_MAX: usize = 256;

/// The period that is measured. Clones refer to the same period.
#[derive(Debug, Clone)]
pub struct Window {
    from: Instant,
    length_ns: Arc<AtomicU64>,
}

impl Window {
    /// Creates a window that begins after the warm-up.
    #[must_use]
    pub fn after(warm_up: Duration, length: Duration) -> Window {
        Window { from: Instant::now() + warm_up, length_ns: Arc::new(AtomicU64::new(nanoseconds(length))) }
    }

    /// The beginning of the window.
    #[must_use]
    pub fn from(&self) -> Instant {
        self.from
    }

    /// The end of the window.
    #[must_use]
    pub fn until(&self) -> Instant {
        self.from + self.length()
    }

    /// The time from the beginning to the end.
    #[must_use]
    pub fn length(&self) -> Duration {
        Duration::from_nanos(self.length_ns.load(Ordering::Relaxed))
    }

    /// Whether this time is measured.
    #[must_use]
    pub fn contains(&self, time: Instant) -> bool {
        (self.from..self.until()).contains(&time)
    }

    /// Ends the window early. It becomes empty if it has not begun yet.
    pub fn end_now(&self) {
        self.length_ns.fetch_min(nanoseconds(self.from.elapsed()), Ordering::Relaxed);
    }
}

/// The successful operations of one kind.
#[derive(Debug, Clone)]
pub struct Timings {
    completed: u64,
    latencies_ns: Histogram<u64>,
}

impl Timings {
    /// The number of operations that ended inside the window.
    #[must_use]
    pub fn completed(&self) -> u64 {
        self.completed
    }

    /// The number of operations that began inside the window.
    #[must_use]
    pub fn begun(&self) -> u64 {
        self.latencies_ns.len()
    }

    /// This quantile of the latencies, where 1 is the maximum. It is zero if there are no latencies.
    #[must_use]
    pub fn latency(&self, quantile: f64) -> Duration {
        Duration::from_nanos(self.latencies_ns.value_at_quantile(quantile))
    }

    /// The mean latency.
    #[must_use]
    pub fn mean_latency(&self) -> Duration {
        Duration::from_secs_f64(self.latencies_ns.mean() / 1e9)
    }
}

/// Collects the timings of many tasks.
#[derive(Debug, Clone)]
pub struct Meter(Arc<Mutex<Timings>>);

impl Default for Meter {
    fn default() -> Meter {
        let latencies_ns = Histogram::new_with_max(LATENCY_NS_MAX, SIGNIFICANT_DIGITS).expect("the bounds are valid");
        Meter(Arc::new(Mutex::new(Timings { completed: 0, latencies_ns })))
    }
}

impl Meter {
    /// Returns a handle for one task.
    #[must_use]
    pub fn recorder(&self, window: &Window) -> Recorder {
        Recorder { meter: self.clone(), window: window.clone(), completed: 0, recent_ns: Vec::new() }
    }

    /// Returns the timings, which are complete once all recorders have been dropped.
    #[must_use]
    pub fn timings(&self) -> Timings {
        self.0.lock().clone()
    }
}

/// Records the operations of one task.
#[derive(Debug)]
pub struct Recorder {
    meter: Meter,
    window: Window,
    completed: u64,
    recent_ns: Vec<u64>,
}

impl Recorder {
    /// Records an operation that has succeeded.
    pub fn record(&mut self, began: Instant, ended: Instant) {
        self.completed += u64::from(self.window.contains(ended));
        if self.window.contains(began) {
            self.recent_ns.push(nanoseconds(ended - began));
        }
        if self.recent_ns.len() >= RECENT_MAX {
            self.flush();
        }
    }

    fn flush(&mut self) {
        let mut timings = self.meter.0.lock();
        timings.completed += std::mem::take(&mut self.completed);
        self.recent_ns.drain(..).for_each(|latency_ns| timings.latencies_ns.saturating_record(latency_ns));
    }
}

impl Drop for Recorder {
    fn drop(&mut self) {
        self.flush();
    }
}

fn nanoseconds(duration: Duration) -> u64 {
    u64::try_from(duration.as_nanos()).unwrap_or(u64::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: Duration = Duration::from_secs(1);

    fn assert_near(actual: Duration, expected: Duration) {
        assert!(actual.abs_diff(expected) * 500 <= expected, "{actual:?} is not about {expected:?}");
    }

    #[test]
    fn a_meter_keeps_every_operation_of_every_recorder() {
        let window = Window::after(SECOND, 10 * SECOND);
        let meter = Meter::default();
        for latencies_ms in [1..=500, 501..=1000, 5000..=5000] {
            let mut recorder = meter.recorder(&window);
            latencies_ms.for_each(|ms| recorder.record(window.from(), window.from() + Duration::from_millis(ms)));
        }
        let timings = meter.timings();
        assert_eq!((timings.completed(), timings.begun()), (1001, 1001));
        assert_near(timings.latency(0.5), Duration::from_millis(501));
        assert_near(timings.latency(1.0), 5 * SECOND);
    }

    #[test]
    fn throughput_counts_what_ends_inside_and_latency_what_begins_inside() {
        let window = Window::after(5 * SECOND, 10 * SECOND);
        let meter = Meter::default();
        let mut recorder = meter.recorder(&window);
        recorder.record(window.from() - SECOND, window.from() + SECOND);
        recorder.record(window.until() - SECOND, window.until() + 3 * SECOND);
        recorder.record(window.from() - 2 * SECOND, window.from() - SECOND);
        drop(recorder);
        assert_eq!(meter.timings().completed(), 1);
        assert_near(meter.timings().mean_latency(), 4 * SECOND);
    }

    #[test]
    fn a_window_that_ends_during_the_warm_up_is_empty() {
        let window = Window::after(3600 * SECOND, SECOND);
        window.clone().end_now();
        assert!(window.length().is_zero() && !window.contains(window.from()));
    }
}
