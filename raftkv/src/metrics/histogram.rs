//! A lock-free histogram of atomic counters.
//!
//! The histogram of `prometheus-client` uses a lock, which the many threads that serve reads would
//! contend for.

use prometheus_client::encoding::{EncodeMetric, MetricEncoder, NoLabelSet};
use prometheus_client::metrics::{MetricType, TypedMetric};
use std::array;
use std::fmt;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

/// The number of buckets. The last bucket counts all values that are too large for the other
/// buckets.
const BUCKETS: usize = 20;
const FIRST_DURATION_NANOS: u64 = 25_000;

/// A histogram in which each bucket's upper bound is twice the previous bound. Clones share their
/// counters.
#[derive(Debug, Clone)]
pub(crate) struct Histogram(Arc<Inner>);

#[derive(Debug)]
struct Inner {
    /// The upper bound of the first bucket.
    first: u64,
    /// Recorded units per exported unit.
    unit: f64,
    buckets: [AtomicU64; BUCKETS],
    sum: AtomicU64,
}

impl Histogram {
    /// Creates a histogram of durations, with buckets from 25 µs to 6.6 s.
    pub(crate) fn of_durations() -> Histogram {
        Histogram::new(FIRST_DURATION_NANOS, 1e9)
    }

    /// Creates a histogram of counts, with buckets from 1 to 262,144.
    pub(crate) fn of_counts() -> Histogram {
        Histogram::new(1, 1.0)
    }

    fn new(first: u64, unit: f64) -> Histogram {
        let buckets = array::from_fn(|_| AtomicU64::new(0));
        Histogram(Arc::new(Inner { first, unit, buckets, sum: AtomicU64::new(0) }))
    }

    /// Records a duration.
    pub(crate) fn observe(&self, duration: Duration) {
        self.observe_times(duration, 1);
    }

    /// Records a duration as if it had been measured this many times.
    pub(crate) fn observe_times(&self, duration: Duration, times: u64) {
        self.record(u64::try_from(duration.as_nanos()).unwrap_or(u64::MAX), times);
    }

    /// Records the time that has elapsed since `began`.
    pub(crate) fn observe_since(&self, began: Instant) {
        self.observe(began.elapsed());
    }

    /// Records a count.
    pub(crate) fn observe_count(&self, count: usize) {
        self.record(count as u64, 1);
    }

    /// Returns the number of values in each bucket.
    pub(crate) fn buckets(&self) -> Vec<u64> {
        self.0.buckets.iter().map(|bucket| bucket.load(Ordering::Relaxed)).collect()
    }

    /// Returns the duration in seconds that a share of the durations in these buckets do not exceed.
    /// Like Prometheus, it assumes that values are distributed evenly within a bucket.
    pub(crate) fn duration_quantile(buckets: &[u64], share: f64) -> Option<f64> {
        let end = |bucket: usize| (FIRST_DURATION_NANOS << bucket.min(BUCKETS - 2)) as f64 / 1e9;
        let mut rank = share * buckets.iter().sum::<u64>() as f64;
        for (bucket, count) in buckets.iter().enumerate().filter(|(_, count)| **count > 0) {
            let (start, count) = (bucket.checked_sub(1).map_or(0.0, end), *count as f64);
            if rank <= count {
                return Some(start + (end(bucket) - start) * rank / count);
            }
            rank -= count;
        }
        None
    }

    /// How many values were recorded.
    #[cfg(test)]
    pub(crate) fn count(&self) -> u64 {
        self.0.buckets.iter().map(|bucket| bucket.load(Ordering::Relaxed)).sum()
    }

    fn record(&self, value: u64, times: u64) {
        let widths = value.saturating_sub(1) / self.0.first;
        let bucket = (u64::BITS - widths.leading_zeros()) as usize;
        self.0.buckets[bucket.min(BUCKETS - 1)].fetch_add(times, Ordering::Relaxed);
        self.0.sum.fetch_add(value.wrapping_mul(times), Ordering::Relaxed);
    }
}

impl TypedMetric for Histogram {
    const TYPE: MetricType = MetricType::Histogram;
}

impl EncodeMetric for Histogram {
    fn encode(&self, mut encoder: MetricEncoder<'_>) -> Result<(), fmt::Error> {
        let Inner { first, unit, buckets, sum } = &*self.0;
        let end = |bucket: usize| if bucket == BUCKETS - 1 { f64::INFINITY } else { (first << bucket) as f64 / unit };
        let buckets: [(f64, u64); BUCKETS] =
            array::from_fn(|bucket| (end(bucket), buckets[bucket].load(Ordering::Relaxed)));
        let count = buckets.iter().map(|(_, count)| count).sum();
        let sum = sum.load(Ordering::Relaxed) as f64 / unit;
        encoder.encode_histogram::<NoLabelSet>(sum, count, &buckets, None)
    }

    fn metric_type(&self) -> MetricType {
        Histogram::TYPE
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use prometheus_client::encoding::text::encode_registry;
    use prometheus_client::registry::Registry;

    fn text_of(histogram: &Histogram) -> String {
        let (mut registry, mut text) = (Registry::default(), String::new());
        registry.register("h", "Help", histogram.clone());
        encode_registry(&mut text, &registry).unwrap();
        text
    }

    #[test]
    fn a_value_at_the_end_of_a_bucket_is_in_it() {
        let histogram = Histogram::of_counts();
        for count in [0, 1, 2, 3, 4, 5, 1 << 18, (1 << 18) + 1, usize::MAX >> 1] {
            histogram.observe_count(count);
        }
        let text = text_of(&histogram);
        for (end, count) in [("1.0", 2), ("2.0", 3), ("4.0", 5), ("8.0", 6), ("262144.0", 7), ("+Inf", 9)] {
            assert!(text.contains(&format!("h_bucket{{le=\"{end}\"}} {count}\n")), "{end}: {count}\n{text}");
        }
        assert!(text.contains("h_count 9\n"), "{text}");
    }

    #[test]
    fn durations_are_exported_in_seconds() {
        let histogram = Histogram::of_durations();
        histogram.observe(Duration::from_micros(25));
        histogram.observe(Duration::from_secs(7));
        let text = text_of(&histogram);
        for line in ["h_bucket{le=\"0.000025\"} 1", "h_bucket{le=\"6.5536\"} 1", "h_count 2", "h_sum 7.000025"] {
            assert!(text.lines().any(|found| found == line), "no {line} in\n{text}");
        }
    }
}
