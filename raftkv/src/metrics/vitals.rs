//! What the node's threads report about their own condition, for the verdict on its health.

use parking_lot::Mutex;
use protocol::proto::operations::SpaceNeed;
use replica::consensus::driver::Measurements;
use std::collections::VecDeque;
use std::iter::once;
use std::time::{Duration, Instant};

/// Older attempts to fetch a snapshot are not counted.
const SNAPSHOT_WINDOW: Duration = Duration::from_secs(600);
/// Accesses to the disk are timed in periods of at least this length.
const PERIOD: Duration = Duration::from_secs(1);
/// A disk counts as slow only if it had no fast access in this many periods, so one stall is not enough.
const PERIODS: u32 = 4;

/// The condition of the disk, and of snapshot transfers to this node.
#[derive(Default)]
pub(crate) struct Vitals {
    pub(crate) log: DiskActivity,
    pub(crate) probe: DiskActivity,
    pub(crate) read: DiskActivity,
    pub(crate) scrub: DiskActivity,
    pub(crate) disk: Mutex<DiskCondition>,
    pub(crate) of_driver: Mutex<Measurements>,
    pub(crate) history: Mutex<HistoryTimes>,
    pub(crate) sync_times: AccessTimes,
    pub(crate) read_times: AccessTimes,
    snapshots: Mutex<Snapshots>,
}

/// The dates that a report needs, because it cannot read the state itself.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct HistoryTimes {
    /// The compacted revision, and the oldest time that was readable with it.
    pub(crate) oldest: Option<(u64, u64)>,
    /// The wall clock time minus the cluster time.
    pub(crate) offset_ms: Option<i64>,
}

/// The result of the latest check of the disk.
#[derive(Debug, Clone, Default)]
pub(crate) struct DiskCondition {
    /// How much may be written before only the reserve is left. `None` if there is no reserve.
    pub(crate) room_bytes: Option<u64>,
    /// Set while disk space is low.
    pub(crate) need: Option<SpaceNeed>,
    pub(crate) error: Option<String>,
}

#[derive(Default)]
struct Snapshots {
    attempts: VecDeque<Instant>,
    error: Option<String>,
    is_receiving: bool,
}

/// When a thread has last started to use the disk, and whether it is still waiting.
#[derive(Default)]
pub(crate) struct DiskActivity(Mutex<Option<(Instant, bool)>>);

impl DiskActivity {
    pub(crate) fn during<T>(&self, work: impl FnOnce() -> T) -> T {
        let began = Instant::now();
        *self.0.lock() = Some((began, true));
        let result = work();
        *self.0.lock() = Some((began, false));
        result
    }

    pub(crate) fn has_begun_within(&self, time: Duration) -> bool {
        self.0.lock().is_some_and(|(began, _)| began.elapsed() < time)
    }

    pub(crate) fn wait(&self) -> Duration {
        self.0.lock().filter(|(_, is_waiting)| *is_waiting).map_or(Duration::ZERO, |(began, _)| began.elapsed())
    }
}

/// The latest periods in which accesses to the disk have finished.
#[derive(Default)]
pub(crate) struct AccessTimes(Mutex<VecDeque<Period>>);

struct Period {
    start: Instant,
    fastest: Duration,
    slowest: Duration,
}

impl AccessTimes {
    /// Records an access that has just finished.
    pub(crate) fn record(&self, began: Instant) {
        self.record_between(began, Instant::now());
    }

    fn record_between(&self, began: Instant, finished: Instant) {
        let time = finished.duration_since(began);
        let mut periods = self.0.lock();
        match periods.back_mut().filter(|period| finished.duration_since(period.start) < PERIOD) {
            Some(period) => (period.fastest, period.slowest) = (time.min(period.fastest), time.max(period.slowest)),
            None => periods.push_back(Period { start: finished, fastest: time, slowest: time }),
        }
        if periods.len() > PERIODS as usize {
            periods.pop_front();
        }
    }

    /// How long each of the latest accesses has taken at least, or zero if there were too few. The current access has
    /// taken `unfinished` so far, which can show that the disk is slow, but not that it is fast.
    fn least(&self, unfinished: Duration) -> Duration {
        let periods = self.0.lock();
        let finished = periods.iter().rev().map(|period| (period.fastest, period.slowest));
        least_in(finished.clone()).max(least_in(once((unfinished, unfinished)).chain(finished)))
    }
}

