//! Measures the connections that carry a node's messages to one peer.
//!
//! A link counts as lossy or congested only if several of the latest seconds show that. A short outage or one
//! burst of traffic therefore does not count.

use parking_lot::Mutex;
use protocol::proto::operations::LinkInUse;
use quinn::{Connection, ConnectionStats};
use std::collections::VecDeque;
use std::ops::Range;
use std::time::{Duration, Instant};

const SAMPLE_INTERVAL: Duration = Duration::from_secs(1);
const WINDOW: Duration = Duration::from_secs(10);
/// A link becomes poor at these limits, and stays poor until it is below half of them.
const BAD_SAMPLES_MIN: usize = 4;
const LOSS_PERCENT_MIN: u64 = 10;
/// A link is saturated if packets wait this long in its queue, or if loss has shrunk the window this far.
const QUEUEING_MAX: Duration = Duration::from_millis(200);
const WINDOW_BYTES_MIN: u64 = 16 << 10;
/// The bytes per sample at which a saturated link counts as congested. Below them the link is idle, and above
/// them it is merely busy.
const NARROW_BYTES: Range<u64> = 16 << 10..1 << 20;

/// A connection is unusable if it has lost half of its packets, measured over at least this many packets, and in at
/// least this many samples.
const UNUSABLE_PACKETS_MIN: u64 = 40;
const UNUSABLE_SAMPLES_MIN: usize = 3;

/// The recent history of a link.
pub(crate) struct Quality(Mutex<History>);

struct History {
    samples: VecDeque<Sample>,
    /// When the link was last connected or disconnected.
    changed_at: Instant,
    /// When a connection was last unusable. The samples of the tunnel that replaces it must not hide that.
    unusable_at: Option<Instant>,
    latest: LinkInUse,
}

struct Sample {
    at: Instant,
    sent_packets: u64,
    lost_packets: u64,
    is_congested: bool,
}

impl Quality {
    pub(super) fn new() -> Quality {
        Quality(Mutex::new(History {
            samples: VecDeque::new(),
            changed_at: Instant::now(),
            unusable_at: None,
            latest: LinkInUse::default(),
        }))
    }

    /// Samples a new connection until the future is dropped.
    pub(super) async fn measure(&self, connection: &Connection, is_tcp: bool) -> ! {
        self.0.lock().changed_at = Instant::now();
        self.0.lock().latest.is_tcp = is_tcp;
        loop {
            let before = connection.stats();
            self.0.lock().latest.round_trip_us = before.path.rtt.as_micros().try_into().ok();
            tokio::time::sleep(SAMPLE_INTERVAL).await;
            let mut history = self.0.lock();
            history.samples.push_back(Sample::between(&before, &connection.stats()));
            history.judge(Instant::now());
        }
    }

    /// Waits until the present connection loses so much that another path cannot be worse.
    pub(super) async fn until_unusable(&self) {
        loop {
            tokio::time::sleep(SAMPLE_INTERVAL / 4).await;
            let mut history = self.0.lock();
            if history.is_unusable() {
                history.unusable_at = Some(Instant::now());
                return;
            }
        }
    }

    pub(super) fn on_disconnect(&self) {
        let mut history = self.0.lock();
        history.changed_at = Instant::now();
        history.latest.round_trip_us = None;
    }

    pub(super) fn report(&self) -> LinkInUse {
        let mut history = self.0.lock();
        history.judge(Instant::now());
        LinkInUse { unchanged_ms: protocol::kv::milliseconds(history.changed_at.elapsed()), ..history.latest }
    }
}

impl History {
    fn is_unusable(&self) -> bool {
        let mut sent = 0;
        let mut lost = 0;
        let mut bad_samples = 0;
        for (earlier, sample) in self.samples.iter().rev().take_while(|it| it.at > self.changed_at).enumerate() {
            sent += sample.sent_packets;
            lost += sample.lost_packets;
            bad_samples += usize::from(sample.lost_packets > 0);
            if sent >= UNUSABLE_PACKETS_MIN && earlier + 1 >= UNUSABLE_SAMPLES_MIN {
                return 2 * lost >= sent && bad_samples >= UNUSABLE_SAMPLES_MIN;
            }
        }
        false
    }

