//! A clock that keeps running while the machine is suspended.
//!
//! `Instant::now()` stops while a machine is suspended, but the cluster's time does not. A client
//! that timed its lease with `Instant::now()` could resume and believe that it still holds a lock
//! that another client has acquired.
//!
//! This clock returns [`Instant`]s on a separate scale, which is ahead of `Instant::now()` by the
//! time spent suspended. Compare these instants only with each other.
//!
//! Timers also stop during suspend, so a sleep on this clock polls the clock several times a
//! second.

use rustix::time::{ClockId, clock_gettime};
use std::fmt;
use std::sync::Arc;
use std::time::{Duration, Instant};

#[cfg(any(target_os = "linux", target_os = "android"))]
const SYSTEM_CLOCK: ClockId = ClockId::Boottime;
/// Other systems use their monotonic clock. On macOS it includes the time in suspend.
#[cfg(not(any(target_os = "linux", target_os = "android")))]
const SYSTEM_CLOCK: ClockId = ClockId::Monotonic;

/// The longest time after a resume until a sleeping task notices that the machine was suspended.
const POLL_INTERVAL: Duration = Duration::from_millis(250);

/// A clock that keeps running during suspend. Clones show the same time.
#[derive(Clone)]
pub struct Clock {
    origin: Instant,
    elapsed: Arc<dyn Fn() -> Duration + Send + Sync>,
}

impl Default for Clock {
    /// The system's clock.
    fn default() -> Clock {
        let origin = since_boot();
        Clock::new(move || since_boot().saturating_sub(origin))
    }
}

impl fmt::Debug for Clock {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Clock").field(&self.now()).finish()
    }
}

impl Clock {
    /// Creates a clock from a function that returns the time since its start. Tests can make it
    /// jump.
    pub fn new(elapsed: impl Fn() -> Duration + Send + Sync + 'static) -> Clock {
        Clock { origin: Instant::now(), elapsed: Arc::new(elapsed) }
    }

    /// The time, on this clock's scale.
    #[must_use]
    pub fn now(&self) -> Instant {
        self.origin + (self.elapsed)()
    }

    /// Sleeps until `moment`. If the machine was suspended past that time, returns within a quarter
    /// of a second after it resumes.
    pub async fn sleep_until(&self, moment: Instant) {
        loop {
            let left = moment.saturating_duration_since(self.now());
            if left.is_zero() {
                return;
            }
            tokio::time::sleep(left.min(POLL_INTERVAL)).await;
        }
    }
}

fn since_boot() -> Duration {
    Duration::try_from(clock_gettime(SYSTEM_CLOCK)).expect("the time since boot is not negative")
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::sync::atomic::{AtomicU64, Ordering};

    #[tokio::test]
    async fn a_sleeper_wakes_when_the_time_has_jumped_past_its_moment() {
        let elapsed_secs = Arc::new(AtomicU64::new(0));
        let read = elapsed_secs.clone();
        let clock = Clock::new(move || Duration::from_secs(read.load(Ordering::SeqCst)));
        let hour = clock.now() + Duration::from_secs(3600);
        let sleeper = tokio::spawn({
            let clock = clock.clone();
            async move { clock.sleep_until(hour).await }
        });
        tokio::time::sleep(POLL_INTERVAL * 2).await;
        assert!(!sleeper.is_finished(), "the sleep ended before its deadline");
        elapsed_secs.store(3600, Ordering::SeqCst);
        tokio::time::timeout(Duration::from_secs(20), sleeper).await.unwrap().unwrap();
    }

    #[tokio::test]
    async fn nobody_wakes_before_the_time() {
        let clock = Clock::default();
        let moment = clock.now() + Duration::from_millis(20);
        clock.sleep_until(moment).await;
        assert!(clock.now() >= moment);
    }
}
