//! CUBIC with a minimum window (`docs/decisions/0042-imperfect-links.md`).
//!
//! CUBIC takes every lost or late packet for congestion. Unlike TCP on Linux, quinn does not undo its reaction
//! when a late packet arrives after all. A minimum window keeps such a link usable. If the link really is too
//! narrow for that window, its round trips grow or its loss becomes heavy, and the minimum is suspended. Otherwise
//! a connection that keeps its minimum would crowd out one that has lost it.
//!
//! A minimum window still limits a long link. For the messages between peers, light loss therefore counts as
//! congestion only if the round trips show a queue, much as in TCP Veno.

use quinn::congestion::{Controller, ControllerFactory, CubicConfig};
use quinn_proto::RttEstimator;
use std::any::Any;
use std::sync::Arc;
use std::time::{Duration, Instant};

/// This window is large enough to send a whole append in the first round trip of an idle connection.
const INITIAL_WINDOW_BYTES: u64 = 256 << 10;
const HEAVY_LOSS_PERCENT: u64 = 7;
/// The loss is measured over at most this much of the latest traffic.
const HISTORY_BYTES: u64 = 2 << 20;

/// A round trip that is this much longer than the shortest one shows a queue. RFC 9406 uses the same limit.
const QUEUEING_MIN: Duration = Duration::from_millis(4);
/// A queue grows and shrinks with the congestion window, so a round trip that is steady for this long shows none.
const STEADY_TIME: Duration = Duration::from_secs(5);

/// Creates the controllers for one kind of traffic.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Traffic {
    /// The messages that a node sends to a peer.
    PeerMessages,
    /// Snapshots and clients, which yield to those messages.
    Other,
}

impl Traffic {
    fn window_bytes_min(self) -> u64 {
        match self {
            Traffic::PeerMessages => 128 << 10,
            Traffic::Other => 50 << 10,
        }
    }
}

struct BoundedCubic {
    cubic: Box<dyn Controller>,
    traffic: Traffic,
    loss: Loss,
    queue: Queue,
    baseline: Baseline,
    /// Whether the average round trip shows a queue. Unlike single samples, it excludes the delay of acknowledgements.
    is_queueing: bool,
    acknowledged_bytes: u64,
}

/// Returns how many bytes the other side has acknowledged, which quinn tells only the controller.
pub(crate) fn acknowledged_bytes(connection: &quinn::Connection) -> u64 {
    let controller = connection.congestion_state().into_any().downcast::<BoundedCubic>();
    controller.map_or(0, |controller| controller.acknowledged_bytes)
}

/// The average round trip of the path without a queue. quinn's own minimum never rises, so it would make a route that
/// has become longer look like a queue until the connection ends.
#[derive(Clone, Copy)]
struct Baseline {
    round_trip: Duration,
    /// A round trip, and since when all others have been close to it.
    steady: (Duration, Instant),
}

impl Baseline {
    fn new(now: Instant) -> Baseline {
        Baseline { round_trip: Duration::MAX, steady: (Duration::MAX, now) }
    }

    /// Records an average round trip, and returns whether it shows a queue.
    fn record(&mut self, now: Instant, average: Duration) -> bool {
        if average.abs_diff(self.steady.0) > QUEUEING_MIN {
            self.steady = (average, now);
        }
        if average < self.round_trip || now.saturating_duration_since(self.steady.1) >= STEADY_TIME {
            self.round_trip = average;
            self.steady.1 = now;
        }
        average > self.round_trip + QUEUEING_MIN
    }
}

/// Until when the path counts as free of a standing queue.
#[derive(Clone, Copy, Default)]
struct Queue(Option<Instant>);

impl Queue {
    /// One fast packet in each round trip is enough, because the others may have waited for a delayed acknowledgement.
    fn record(&mut self, now: Instant, round_trip: Duration, shortest: Duration, smoothed: Duration) {
        // The queues of a local network are much shorter than the limit.
        if round_trip < shortest + QUEUEING_MIN.min(shortest / 2) {
            self.0 = Some(now + smoothed);
        }
    }

    fn is_empty(self, now: Instant) -> bool {
        self.0.is_some_and(|until| now <= until)
    }
}

#[derive(Clone, Copy)]
struct Loss {
    delivered_bytes: u64,
    lost_bytes: u64,
}

impl Loss {
    fn record(&mut self, delivered_bytes: u64, lost_bytes: u64) {
        self.delivered_bytes += delivered_bytes;
        self.lost_bytes += lost_bytes;
        if self.delivered_bytes + self.lost_bytes > HISTORY_BYTES {
            self.delivered_bytes /= 2;
            self.lost_bytes /= 2;
        }
    }

    fn is_heavy(self) -> bool {
        self.lost_bytes * 100 > (self.delivered_bytes + self.lost_bytes) * HEAVY_LOSS_PERCENT
    }
}

