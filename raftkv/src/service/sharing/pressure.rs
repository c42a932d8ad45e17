//! Measures the memory that counts toward the limit of the process's cgroup and that the kernel cannot reclaim.
//!
//! The ledger bounds what it charges. The measurement also covers RocksDB, the allocator and the kernel's buffers.

use super::load::log_refusal;
use parking_lot::Mutex;
use procfs::process::Process;
use protocol::sharing::Machine;
use std::fs::read_to_string;
use std::sync::Arc;
use std::time::{Duration, Instant};

/// A leak grows by a few mebibytes at most in this time.
pub(crate) const MEASURE_INTERVAL: Duration = Duration::from_millis(10);
/// Memory is short if less than a third of it is free, and less than this. The reserves, RocksDB and the copies of a
/// write in the log need that margin.
const MARGIN_BYTES_MAX: u64 = 512 << 20;

/// The latest measurement. Clones share it.
#[derive(Clone)]
pub(crate) struct Pressure {
    /// `None` if the kernel sets no limit.
    limit: Option<u64>,
    measured: Arc<Mutex<Option<(Instant, u64)>>>,
}

impl Pressure {
    pub(crate) fn new(limit: Option<u64>) -> Pressure {
        Pressure { limit, measured: Arc::default() }
    }

    /// Whether one allocation of this size fits. Nothing else grows with it, so it needs only a third of the margin.
    pub(crate) fn has_free(&self, bytes: usize) -> bool {
        self.limit.is_none_or(|limit| self.used() + bytes as u64 <= limit - margin(limit) / 3)
    }

    fn used(&self) -> u64 {
        let mut measured = self.measured.lock();
        measured.take_if(|(at, _)| at.elapsed() >= MEASURE_INTERVAL);
        let measure = |process: Process| anonymous_bytes(&process).unwrap_or(0) + socket_bytes(&process).unwrap_or(0);
        measured.get_or_insert_with(|| (Instant::now(), Process::myself().map_or(0, measure))).1
    }
}

impl Machine for Pressure {
    fn is_short_of_memory(&self) -> bool {
        self.limit.is_some_and(|limit| self.used() > limit - margin(limit))
    }

    fn log_refusal(&self, message: &dyn Fn() -> String) {
        static LOGGED_AT: Mutex<Option<Instant>> = Mutex::new(None);
        log_refusal(&LOGGED_AT, message);
    }
}

fn margin(limit: u64) -> u64 {
    (limit / 3).min(MARGIN_BYTES_MAX)
}

fn anonymous_bytes(process: &Process) -> Option<u64> {
    process.statm().ok().map(|pages| (pages.resident - pages.shared) * procfs::page_size())
}

/// Only cgroup v2, whose hierarchy has the ID 0, charges the buffers of sockets.
fn socket_bytes(process: &Process) -> Option<u64> {
    let group = process.cgroups().ok()?.into_iter().find(|group| group.hierarchy == 0)?.pathname;
    let statistics = read_to_string(format!("/sys/fs/cgroup{group}/memory.stat")).ok()?;
    statistics.lines().find_map(|line| line.strip_prefix("sock "))?.parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_memory_of_this_process_counts_toward_the_limit() {
        assert!(Pressure::new(Some(4096)).is_short_of_memory() && !Pressure::new(None).is_short_of_memory());
        let large = Pressure::new(Some(1 << 40));
        assert!(!large.is_short_of_memory() && large.has_free(1 << 39) && !large.has_free((1 << 40) - (64 << 20)));
    }
}