    fn judge(&mut self, now: Instant) {
        let History { samples, latest, unusable_at, .. } = self;
        samples.retain(|sample| now.duration_since(sample.at) <= WINDOW);
        let sent: u64 = samples.iter().map(|sample| sample.sent_packets).sum();
        let lost: u64 = samples.iter().map(|sample| sample.lost_packets).sum();
        latest.loss_per_mille = (1000 * lost / sent.max(1)).min(1000);
        let is_frequent = |is_bad: fn(&&Sample) -> bool, was_poor: bool| {
            samples.iter().filter(is_bad).count() >= BAD_SAMPLES_MIN >> u8::from(was_poor)
        };
        latest.is_lossy = latest.loss_per_mille >= (10 * LOSS_PERCENT_MIN) >> u8::from(latest.is_lossy)
            && is_frequent(|sample| sample.lost_packets > 0, latest.is_lossy);
        latest.is_lossy |= unusable_at.is_some_and(|at| now.duration_since(at) <= WINDOW);
        latest.is_congested = is_frequent(|sample| sample.is_congested, latest.is_congested);
    }
}

impl Sample {
    fn between(before: &ConnectionStats, now: &ConnectionStats) -> Sample {
        let lost_packets = now.path.lost_packets - before.path.lost_packets;
        let is_saturated =
            now.path.rtt >= now.path.min_rtt + QUEUEING_MAX || (lost_packets > 0 && now.path.cwnd < WINDOW_BYTES_MIN);
        Sample {
            at: Instant::now(),
            sent_packets: now.path.sent_packets - before.path.sent_packets,
            lost_packets,
            is_congested: is_saturated && NARROW_BYTES.contains(&(now.udp_tx.bytes - before.udp_tx.bytes)),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn after(percents: &[u64]) -> History {
        let mut history = Quality::new().0.into_inner();
        let mut at = Instant::now();
        for percent in percents {
            at += SAMPLE_INTERVAL;
            history.samples.push_back(Sample { at, sent_packets: 100, lost_packets: *percent, is_congested: false });
            history.judge(at);
        }
        history
    }

    fn is_lossy_after(percents: &[u64]) -> bool {
        after(percents).latest.is_lossy
    }

    #[test]
    fn a_connection_is_unusable_only_while_it_keeps_losing_half_of_its_packets() {
        assert!(after(&[0, 0, 60, 60, 60]).is_unusable());
        for percents in [&[25; 10][..], &[0, 100, 100], &[90, 90, 90, 0]] {
            assert!(!after(percents).is_unusable(), "{percents:?}");
        }
    }

    #[test]
    fn only_lasting_heavy_loss_counts() {
        assert!(is_lossy_after(&[25; 4]));
        assert!(!is_lossy_after(&[0, 100, 100, 0]));
        assert!(!is_lossy_after(&[7; 20]));
        assert!(is_lossy_after(&[[25; 20], [7; 20]].concat()));
        assert!(!is_lossy_after(&[[25; 10], [0; 10]].concat()));
    }

    #[tokio::test]
    async fn a_link_that_leaves_udp_counts_as_lossy_at_once() {
        let quality = Quality::new();
        let at = Instant::now() + Duration::from_millis(1);
        let sample = |_| Sample { at, sent_packets: 100, lost_packets: 60, is_congested: false };
        quality.0.lock().samples.extend((0..UNUSABLE_SAMPLES_MIN).map(sample));
        quality.until_unusable().await;
        assert!(quality.report().is_lossy);
        let mut history = quality.0.lock();
        history.judge(at + 2 * WINDOW);
        assert!(!history.latest.is_lossy);
    }
}
