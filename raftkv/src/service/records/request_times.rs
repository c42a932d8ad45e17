//! Measures client requests on all protocols for `/metrics`.
//!
//! Scans and watches last as long as their clients want, and requests about the cluster may wait
//! for a long time, so none of these are included.
//!
//! A read takes only a few microseconds of CPU time, so reading the clock twice would be a
//! noticeable cost. Under load, only some reads are timed, and each sample also represents the
//! untimed reads before it ([`Sample`]).

use crate::metrics::{Histogram, Labels};
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::registry::Registry;
use protocol::proto::client as wire;
use rustix::time::{ClockId, clock_gettime};
use std::cell::Cell;
use std::time::Instant;
use wire::ErrorCode;

/// The latency histograms and error counters of client requests.
pub(crate) struct RequestTimes {
    writes: Histogram,
    reads: Histogram,
    writes_in_progress: Gauge,
    errors: Family<Labels, Counter>,
    /// The counters in `errors`, indexed by error code.
    by_code: Vec<Counter>,
}

/// A request that is being timed.
pub(super) struct Timing {
    arrived: Instant,
    /// The number of requests that this sample represents.
    requests: u64,
    /// Counts a write until it ends.
    in_progress: Option<Gauge>,
}

impl Drop for Timing {
    fn drop(&mut self) {
        self.in_progress.as_ref().map(Gauge::dec);
    }
}

impl RequestTimes {
    pub(crate) fn new() -> RequestTimes {
        let errors = Family::<Labels, Counter>::default();
        let codes = (0..).map_while(|code| ErrorCode::try_from(code).ok());
        let by_code = codes.map(|code| errors.get_or_create_owned(&vec![("code", name_of(code))])).collect();
        let (writes, reads) = (Histogram::of_durations(), Histogram::of_durations());
        RequestTimes { writes, reads, writes_in_progress: Gauge::default(), errors, by_code }
    }

    pub(crate) fn register(&self, registry: &mut Registry) {
        registry.register(
            "write_seconds",
            "Latency of writes, including the time for a majority to store them on disk",
            self.writes.clone(),
        );
        registry.register("read_seconds", "Latency of gets and read-only transactions", self.reads.clone());
        registry.register(
            "writes_in_progress",
            "Number of writes waiting for a response",
            self.writes_in_progress.clone(),
        );
        registry.register("request_errors", "Number of reads and writes that returned an error", self.errors.clone());
    }

    /// Returns the latency buckets of the writes and of the reads.
    pub(crate) fn buckets(&self) -> (Vec<u64>, Vec<u64>) {
        (self.writes.buckets(), self.reads.buckets())
    }

    pub(crate) fn writes_in_progress(&self) -> u64 {
        self.writes_in_progress.get().max(0).unsigned_abs()
    }

    /// The number of requests that failed because the cluster did not complete them in time.
    pub(crate) fn uncommitted(&self) -> u64 {
        let codes = [ErrorCode::OutcomeUnknown, ErrorCode::Timeout, ErrorCode::Unavailable];
        codes.into_iter().map(|code| self.by_code[code as usize].get()).sum()
    }

    /// Counts an error that a client gets.
    pub(crate) fn count(&self, code: ErrorCode) {
        self.by_code[code as usize].inc();
    }

    /// Starts to measure a request. Returns `None` for a read that is not sampled.
    pub(super) fn begin(&self, is_write: bool) -> Option<Timing> {
        let requests = if is_write { 1 } else { SAMPLE.with(|sample| sample.next(tick()))? };
        let in_progress = is_write.then(|| self.writes_in_progress.clone());
        in_progress.as_ref().map(Gauge::inc);
        Some(Timing { arrived: Instant::now(), requests, in_progress })
    }

    /// Records the time of a success. Rejected requests return immediately, so they are not timed.
    pub(super) fn observe(&self, timing: &Timing) {
        let histogram = if timing.in_progress.is_some() { &self.writes } else { &self.reads };
        histogram.observe_times(timing.arrived.elapsed(), timing.requests);
    }
}

/// Returns the machine-readable name of an error code.
pub(crate) fn name_of(code: ErrorCode) -> String {
    code.as_str_name().trim_start_matches("ERROR_CODE_").to_ascii_lowercase()
}

/// The maximum number of reads that one sample represents.
const READS_PER_SAMPLE: u64 = 8;

thread_local!(static SAMPLE: Sample = const { Sample { tick: Cell::new(0), waiting: Cell::new(0) } });

/// Chooses the reads that are timed: the first in each tick of the coarse clock, and then every
/// eighth. Every read is therefore timed unless there are thousands per second.
struct Sample {
    /// When a read was last timed.
    tick: Cell<i64>,
    /// The number of reads since then.
    waiting: Cell<u64>,
}

impl Sample {
    /// Records a read. If the read should be timed, returns the number of reads that it represents.
    fn next(&self, tick: i64) -> Option<u64> {
        let reads = self.waiting.get() + 1;
        let is_timed = tick != self.tick.get() || reads >= READS_PER_SAMPLE;
        self.waiting.set(if is_timed { 0 } else { reads });
        self.tick.set(tick);
        is_timed.then_some(reads)
    }
}

/// Changes every few milliseconds, and costs a fifth of [`Instant::now`].
fn tick() -> i64 {
    clock_gettime(ClockId::MonotonicCoarse).tv_nsec
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_read_is_timed_or_stood_for() {
        let sample = Sample { tick: Cell::new(0), waiting: Cell::new(0) };
        let slow: Vec<_> = (1..=3).map(|tick| sample.next(tick)).collect();
        assert_eq!(slow, [Some(1); 3]);
        let fast: Vec<u64> = (0..20).filter_map(|_| sample.next(4)).collect();
        assert_eq!(fast, [1, 8, 8]);
        assert_eq!(sample.next(5), Some(4));
    }
}
