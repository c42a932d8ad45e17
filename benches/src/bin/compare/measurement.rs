//! The measurement of one cell of the results table: one kind of operation with a given number of
//! clients.
//!
//! Throughput counts the operations that *ended* inside the measured window. Latencies are those of
//! the operations that *began* inside it, however late they ended. So a stall at the end of the
//! window is included.

use hdrhistogram::Histogram;
use std::time::{Duration, Instant};

/// The precision of latencies.
const SIGNIFICANT_DIGITS: u8 = 3;
const RECENT_MAX: usize = 8192;
/// An hour, which is longer than any timeout here.
const LATENCY_US_MAX: u64 = 3_600_000_000;

/// The period that is measured.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Window {
    pub(crate) from: Instant,
    pub(crate) until: Instant,
}

/// The counts and latencies of one client, or of several after merging.
pub(crate) struct Tally {
    completed: u64,
    failed: u64,
    first_failure: Option<String>,
    latencies_us: Histogram<u64>,
    /// Latencies that are not in the histogram yet. Updating a thousand histograms during the run
    /// would evict the stores' data from the CPU cache.
    recent_us: Vec<u64>,
}

impl Tally {
    pub(crate) fn new() -> Tally {
        // The histogram grows with the longest latency, so a thousand of them stay small.
        let latencies_us = Histogram::new(SIGNIFICANT_DIGITS).expect("three significant digits are possible");
        Tally { completed: 0, failed: 0, first_failure: None, latencies_us, recent_us: Vec::new() }
    }

    /// Records an operation that succeeded.
    pub(crate) fn succeeded(&mut self, window: Window, began: Instant, ended: Instant) {
        if ended >= window.from && ended < window.until {
            self.completed += 1;
        }
        if began >= window.from && began < window.until {
            let latency_us = u64::try_from((ended - began).as_micros()).unwrap_or(LATENCY_US_MAX);
            self.recent_us.push(latency_us.clamp(1, LATENCY_US_MAX));
        }
        if self.recent_us.len() >= RECENT_MAX {
            self.latencies_us = self.all_us();
            self.recent_us.clear();
        }
    }

    fn all_us(&self) -> Histogram<u64> {
        let mut all = self.latencies_us.clone();
        self.recent_us.iter().for_each(|it| all.record(*it).expect("a histogram grows to hold an hour"));
        all
    }

    /// Records an operation that failed. Failures during warm-up count as well, because they show
    /// that the store was not ready yet.
    pub(crate) fn failed(&mut self, failure: &anyhow::Error) {
        self.failed += 1;
        self.first_failure.get_or_insert_with(|| format!("{failure:#}"));
    }

    pub(crate) fn merge(&mut self, other: Tally) {
        self.latencies_us.add(other.all_us()).expect("a histogram that grows takes every value of another");
        self.completed += other.completed;
        self.failed += other.failed;
        self.first_failure = self.first_failure.take().or(other.first_failure);
    }

    pub(crate) fn completed(&self) -> u64 {
        self.completed
    }

    pub(crate) fn failures(&self) -> u64 {
        self.failed
    }

    pub(crate) fn first_failure(&self) -> Option<&str> {
        self.first_failure.as_deref()
    }

    /// Returns this quantile of the latencies in microseconds, or 0 if there are none.
    pub(crate) fn latency_us(&self, quantile: f64) -> u64 {
        self.all_us().value_at_quantile(quantile)
    }

    /// Returns the longest latency in microseconds, or 0 if there are none.
    pub(crate) fn latency_max_us(&self) -> u64 {
        self.all_us().max()
    }
}

/// The CPU time used during the window, summed over threads and cores.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct CpuUse {
    /// The time used by the store's processes.
    pub(crate) store: Duration,
    /// The time used by this program.
    pub(crate) generator: Duration,
    /// The time used by everything on the machine, including the store and this program.
    pub(crate) machine: Duration,
}

impl CpuUse {
    /// Returns the CPU time that neither the store nor this program used: that of other programs
    /// and of the kernel's own threads.
    pub(crate) fn elsewhere(&self) -> Duration {
        self.machine.saturating_sub(self.store + self.generator)
    }
}

/// The results of one cell.
pub(crate) struct Measurement {
    pub(crate) tally: Tally,
    pub(crate) measured: Duration,
    pub(crate) cpu: CpuUse,
}

#[cfg(test)]
mod tests {
    use super::*;

    fn window() -> Window {
        let from = Instant::now();
        Window { from, until: from + Duration::from_secs(10) }
    }

    fn tally(window: Window, latencies_ms: impl IntoIterator<Item = u64>) -> Tally {
        let mut tally = Tally::new();
        for latency_ms in latencies_ms {
            tally.succeeded(window, window.from, window.from + Duration::from_millis(latency_ms));
        }
        tally
    }

    #[test]
    fn merging_keeps_every_operation_and_its_latency() {
        let window = window();
        let mut all = tally(window, 1..=50);
        all.merge(tally(window, 51..=100));
        all.merge(tally(window, [5_000]));
        assert_eq!(all.completed(), 101);
        let near = |actual: u64, expected: u64| actual.abs_diff(expected) * 500 <= expected;
        assert!(near(all.latency_us(0.5), 51_000), "{}", all.latency_us(0.5));
        assert!(near(all.latency_us(0.99), 100_000), "{}", all.latency_us(0.99));
        assert!(near(all.latency_max_us(), 5_000_000), "{}", all.latency_max_us());
    }

    #[test]
    fn throughput_counts_what_ends_inside_and_latency_what_begins_inside() {
        let window = window();
        let second = Duration::from_secs(1);
        let mut tally = Tally::new();
        tally.succeeded(window, window.from - second, window.from + second);
        tally.succeeded(window, window.until - second, window.until + 3 * second);
        tally.succeeded(window, window.from - 2 * second, window.from - second);
        assert_eq!(tally.completed(), 1);
        assert!(tally.latency_max_us().abs_diff(4_000_000) < 8_000, "{}", tally.latency_max_us());
    }

    #[test]
    fn the_first_failure_is_kept() {
        let mut all = Tally::new();
        for text in ["one", "two"] {
            let mut other = Tally::new();
            other.failed(&anyhow::anyhow!(text));
            all.merge(other);
        }
        assert_eq!((all.failures(), all.first_failure()), (2, Some("one")));
    }

    #[test]
    fn what_is_used_elsewhere_is_never_negative() {
        let second = Duration::from_secs(1);
        let cpu = CpuUse { store: second, generator: second, machine: 3 * second };
        assert_eq!(cpu.elsewhere(), second);
        assert_eq!(CpuUse { machine: second, ..cpu }.elsewhere(), Duration::ZERO);
    }
}