impl ControllerFactory for Traffic {
    fn build(self: Arc<Self>, now: Instant, mtu: u16) -> Box<dyn Controller> {
        let mut cubic = CubicConfig::default();
        cubic.initial_window(INITIAL_WINDOW_BYTES);
        // The first lost packet of a connection must not count as heavy loss.
        let loss = Loss { delivered_bytes: INITIAL_WINDOW_BYTES, lost_bytes: 0 };
        let cubic = Arc::new(cubic).build(now, mtu);
        let (queue, baseline) = (Queue::default(), Baseline::new(now));
        Box::new(BoundedCubic {
            cubic,
            traffic: *self,
            loss,
            queue,
            baseline,
            is_queueing: false,
            acknowledged_bytes: 0,
        })
    }
}

impl Controller for BoundedCubic {
    fn on_ack(&mut self, now: Instant, sent: Instant, bytes: u64, is_app_limited: bool, round_trip: &RttEstimator) {
        self.acknowledged_bytes += bytes;
        self.loss.record(bytes, 0);
        self.is_queueing = self.baseline.record(now, round_trip.get());
        // This uses the shortest round trip ever. If a full queue could pass for none, no loss would drain it.
        self.queue.record(now, now.saturating_duration_since(sent), round_trip.min(), round_trip.get());
        self.cubic.on_ack(now, sent, bytes, is_app_limited, round_trip);
    }

    fn on_congestion_event(&mut self, now: Instant, sent: Instant, is_persistent: bool, lost_bytes: u64) {
        self.loss.record(0, lost_bytes);
        // An event without lost bytes is an explicit notification from a router.
        let is_light_loss = lost_bytes > 0 && !is_persistent && !self.loss.is_heavy();
        if !(self.traffic == Traffic::PeerMessages && is_light_loss && self.queue.is_empty(now)) {
            self.cubic.on_congestion_event(now, sent, is_persistent, lost_bytes);
        }
    }

    fn on_mtu_update(&mut self, mtu: u16) {
        self.cubic.on_mtu_update(mtu);
    }

    fn window(&self) -> u64 {
        let is_congested = self.is_queueing || self.loss.is_heavy();
        self.cubic.window().max(if is_congested { 0 } else { self.traffic.window_bytes_min() })
    }

    fn clone_box(&self) -> Box<dyn Controller> {
        Box::new(BoundedCubic { cubic: self.cubic.clone_box(), ..*self })
    }

    fn initial_window(&self) -> u64 {
        self.cubic.initial_window()
    }

    fn into_any(self: Box<Self>) -> Box<dyn Any> {
        self
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_minimum_holds_until_the_loss_is_heavy() {
        let now = Instant::now();
        let mut controller = Arc::new(Traffic::PeerMessages).build(now, 1200);
        controller.on_congestion_event(now, now, true, 1200);
        assert_eq!(controller.window(), 128 << 10);
        controller.on_congestion_event(now, now, true, 50_000);
        assert_eq!(controller.window(), 2400);
    }

    #[test]
    fn light_loss_shrinks_the_window_of_peer_messages_only_if_there_is_a_queue() {
        let window_after_loss = |traffic: Traffic, round_trip_ms| {
            let now = Instant::now();
            let cubic = Arc::new(traffic).build(now, 1200).into_any().downcast::<BoundedCubic>();
            let mut controller = cubic.ok().unwrap();
            let [round_trip, shortest] = [round_trip_ms, 6].map(Duration::from_millis);
            controller.queue.record(now, round_trip, shortest, round_trip);
            controller.on_congestion_event(now, now, false, 1200);
            controller.window()
        };
        assert_eq!(window_after_loss(Traffic::PeerMessages, 7), INITIAL_WINDOW_BYTES);
        assert!(window_after_loss(Traffic::PeerMessages, 10) < INITIAL_WINDOW_BYTES);
        assert!(window_after_loss(Traffic::Other, 7) < INITIAL_WINDOW_BYTES);
    }

    #[test]
    fn a_longer_route_stops_looking_like_a_queue_but_a_queue_does_not() {
        let start = Instant::now();
        let mut baseline = Baseline::new(start);
        let mut is_queueing =
            |second, ms| baseline.record(start + Duration::from_secs(second), Duration::from_millis(ms));
        assert!(!is_queueing(0, 1));
        assert!((1..6).all(|second| is_queueing(second, 30 + second % 2)));
        assert!((6..30).all(|second| !is_queueing(second, 30 + second % 2)));
        assert!((30..90).all(|second| is_queueing(second, 70 + 3 * (second % 4))));
    }

    #[test]
    fn old_loss_is_forgotten() {
        let mut loss = Loss { delivered_bytes: 0, lost_bytes: HISTORY_BYTES };
        (0..5000).for_each(|_| loss.record(1200, 12));
        assert!(!loss.is_heavy());
    }
}