/// Takes the fastest and the slowest access of each period, beginning with the latest period.
fn least_in(periods: impl Iterator<Item = (Duration, Duration)>) -> Duration {
    let (mut least, mut waited) = (Duration::MAX, Duration::ZERO);
    for (count, (fastest, slowest)) in (1..).zip(periods) {
        least = least.min(fastest);
        waited += slowest;
        // Accesses that span several periods count for all of them. Otherwise the slowest disks would be
        // reported last.
        if count == PERIODS || count > 1 && waited >= PERIODS * PERIOD {
            return least;
        }
    }
    Duration::ZERO
}

impl Vitals {
    /// How long the oldest unfinished write to the disk has taken so far.
    pub(crate) fn disk_wait(&self) -> Duration {
        self.log.wait().max(self.probe.wait())
    }

    /// How long each of the latest durable writes has taken at least.
    pub(crate) fn sync_time(&self) -> Duration {
        self.sync_times.least(self.disk_wait())
    }

    /// How long each of the latest reads has taken at least.
    pub(crate) fn read_time(&self) -> Duration {
        self.read_times.least(self.read.wait())
    }

    pub(crate) fn begin_snapshot(&self) {
        let attempts = &mut self.snapshots.lock().attempts;
        attempts.retain(|began| began.elapsed() < SNAPSHOT_WINDOW);
        attempts.push_back(Instant::now());
    }

    pub(crate) fn end_snapshot(&self, error: Option<String>) {
        let mut snapshots = self.snapshots.lock();
        (snapshots.error, snapshots.is_receiving) = (error, false);
    }

    /// Records that data has arrived in the current attempt to fetch a snapshot.
    pub(crate) fn receive_snapshot(&self) {
        self.snapshots.lock().is_receiving = true;
    }

    pub(crate) fn is_receiving_snapshot(&self) -> bool {
        self.snapshots.lock().is_receiving
    }

    /// Returns the number of recent attempts to fetch a snapshot, and the error of the last attempt.
    pub(crate) fn snapshots(&self) -> (u32, Option<String>) {
        let snapshots = self.snapshots.lock();
        let recent = snapshots.attempts.iter().filter(|began| began.elapsed() < SNAPSHOT_WINDOW).count();
        (u32::try_from(recent).unwrap_or(u32::MAX), snapshots.error.clone())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Records consecutive accesses after ten seconds of fast ones.
    fn least_ms_after(times_ms: &[u64]) -> u128 {
        least_ms_while_waiting(times_ms, 0)
    }

    fn least_ms_while_waiting(times_ms: &[u64], unfinished_ms: u64) -> u128 {
        let (times, mut now) = (AccessTimes::default(), Instant::now());
        for time in [10; 1000].iter().chain(times_ms).map(|ms| Duration::from_millis(*ms)) {
            times.record_between(now, now + time);
            now += time;
        }
        times.least(Duration::from_millis(unfinished_ms)).as_millis()
    }

    #[test]
    fn one_stall_does_not_make_a_disk_slow() {
        assert_eq!(least_ms_after(&[4900]), 10);
        assert_eq!(least_ms_after(&[4900, 400]), 10);
        assert_eq!(least_ms_while_waiting(&[], 4900), 10);
    }

    #[test]
    fn slow_accesses_count_after_four_periods() {
        assert_eq!(least_ms_after(&[500; 5]), 10);
        assert_eq!(least_ms_after(&[500; 8]), 500);
    }

    #[test]
    fn two_very_slow_accesses_are_enough() {
        assert_eq!(least_ms_after(&[3600, 4400]), 3600);
    }

    #[test]
    fn the_second_access_counts_before_it_finishes() {
        assert_eq!(least_ms_while_waiting(&[4900], 300), 300);
        assert_eq!(least_ms_while_waiting(&[400, 400, 3600, 400], 500), 400);
    }

    #[test]
    fn a_fast_access_ends_the_slowness() {
        assert_eq!(least_ms_after(&[3600, 4400, 10]), 10);
        assert_eq!(least_ms_while_waiting(&[3600, 4400, 10], 4900), 10);
    }
}
