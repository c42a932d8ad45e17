//! Expires leases and sessions. Only the leader decides when they expire.
//!
//! The state records when the next lease or session is due to expire, in cluster time. The leader
//! advances the cluster time (`time/`), and proposes [`Command::Expire`] when the due time is
//! reached. Whether a lease has really expired is decided when the command is applied, using the
//! time in the command's batch. A keep-alive that was committed before the command therefore keeps
//! the lease alive. A new leader reads the same due times from its own state, so nothing is lost
//! and nothing needs to be handed over.
//!
//! The command is also proposed when a lease or session exists and the time in the state has fallen
//! [`MARK_INTERVAL`] behind the leader's cluster time. The command may expire nothing in that case,
//! but it writes the time to the log. Otherwise the time of an idle cluster would exist only in the
//! leader's memory, and a failover would extend every lease by the idle time.
//!
//! Invariants: at most one such command is in progress, so these commands do not pile up behind a
//! slow disk. No client waits for the command. If more leases and sessions are due than one command
//! may expire, the next command follows once the first is applied. The Raft core rejects the
//! command during a leadership transfer and when the log is full; this node or the next leader then
//! retries after [`RETRY_INTERVAL`].

use super::{Driver, DriverSizes, Host, StateFacts};
use raft::{Instant, LogPosition, Role, Term};
use std::time::Duration;
use storage::payload::Command;

/// How far the state's time may fall behind the leader's while a lease or session exists. A lease
/// may gain this much when the leader of an idle cluster changes.
const MARK_INTERVAL: Duration = Duration::from_secs(1);
/// The pause after a refusal.
const RETRY_INTERVAL: Duration = Duration::from_millis(500);

const MARK_INTERVAL_MS: u64 = MARK_INTERVAL.as_secs() * 1_000;

/// The command in progress, and when to retry.
#[derive(Debug, Default)]
pub(super) struct LeaseExpiry {
    in_flight: Option<InFlightExpiry>,
    /// The earliest time for a retry, set after a rejection.
    retry_at: Option<Instant>,
}

#[derive(Debug, Clone, Copy)]
struct InFlightExpiry {
    /// The leader's term at the proposal.
    term: Term,
    position: LogPosition,
}

/// When to propose the next command, in cluster time.
fn due_ms(facts: &StateFacts) -> Option<u64> {
    let next = facts.next_expiry_ms?;
    Some(next.min(facts.time_ms.saturating_add(MARK_INTERVAL_MS)))
}

impl<H: Host> Driver<H> {
    /// When the next command is due, by the monotonic clock.
    pub(super) fn next_expiry(&self) -> Option<Instant> {
        if self.is_expiry_in_flight() {
            return None;
        }
        let due = self.clock.instant_of(due_ms(&self.facts)?)?;
        Some(self.expiry.retry_at.map_or(due, |retry_at| due.max(retry_at)))
    }

    fn is_expiry_in_flight(&self) -> bool {
        let term = self.node.status().term;
        self.expiry.in_flight.is_some_and(|it| it.term == term && it.position.index > self.applying.applied())
    }

    /// Proposes to expire the leases and sessions that are due.
    pub(super) fn expire_due(&mut self, now: Instant) {
        let status = self.node.status();
        let term = status.term;
        if status.role != Role::Leader || self.next_expiry().is_none_or(|due| due > now) {
            return;
        }
        // This command could only wait in the log, and would keep renewals from getting an early response.
        if self.stall_begins().is_some_and(|begins| begins <= now) {
            self.expiry.retry_at = Some(now + self.sizes.stall_time / 2);
            return;
        }
        let DriverSizes { expired_max, expired_keys_max, .. } = self.sizes;
        let expire = Command::Expire { leases_max: expired_max, sessions_max: expired_max, keys_max: expired_keys_max };
        match self.propose_internal(now, &expire, None) {
            Some(position) => {
                self.expiry = LeaseExpiry { in_flight: Some(InFlightExpiry { term, position }), retry_at: None };
            }
            None => self.expiry.retry_at = Some(now + RETRY_INTERVAL),
        }
    }
}
