//! Gives the watches of a connection priority over the writes of the same connection.
//!
//! A saturated client can keep so many writes in progress that it has no time left to receive the
//! events of those writes. Its watch would then fall further and further behind. While a watch
//! stream is behind, each new write on its connection therefore waits, for at most [`PAUSE_MAX`].
//!
//! Other connections are never affected. A stream pauses writes only as long as its client keeps
//! reading, and for at most [`BEHIND_TIME_MAX`]. A client that is always too slow for its watch
//! therefore delays its own writes only for a while.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;
use tokio::sync::watch as channel;
use tokio::time::{Instant, timeout_at};

/// How long a write waits for the streams that are behind.
const PAUSE_MAX: Duration = Duration::from_millis(200);
/// A stream that has been behind for this long causes no more pauses until it has caught up.
const BEHIND_TIME_MAX: Duration = Duration::from_secs(10);
/// A write waits only if this many others are waiting or in progress. A simple program does not read
/// its watch while it writes in response to an event, so pausing its writes would not help.
const UNPAUSED_WRITES: usize = 8;

/// The writes and the watch streams of one connection.
#[derive(Default)]
pub(crate) struct WatchPriority {
    writes: AtomicUsize,
    /// For each stream that is behind, the end of its pause, in ascending order.
    pauses: channel::Sender<Vec<Instant>>,
}

/// A write that is waiting or in progress.
pub(in crate::api::etcd) struct Write<'a>(&'a WatchPriority);

/// Marks a stream as behind until it is dropped.
pub(super) struct Behind {
    priority: Arc<WatchPriority>,
    since: Instant,
    pause_end: Instant,
}

impl WatchPriority {
    /// Waits until a write may begin. The caller keeps the result until the write has finished.
    pub(in crate::api::etcd) async fn begin_write(&self) -> Write<'_> {
        let others = self.writes.fetch_add(1, Ordering::Relaxed);
        let write = Write(self);
        if others >= UNPAUSED_WRITES
            && let Some(end) = self.pause_end()
        {
            Box::pin(self.pause(end)).await;
        }
        write
    }

    /// Records that the client has not been ready for the responses of a stream.
    pub(super) fn fall_behind(self: &Arc<Self>) -> Behind {
        let now = Instant::now();
        self.pause_until(now, now + PAUSE_MAX)
    }

    fn pause_until(self: &Arc<Self>, since: Instant, pause_end: Instant) -> Behind {
        self.pauses.send_modify(|pauses| pauses.insert(pauses.partition_point(|end| *end <= pause_end), pause_end));
        Behind { priority: self.clone(), since, pause_end }
    }

    fn pause_end(&self) -> Option<Instant> {
        last_end(&self.pauses.borrow())
    }

    async fn pause(&self, end: Instant) {
        let mut pauses = self.pauses.subscribe();
        // The write proceeds whether or not the streams have caught up in time.
        let _ = timeout_at(end, pauses.wait_for(|pauses| last_end(pauses).is_none())).await;
    }
}

/// Returns the end of the last pause, unless every pause is over.
fn last_end(pauses: &[Instant]) -> Option<Instant> {
    pauses.last().copied().filter(|end| *end > Instant::now())
}

impl Behind {
    /// Prolongs the pause, because the client is reading.
    pub(super) fn renew(&mut self, now: Instant) {
        // Each renewal wakes the waiting writes, so it is done only when the pause is half over.
        if now + PAUSE_MAX / 2 >= self.pause_end && now < self.since + BEHIND_TIME_MAX {
            *self = self.priority.pause_until(self.since, now + PAUSE_MAX);
        }
    }
}

impl Drop for Write<'_> {
    fn drop(&mut self) {
        self.0.writes.fetch_sub(1, Ordering::Relaxed);
    }
}

impl Drop for Behind {
    fn drop(&mut self) {
        self.priority.pauses.send_modify(|pauses| {
            pauses.remove(pauses.binary_search(&self.pause_end).expect("the pause was added when it began"));
        });
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures_util::FutureExt;
    use std::pin::pin;

    const HOUR: Duration = Duration::from_secs(3600);

    fn begin_unpaused_writes(priority: &WatchPriority) -> Vec<Write<'_>> {
        (0..UNPAUSED_WRITES).map(|_| priority.begin_write().now_or_never().unwrap()).collect()
    }

    #[tokio::test]
    async fn only_the_writes_of_a_busy_connection_wait_for_its_stream() {
        let priority = Arc::new(WatchPriority::default());
        let behind = priority.pause_until(Instant::now(), Instant::now() + HOUR);
        drop(begin_unpaused_writes(&priority));
        let _writes = begin_unpaused_writes(&priority);
        let mut waiting = pin!(priority.begin_write());
        assert!(waiting.as_mut().now_or_never().is_none());
        drop(behind);
        assert!(waiting.now_or_never().is_some());
    }

    #[tokio::test]
    async fn a_stream_that_is_not_read_causes_one_pause() {
        let priority = Arc::new(WatchPriority::default());
        let (_writes, began, _stuck) = (begin_unpaused_writes(&priority), Instant::now(), priority.fall_behind());
        priority.begin_write().await;
        assert!(began.elapsed() >= PAUSE_MAX);
        assert!(priority.begin_write().now_or_never().is_some());

        // It does not prolong the pause of another stream either.
        let other = priority.pause_until(Instant::now(), Instant::now() + HOUR);
        let mut waiting = pin!(priority.begin_write());
        assert!(waiting.as_mut().now_or_never().is_none());
        drop(other);
        assert!(waiting.now_or_never().is_some());
    }

    #[test]
    fn a_stream_that_is_read_prolongs_its_pause_for_a_limited_time() {
        let priority = Arc::new(WatchPriority::default());
        let mut behind = priority.fall_behind();
        let (since, second) = (behind.since, Duration::from_secs(1));
        behind.renew(since + second);
        behind.renew(since + BEHIND_TIME_MAX);
        assert_eq!(*priority.pauses.borrow(), [since + second + PAUSE_MAX]);
    }
}
