//! The cluster's time, as the leader counts it (`docs/decisions/0009-commands-of-format-4.md`).
//!
//! Every node learns the time from the log: each batch of writes carries a time, and the state
//! keeps the highest time that it has applied. Leases and sessions expire by this time. The
//! cluster time does not follow a wall clock. A new leader first applies everything that
//! earlier leaders committed. It then continues from the time in its state, and advances that time
//! with its monotonic clock. The leader's wall clock only provides the starting time for a state
//! that has never had a time, so setting a wall clock affects no lease. No time passes while there
//! is no leader, because no client could keep a lease alive.
//!
//! Until a leader has applied the entries of earlier leaders, it does not know the time, and its
//! batches carry no time. For example, a restarted node begins with the last state that RocksDB
//! flushed. That state may be empty, while the node's log still has entries with times and formats.
//!
//! Invariants:
//! - While a node remains the leader, the time never goes back, and is never earlier than the time
//!   of a batch that this node has applied.
//! - The time advances by at most [`STEP_MAX`] between two readings of the monotonic clock. A
//!   process that was paused, or a machine that was suspended, did not act as the leader meanwhile,
//!   even if it still considers itself the leader when it resumes.
//!
//! Caveats: the time falls behind wall clocks by the length of every period without a leader, so it
//! becomes a date only with the offset from `wall_clock.rs`. A failover loses the time that has passed since the last batch.
//! `expiry.rs` keeps that interval short while a lease or session exists.
//!
//! Not covered: agreement on how fast time passes. If the leader's monotonic clock runs fast,
//! leases expire correspondingly early, as in every system with leases.

pub(super) mod wall_clock;

use raft::{Instant, Term};
use std::time::Duration;

/// The maximum time that is counted between two readings of the monotonic clock. The driver reads
/// the clock at least every half second.
const STEP_MAX: Duration = Duration::from_secs(2);

/// The cluster time, which advances with the monotonic clock while this node is the leader.
#[derive(Debug, Clone)]
pub(super) struct ClusterClock {
    /// The time of the state, since 1970. Zero if it has none yet.
    applied: Duration,
    /// Set while this node leads.
    leader_clock: Option<LeaderClock>,
}

#[derive(Debug, Clone, Copy)]
struct LeaderClock {
    term: Term,
    /// The time, since 1970.
    time: Duration,
    /// The monotonic clock at that time.
    at: Instant,
    /// The time in this term that was not counted because of [`STEP_MAX`].
    skipped: Duration,
}

impl ClusterClock {
    /// Starts as a follower whose state is at this time, in milliseconds since 1970.
    pub(super) fn new(applied_ms: u64) -> ClusterClock {
        ClusterClock { applied: Duration::from_millis(applied_ms), leader_clock: None }
    }

    /// This node leads in `term`, and its state has an entry of that term, so it has everything
    /// that earlier leaders committed. `wall_clock_ms` counts only if the state has no time yet.
    /// Returns whether the clock starts now.
    pub(super) fn lead(&mut self, now: Instant, term: Term, wall_clock_ms: u64) -> bool {
        if self.leader_clock.is_some_and(|leader_clock| leader_clock.term == term) {
            return false;
        }
        let time = if self.applied.is_zero() { Duration::from_millis(wall_clock_ms) } else { self.applied };
        self.leader_clock = Some(LeaderClock { term, time, at: now, skipped: Duration::ZERO });
        true
    }

    /// Stops the clock, because this node is no longer the leader.
    pub(super) fn deposed(&mut self) {
        self.leader_clock = None;
    }

    /// Records that the state has reached this time.
    pub(super) fn applied(&mut self, now: Instant, time_ms: u64) {
        self.applied = self.applied.max(Duration::from_millis(time_ms));
        self.advance(now);
        if let Some(leader_clock) = &mut self.leader_clock {
            // An earlier leader may have been ahead.
            leader_clock.time = leader_clock.time.max(self.applied);
        }
    }

    /// Advances the time to `now`.
    pub(super) fn advance(&mut self, now: Instant) {
        if let Some(leader_clock) = &mut self.leader_clock {
            let step = now.since(leader_clock.at);
            leader_clock.time += step.min(STEP_MAX);
            leader_clock.skipped += step.saturating_sub(STEP_MAX);
            leader_clock.at = leader_clock.at.max(now);
        }
    }

    /// The time in milliseconds since 1970, as of the last [`advance`](ClusterClock::advance).
    /// `None` on a node that does not lead, or does not know it yet.
    pub(super) fn time_ms(&self) -> Option<u64> {
        let leader_clock = self.leader_clock?;
        Some(u64::try_from(leader_clock.time.as_millis()).unwrap_or(u64::MAX))
    }

