//! Sends keep-alive pings to systemd if the node's unit sets `WatchdogSec=`. If no ping arrives
//! within that interval, systemd kills and restarts the node.
//!
//! A process that is frozen, or whose driver hangs, sends no pings. A slow disk does not stop the
//! pings, because a restart would not make the disk faster.

use super::notify;
use raftkv::Node;
use sd_notify::NotifyState;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use tokio::time::{Interval, MissedTickBehavior, interval};

/// The number of pings per `WatchdogSec=`. There are several, because a ping may be late on a busy
/// machine.
const PINGS_PER_TIMEOUT: u32 = 4;

pub(crate) struct Watchdog {
    /// `None` without `WatchdogSec=`.
    ticks: Option<Interval>,
    /// Whether the driver has responded since the last tick.
    answered: Arc<AtomicBool>,
}

impl Watchdog {
    /// Creates the watchdog of a node that has just become ready.
    pub(crate) fn new(timeout: Option<Duration>) -> Watchdog {
        let ticks = timeout.filter(|timeout| !timeout.is_zero()).map(|timeout| {
            let mut ticks = interval(timeout / PINGS_PER_TIMEOUT);
            ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
            ticks
        });
        Watchdog { ticks, answered: Arc::new(AtomicBool::new(true)) }
    }

    /// Waits until the next ping is due, or forever if the watchdog is disabled.
    pub(crate) async fn due(&mut self) {
        match &mut self.ticks {
            Some(ticks) => drop(ticks.tick().await),
            None => std::future::pending().await,
        }
    }

    /// Pings systemd if the driver has responded to the last probe, and then probes the driver
    /// again.
    pub(crate) fn ping(&self, server: &Node) {
        if self.answered.swap(false, Ordering::Relaxed) {
            notify(&[NotifyState::Watchdog]);
            let answered = self.answered.clone();
            server.ask_driver(move || answered.store(true, Ordering::Relaxed));
        }
    }
}
