//! Decides how long collected commands wait for further commands.
//!
//! An entry or a forwarded batch costs packets and a turn of several drivers, however few commands it
//! has. Two kinds of wait make batches larger without being noticed:
//!
//! - While the previous entry is uncommitted, the next one waits for that commit. The wait is short,
//!   so that a cluster with distant members still has many entries in flight.
//! - Batches that only renew leases keep a minimum interval. Clients renew a lease long before it
//!   expires, and a leader proposes its batch before it expires any lease.

use raft::Instant;
use std::time::Duration;
use storage::internal::EncodedCommand;

/// The interval between batches of renewals, as a multiple of the longest wait for a commit.
const RENEWAL_INTERVAL_FACTOR: u32 = 2;

/// The times at which one driver's batches may and must be sent.
#[derive(Debug, Default)]
pub(crate) struct BatchTimer {
    /// `None` while no command is collected.
    window: Option<Window>,
    last_sent: Option<Instant>,
}

#[derive(Debug, Clone, Copy)]
struct Window {
    earliest: Instant,
    latest: Instant,
}

impl BatchTimer {
    /// Records a collected command.
    pub(crate) fn add(&mut self, now: Instant, command: &EncodedCommand, wait_max: Duration) {
        let last_sent = self.last_sent.filter(|_| command.is_renewal());
        let earliest = last_sent.map_or(now, |at| now.max(at + wait_max * RENEWAL_INTERVAL_FACTOR));
        let latest = earliest.max(now + wait_max);
        let window = self.window.get_or_insert(Window { earliest, latest });
        *window = Window { earliest: window.earliest.min(earliest), latest: window.latest.min(latest) };
    }

    /// Returns when the collected commands must be sent, if there are any.
    pub(crate) fn due(&self, awaits_commit: bool) -> Option<Instant> {
        self.window.map(|window| if awaits_commit { window.latest } else { window.earliest })
    }

    /// Records that the collected commands have been sent or refused.
    pub(crate) fn on_sent(&mut self, now: Instant) {
        (self.window, self.last_sent) = (None, Some(now));
    }
}
