//! The process's monotonic clock, as instants of the Raft core. It includes the time during which
//! the machine is suspended, so that a node knows after resuming that it is behind.

use raft::Instant;
use rustix::time::{ClockId, clock_gettime};
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

/// A clock that measures the time since its creation.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Clock {
    origin: Duration,
}

impl Clock {
    /// Creates a clock that starts at zero.
    pub(crate) fn start() -> Clock {
        Clock { origin: since_boot() }
    }

    /// Returns the current time.
    pub(crate) fn now(self) -> Instant {
        let elapsed = since_boot().saturating_sub(self.origin);
        Instant::from_nanos(u64::try_from(elapsed.as_nanos()).unwrap_or(u64::MAX))
    }
}

fn since_boot() -> Duration {
    Duration::try_from(clock_gettime(ClockId::Boottime)).expect("a machine has been up for some time")
}

/// Returns the monotonic time since the first call.
pub(crate) fn uptime() -> Duration {
    static ORIGIN: std::sync::LazyLock<std::time::Instant> = std::sync::LazyLock::new(std::time::Instant::now);
    ORIGIN.elapsed()
}

/// The wall clock, in milliseconds since 1970.
pub(crate) fn wall_clock_ms() -> u64 {
    let since = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    u64::try_from(since.as_millis()).unwrap_or(u64::MAX)
}

/// Tracks the age of the state and the time without a leader. The driver updates both, and any
/// thread may read them.
#[derive(Debug)]
pub(crate) struct Freshness {
    clock: Clock,
    /// When the state was last known to be current, in nanoseconds on the clock. It is `u64::MAX`
    /// until the node hears from a leader.
    fresh_at: AtomicU64,
    /// When the node last lost its leader, in nanoseconds on the clock. Zero is the node's start.
    leader_lost_at: AtomicU64,
}

impl Freshness {
    /// Starts with an unknown age.
    pub(crate) fn new(clock: Clock) -> Freshness {
        Freshness { clock, fresh_at: AtomicU64::new(u64::MAX), leader_lost_at: AtomicU64::new(0) }
    }

    /// Records that the state is at least as recent as `at`.
    pub(crate) fn set(&self, at: Instant) {
        self.fresh_at.store(at.as_nanos(), Ordering::Relaxed);
    }

    /// Records that the node has just lost its leader.
    pub(crate) fn lose_leader(&self) {
        self.leader_lost_at.store(self.clock.now().as_nanos(), Ordering::Relaxed);
    }

    /// The time since the node last lost its leader, or since its start.
    pub(crate) fn since_leader_lost(&self) -> Duration {
        self.clock.now().since(Instant::from_nanos(self.leader_lost_at.load(Ordering::Relaxed)))
    }

    /// An upper bound on the age of the state, or `None` until the node hears from a leader.
    pub(crate) fn age(&self) -> Option<Duration> {
        match self.fresh_at.load(Ordering::Relaxed) {
            u64::MAX => None,
            nanos => Some(self.clock.now().since(Instant::from_nanos(nanos))),
        }
    }
}