    /// How far the cluster time has fallen behind the monotonic clock in this term.
    pub(super) fn skipped(&self) -> Duration {
        self.leader_clock.map_or(Duration::ZERO, |leader_clock| leader_clock.skipped)
    }

    /// Returns the latest instant on the monotonic clock at which the cluster time reaches
    /// `time_ms`. The instant is in the past if that time was already reached. Returns `None` if
    /// this node is not the leader.
    pub(super) fn instant_of(&self, time_ms: u64) -> Option<Instant> {
        let leader_clock = self.leader_clock?;
        Some(leader_clock.at + Duration::from_millis(time_ms).saturating_sub(leader_clock.time))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const WALL_MS: u64 = 1_800_000_000_000;

    fn at(seconds: u64) -> Instant {
        Instant::ORIGIN + Duration::from_secs(seconds)
    }

    /// Reads the clock every second until then.
    fn pass(clock: &mut ClusterClock, from: u64, to: u64) {
        (from..=to).for_each(|second| clock.advance(at(second)));
    }

    #[test]
    fn the_first_leader_begins_at_its_wall_clock() {
        let mut clock = ClusterClock::new(0);
        assert_eq!(clock.time_ms(), None);
        clock.lead(at(1), Term(1), WALL_MS);
        pass(&mut clock, 1, 11);
        assert_eq!(clock.time_ms(), Some(WALL_MS + 10_000));
    }

    #[test]
    fn a_later_leader_goes_on_where_the_state_is_whatever_its_wall_clock_says() {
        for wall_ms in [0, WALL_MS - 3_600_000, WALL_MS + 3_600_000, u64::MAX] {
            let mut clock = ClusterClock::new(WALL_MS);
            clock.lead(at(5), Term(2), wall_ms);
            pass(&mut clock, 5, 6);
            assert_eq!(clock.time_ms(), Some(WALL_MS + 1_000));
        }
    }

    #[test]
    fn time_stands_still_while_nobody_leads() {
        let mut clock = ClusterClock::new(WALL_MS);
        clock.lead(at(0), Term(1), 0);
        pass(&mut clock, 0, 3);
        clock.applied(at(3), WALL_MS + 3_000);
        clock.deposed();
        pass(&mut clock, 4, 9);
        clock.lead(at(10), Term(3), 0);
        assert_eq!(clock.time_ms(), Some(WALL_MS + 3_000));
    }

    #[test]
    fn what_a_leader_before_has_written_moves_the_time_on_and_never_back() {
        let mut clock = ClusterClock::new(WALL_MS);
        clock.lead(at(0), Term(2), 0);
        clock.applied(at(1), WALL_MS + 60_000);
        assert_eq!(clock.time_ms(), Some(WALL_MS + 60_000));
        clock.applied(at(2), WALL_MS + 5_000);
        assert_eq!(clock.time_ms(), Some(WALL_MS + 61_000));
    }

    #[test]
    fn being_told_twice_of_one_election_changes_nothing() {
        let mut clock = ClusterClock::new(WALL_MS);
        clock.lead(at(0), Term(2), 0);
        pass(&mut clock, 0, 4);
        clock.lead(at(4), Term(2), 0);
        assert_eq!(clock.time_ms(), Some(WALL_MS + 4_000));
    }

    #[test]
    fn a_process_that_was_stopped_for_an_hour_has_not_led_for_an_hour() {
        let mut clock = ClusterClock::new(WALL_MS);
        clock.lead(at(0), Term(2), 0);
        clock.advance(at(3_600));
        assert_eq!(clock.time_ms(), Some(WALL_MS + 2_000));
        clock.advance(at(3_601));
        assert_eq!(clock.time_ms(), Some(WALL_MS + 3_000));
    }

    #[test]
    fn fractions_of_a_millisecond_add_up() {
        let mut clock = ClusterClock::new(WALL_MS);
        clock.lead(at(0), Term(2), 0);
        for step in 1..=30_000u32 {
            clock.advance(at(0) + Duration::from_micros(100) * step);
        }
        assert_eq!(clock.time_ms(), Some(WALL_MS + 3_000));
    }

    #[test]
    fn a_moment_to_come_is_named_by_the_monotonic_clock() {
        let mut clock = ClusterClock::new(WALL_MS);
        assert_eq!(clock.instant_of(WALL_MS), None);
        clock.lead(at(7), Term(2), 0);
        assert_eq!(clock.instant_of(WALL_MS + 4_000), Some(at(11)));
        assert_eq!(clock.instant_of(WALL_MS - 4_000), Some(at(7)));
        pass(&mut clock, 7, 9);
        assert_eq!(clock.instant_of(WALL_MS + 4_000), Some(at(11)));
    }
}
