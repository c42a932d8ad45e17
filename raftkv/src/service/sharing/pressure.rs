//! Notices when the process approaches the memory limit of its cgroup.
//!
//! Connections and watches are limited by their number. On a small node, those limits together allow more
//! than its memory, so they shrink while memory is short.

use parking_lot::Mutex;
use std::time::{Duration, Instant};

/// A leak grows by less than a mebibyte in this time.
const MEASURE_INTERVAL: Duration = Duration::from_millis(10);
/// Memory is short if less than a third of it is free, and less than this.
const FREE_BYTES_MAX: u64 = 512 << 20;

/// The latest measurement of the memory of this process.
pub(crate) struct Pressure {
    /// `None` if the kernel sets no limit.
    bytes_max: Option<u64>,
    measured: Mutex<Option<(Instant, bool)>>,
}

impl Pressure {
    pub(crate) fn new(limit_bytes: Option<u64>) -> Pressure {
        let bytes_max = limit_bytes.map(|limit| limit - (limit / 3).min(FREE_BYTES_MAX));
        Pressure { bytes_max, measured: Mutex::default() }
    }

    pub(super) fn is_high(&self) -> bool {
        let Some(bytes_max) = self.bytes_max else { return false };
        let mut measured = self.measured.lock();
        measured.take_if(|(at, _)| at.elapsed() >= MEASURE_INTERVAL);
        measured.get_or_insert_with(|| (Instant::now(), anonymous_bytes().is_some_and(|bytes| bytes > bytes_max))).1
    }
}

/// Returns the resident memory that the kernel cannot reclaim.
fn anonymous_bytes() -> Option<u64> {
    let status = std::fs::read_to_string("/proc/self/status").ok()?;
    let kib = status.lines().find_map(|line| line.strip_prefix("RssAnon:"))?.split_whitespace().next()?;
    Some(kib.parse::<u64>().ok()? << 10)
}
