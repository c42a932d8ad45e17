//! Keeps the sum of all consumers within the memory limit of the process's cgroup.
//!
//! Each consumer has its own limit, but on a small node those limits together allow more than its memory. Two
//! rules apply there. Connections and watches stay for as long as their clients like, so their limits shrink
//! when they have taken their share. Large responses and computations ask whether their memory is free.

use parking_lot::{MappedMutexGuard, Mutex, MutexGuard};
use replica::internal::shares::Pool;
use std::time::{Duration, Instant};

/// A leak grows by a few mebibytes at most in this time.
const MEASURE_INTERVAL: Duration = Duration::from_millis(10);
/// The inverse of the share of connections, watches and streams.
const SLOTS_DIVISOR: u64 = 4;
/// Memory is short if less than a third of it is free, and less than this.
const FREE_BYTES_MAX: u64 = 512 << 20;
/// Large consumers leave a quarter of the memory free, but no more than this. Small requests, RocksDB and the
/// copies of a write in the log need that margin, because they cannot ask.
const MARGIN_BYTES_MAX: u64 = 256 << 20;

/// The latest measurement of the memory of this process.
pub(crate) struct Pressure {
    /// `None` if the kernel sets no limit.
    limit: Option<u64>,
    /// Pools of slots, with the usual memory of one slot.
    pools: Mutex<Vec<(Pool, usize)>>,
    measured: Mutex<Option<Measured>>,
}

struct Measured {
    at: Instant,
    /// The resident memory that the kernel cannot reclaim, and what has been granted since.
    used: u64,
    slots: u64,
}

impl Pressure {
    pub(crate) fn new(limit: Option<u64>) -> Pressure {
        Pressure { limit, pools: Mutex::default(), measured: Mutex::default() }
    }

    /// Counts the slots of this pool against the share of connections, watches and streams.
    pub(super) fn add_pool(&self, pool: Pool, slot_bytes: usize) {
        self.pools.lock().push((pool, slot_bytes));
    }

    /// Returns the estimated memory of the slots in use, and the most that they can use.
    pub(super) fn slot_bytes(&self) -> (u64, u64) {
        let sum =
            |count: fn(&Pool) -> usize| self.pools.lock().iter().map(|(it, bytes)| (count(it) * bytes) as u64).sum();
        let capacity: u64 = sum(Pool::capacity);
        (sum(Pool::used), self.limit.map_or(capacity, |limit| capacity.min(limit / SLOTS_DIVISOR)))
    }

    /// Whether connections, watches and streams have taken their share, or memory is short.
    pub(super) fn stops_slots(&self) -> bool {
        self.limit.is_some_and(|limit| self.measure().slots > limit / SLOTS_DIVISOR) || self.is_short()
    }

    pub(crate) fn is_short(&self) -> bool {
        self.limit.is_some_and(|limit| self.measure().used > limit - (limit / 3).min(FREE_BYTES_MAX))
    }

    /// Whether these bytes are free.
    pub(crate) fn has_free(&self, bytes: usize) -> bool {
        self.limit.is_none_or(|limit| self.measure().used + bytes as u64 <= limit - margin(limit))
    }

    /// Like [`has_free`](Pressure::has_free), and counts the bytes as used until the next measurement.
    pub(crate) fn grant(&self, bytes: usize) -> bool {
        self.limit.is_none_or(|limit| self.grant_up_to(bytes, limit - margin(limit)))
    }

    /// Waits until one allocation of this size is granted. Nothing else grows with it, so it needs half the margin.
    pub(crate) async fn granted(&self, bytes: usize) {
        while self.limit.is_some_and(|limit| !self.grant_up_to(bytes, limit - margin(limit) / 2)) {
            tokio::time::sleep(MEASURE_INTERVAL).await;
        }
    }

    fn grant_up_to(&self, bytes: usize, used_max: u64) -> bool {
        let mut measured = self.measure();
        let used = measured.used + bytes as u64;
        (used <= used_max).then(|| measured.used = used).is_some()
    }

    fn measure(&self) -> MappedMutexGuard<'_, Measured> {
        MutexGuard::map(self.measured.lock(), |measured| {
            measured.take_if(|measured| measured.at.elapsed() >= MEASURE_INTERVAL);
            measured.get_or_insert_with(|| Measured {
                at: Instant::now(),
                used: anonymous_bytes().unwrap_or(0),
                slots: self.slot_bytes().0,
            })
        })
    }
}

fn margin(limit: u64) -> u64 {
    (limit / 4).min(MARGIN_BYTES_MAX)
}

fn anonymous_bytes() -> Option<u64> {
    let status = std::fs::read_to_string("/proc/self/status").ok()?;
    let kib = status.lines().find_map(|line| line.strip_prefix("RssAnon:"))?.split_whitespace().next()?;
    Some(kib.parse::<u64>().ok()? << 10)
}

#[cfg(test)]
mod tests {
    use super::*;
    use replica::internal::shares::Holder;

    #[test]
    fn slots_stop_at_their_share_and_a_grant_leaves_the_margin_free() {
        const LIMIT: usize = 1 << 40;
        let (pressure, pool) = (Pressure::new(Some(LIMIT as u64)), Pool::new(10));
        pressure.add_pool(pool.clone(), LIMIT / 8);
        let mut slots = Vec::new();
        for is_stopped in [false, false, true] {
            slots.push(pool.take(&Holder::of(None)));
            *pressure.measured.lock() = None;
            assert_eq!(pressure.stops_slots(), is_stopped);
        }
        assert!(!pressure.grant(LIMIT - (64 << 20)) && pressure.grant(LIMIT / 2));
        assert!(Pressure::new(None).grant(LIMIT));
    }
}
