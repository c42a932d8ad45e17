//! CUBIC with a minimum window (`docs/decisions/0042-imperfect-links.md`).
//!
//! CUBIC takes every lost or late packet for congestion. Unlike TCP on Linux, quinn does not undo its reaction
//! when a late packet arrives after all. A minimum window keeps such a link usable. If the link really is too
//! narrow for that window, the loss becomes heavy, and the minimum is suspended.

use quinn::congestion::{Controller, ControllerFactory, CubicConfig};
use quinn_proto::RttEstimator;
use std::any::Any;
use std::sync::Arc;
use std::time::Instant;

/// This window is large enough to send a whole append in the first round trip of an idle connection.
const INITIAL_WINDOW_BYTES: u64 = 256 << 10;
const HEAVY_LOSS_PERCENT: u64 = 7;
/// The loss is measured over at most this much of the latest traffic.
const HISTORY_BYTES: u64 = 2 << 20;

/// Creates controllers with a minimum window of this many bytes.
pub(super) struct MinimumWindow(pub(super) u64);

struct BoundedCubic {
    cubic: Box<dyn Controller>,
    minimum: u64,
    loss: Loss,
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

impl ControllerFactory for MinimumWindow {
    fn build(self: Arc<Self>, now: Instant, mtu: u16) -> Box<dyn Controller> {
        let mut cubic = CubicConfig::default();
        cubic.initial_window(INITIAL_WINDOW_BYTES);
        // The first lost packet of a connection must not count as heavy loss.
        let loss = Loss { delivered_bytes: INITIAL_WINDOW_BYTES, lost_bytes: 0 };
        Box::new(BoundedCubic { cubic: Arc::new(cubic).build(now, mtu), minimum: self.0, loss })
    }
}

impl Controller for BoundedCubic {
    fn on_ack(&mut self, now: Instant, sent: Instant, bytes: u64, is_app_limited: bool, round_trip: &RttEstimator) {
        self.loss.record(bytes, 0);
        self.cubic.on_ack(now, sent, bytes, is_app_limited, round_trip);
    }

    fn on_congestion_event(&mut self, now: Instant, sent: Instant, is_persistent: bool, lost_bytes: u64) {
        self.loss.record(0, lost_bytes);
        self.cubic.on_congestion_event(now, sent, is_persistent, lost_bytes);
    }

    fn on_mtu_update(&mut self, mtu: u16) {
        self.cubic.on_mtu_update(mtu);
    }

    fn window(&self) -> u64 {
        self.cubic.window().max(if self.loss.is_heavy() { 0 } else { self.minimum })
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
        let mut controller = Arc::new(MinimumWindow(100_000)).build(now, 1200);
        controller.on_congestion_event(now, now, true, 1200);
        assert_eq!(controller.window(), 100_000);
        controller.on_congestion_event(now, now, true, 50_000);
        assert_eq!(controller.window(), 2400);
    }

    #[test]
    fn old_loss_is_forgotten() {
        let mut loss = Loss { delivered_bytes: 0, lost_bytes: HISTORY_BYTES };
        (0..5000).for_each(|_| loss.record(1200, 12));
        assert!(!loss.is_heavy());
    }
}
