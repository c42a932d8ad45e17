//! Sizes the *window*, which limits the work that is in the log and not applied yet.
//!
//! Nothing can overtake an entry, so the log should hold enough to keep the links and the disks busy, and little
//! more. As in BBR, that is the highest recent rate multiplied by a small multiple of the shortest commit time. Neither
//! factor changes when one commit is late, and a long link widens the window.
//!
//! On a saturated link, the window also keeps the followers together. Those that are up to date have no more than the
//! window in flight, so a member that is behind gets a larger share of the link than they do.

use raft::Instant;
use std::time::Duration;

/// The window holds the work of two commits and of this time, so that a fast cluster still has large batches.
const EXTRA_TIME: Duration = Duration::from_millis(20);
/// The rate until one is measured. It is that of a modest disk.
const RATE_ASSUMED: u64 = 8 << 20;
/// The rate falls to the highest rate of such a period of saturation. It spans several slow commits.
const RATE_PERIOD: Duration = Duration::from_secs(1);
/// A queue in the log affects the commit time for this long, because that is the minimum of the recent probes.
const PROBE_MEMORY: Duration = Duration::from_secs(6);
/// This much work crowds the log even if the window has its smallest size. It is a few milliseconds of a fast link.
const CROWDED_WORK: u64 = 512 << 10;

/// The total work that was applied, and when it has last grown or the cluster has stopped being idle. A rate that is
/// measured between two such moments does not count a large write as done in the short time that it had left.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Progress {
    at: Instant,
    done: u64,
}

pub(super) struct Window {
    size_min: u64,
    size_max: u64,
    progress: Progress,
    /// Work per second.
    rate: u64,
    /// The start of the current period of saturation, and its highest rate.
    period: (Instant, u64),
    commit_time: Duration,
    crowded_at: Option<Instant>,
}

impl Window {
    pub(super) fn new(size_min: u64, size_max: u64) -> Window {
        let (progress, period) = (Progress { at: Instant::ORIGIN, done: 0 }, (Instant::ORIGIN, 0));
        Window {
            size_min,
            size_max,
            progress,
            rate: RATE_ASSUMED,
            period,
            commit_time: Duration::ZERO,
            crowded_at: None,
        }
    }

    pub(super) fn size(&self) -> u64 {
        self.work_in(self.time()).max(self.size_min).min(self.size_max)
    }

    fn time(&self) -> Duration {
        self.commit_time.saturating_mul(2).saturating_add(EXTRA_TIME)
    }

    /// Returns the work that the cluster can do in this time.
    pub(super) fn work_in(&self, time: Duration) -> u64 {
        u64::try_from(u128::from(self.rate).saturating_mul(time.as_micros()) / 1_000_000).unwrap_or(u64::MAX)
    }

    /// Records that a write of this weight enters a log that holds `in_log`.
    pub(super) fn start(&mut self, now: Instant, in_log: u64, weight: u64) -> Progress {
        if in_log == 0 && self.progress.at < now {
            self.progress.at = now;
            self.period = (now, 0);
        }
        let is_full = self.size() > self.size_min && in_log + weight >= self.size();
        if is_full || in_log + weight > CROWDED_WORK {
            self.crowded_at = Some(now);
        }
        self.progress
    }

    /// Records applied work. The last of its writes has entered the log at `start`.
    pub(super) fn finish(&mut self, now: Instant, start: Progress, work: u64, do_writes_wait: bool) {
        self.progress = Progress { at: now, done: self.progress.done + work };
        let (done, time) = (self.progress.done - start.done, now.since(start.at));
        let rate = u64::try_from(u128::from(done) * 1_000_000 / time.as_micros().max(1)).unwrap_or(u64::MAX);
        self.rate = self.rate.max(rate);
        self.period.1 = self.period.1.max(rate);
        // A cluster that keeps up shows the rate of its callers. As in CoDel, only a queue that stands for a whole
        // period counts.
        let is_saturated = do_writes_wait || (time > self.time() && done > self.size_min);
        if !is_saturated {
            self.period = (now, 0);
        } else if now.since(self.period.0) >= RATE_PERIOD {
            self.rate = std::mem::replace(&mut self.period, (now, 0)).1;
        }
    }

    /// Follows the commit time that the probes have measured.
    ///
    /// A longer time is ignored while the log is crowded. Otherwise a wider window would lengthen the round trips,
    /// which would widen the window again. If commits have really become slower, the rate falls, and the window
    /// shrinks to its smallest size, which does not crowd the log.
    pub(super) fn follow_commit_time(&mut self, now: Instant, measured: Duration) {
        let is_calm = self.crowded_at.is_none_or(|at| now.since(at) > PROBE_MEMORY);
        if is_calm || self.commit_time.is_zero() || measured < self.commit_time {
            self.commit_time = measured;
        }
    }
}
