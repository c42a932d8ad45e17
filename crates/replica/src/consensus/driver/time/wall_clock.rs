//! Records in the log how the cluster time relates to the wall clock (`docs/decisions/0035-times.md`).
//!
//! A leader proposes the offset between the two as soon as it knows the cluster time, and again whenever the
//! offset has changed. It does not simply trust its own wall clock. The replies to its probes carry the clocks
//! of the other voters, and a reading on which a majority agrees is *confirmed*.

use crate::consensus::driver::{Driver, Host};
use raft::{Instant, NodeId, Term};
use std::collections::BTreeMap;
use std::time::Duration;
use storage::payload::{Command, HistoryCommand};

const CHECK_INTERVAL: Duration = Duration::from_millis(250);
/// Two clocks agree if they differ by at most this much. A reading of another voter is no more exact.
const AGREEMENT_MS: u64 = 500;
/// A smaller change of the leader's own clock is not recorded.
const OWN_TOLERANCE_MS: u64 = 100;

/// What the driver knows about wall clocks. A *reading* is a wall clock minus this node's monotonic clock.
#[derive(Debug, Default)]
pub(in crate::consensus::driver) struct WallClocks {
    checked_at: Option<Instant>,
    /// The last proposal of this node.
    recorded: Option<Recorded>,
    /// The latest reading of each peer. It stays valid while the peer is down.
    peers: BTreeMap<NodeId, i64>,
}

#[derive(Debug, Clone, Copy)]
struct Recorded {
    term: Term,
    reading: i64,
    offset_ms: i64,
    /// The tolerances are meant for wall clocks. A pause that the cluster time has skipped is known exactly, and
    /// would date all later revisions too early.
    skipped: Duration,
    is_confirmed: bool,
    is_disputed: bool,
}

impl WallClocks {
    /// Records a peer's wall clock from the reply to a probe.
    pub(in crate::consensus::driver) fn on_reply(
        &mut self,
        peer: NodeId,
        wall_ms: u64,
        sent_at: Instant,
        now: Instant,
    ) {
        let round_trip = now.since(sent_at);
        if wall_ms > 0 && round_trip <= Duration::from_millis(AGREEMENT_MS) {
            self.peers.insert(peer, reading(wall_ms, sent_at + round_trip / 2));
        }
    }

    /// Returns a reading on which a majority agrees, preferring this node's own.
    fn confirmed(&self, own: i64, voters: &[NodeId]) -> Option<i64> {
        let all = || std::iter::once(own).chain(self.peers.values().copied());
        let support = |one: &i64| all().filter(|other| other.abs_diff(*one) <= AGREEMENT_MS).count();
        all().find(|one| support(one) > (voters.len() / 2).max(1))
    }

    fn disagreement(&self, own: i64) -> u64 {
        self.peers.values().map(|other| other.abs_diff(own)).max().unwrap_or(0)
    }
}

impl<H: Host> Driver<H> {
    /// Proposes the offset if it has changed. Writes that arrive afterwards get the new offset.
    pub(in crate::consensus::driver) fn follow_wall_clock(&mut self, now: Instant) {
        if self.wall_clocks.checked_at.is_none_or(|at| now.since(at) >= CHECK_INTERVAL) {
            self.check_wall_clock(now);
        }
    }

    pub(in crate::consensus::driver) fn clock_lead_ms(&mut self, now: Instant) -> u64 {
        let own = reading(self.host.wall_clock_ms(), now);
        let confirmed = self.wall_clocks.confirmed(own, self.node.status().membership.voters());
        confirmed.filter(|confirmed| *confirmed < own).map_or(0, |confirmed| own.abs_diff(confirmed) + AGREEMENT_MS)
    }

    #[cold]
    pub(in crate::consensus::driver) fn check_wall_clock(&mut self, now: Instant) {
        self.wall_clocks.checked_at = Some(now);
        self.clock.advance(now);
        let Some(time_ms) = self.clock.time_ms() else {
            return;
        };
        let own = reading(self.host.wall_clock_ms(), now);
        let status = self.node.status();
        let (term, voters) = (status.term, status.membership.voters());
        self.wall_clocks.peers.retain(|peer, _| voters.contains(peer));
        let confirmed = self.wall_clocks.confirmed(own, voters);
        let chosen = confirmed.unwrap_or(own);
        let (offset_ms, is_confirmed) = (chosen.saturating_sub(reading(time_ms, now)), confirmed.is_some());
        let tolerance_ms = if chosen == own { OWN_TOLERANCE_MS } else { AGREEMENT_MS };
        let skipped = self.clock.skipped();
        let continued = self.wall_clocks.recorded.filter(|it| it.term == term && it.skipped == skipped);
        let unchanged = continued.filter(|it| it.offset_ms.abs_diff(offset_ms) <= tolerance_ms);
        if unchanged.is_some_and(|it| it.is_confirmed || !is_confirmed) {
            return self.dispute_clock(now, self.wall_clocks.disagreement(own));
        }
        // A confirmation must not move the times that a backup has already reported, not even by a rounding error.
        let offset_ms = unchanged.map_or(offset_ms, |it| it.offset_ms);
        // Readers notice a step backwards by themselves, but a step forwards would look like time without a leader.
        if let Some(before) =
            self.wall_clocks.recorded.filter(|it| it.term == term && !is_confirmed && chosen > it.reading)
        {
            self.dispute_clock(now, chosen.abs_diff(before.reading));
        }
        if self
            .propose_internal(now, &Command::History(HistoryCommand::SetClock { offset_ms, is_confirmed }), None)
            .is_some()
        {
            self.wall_clocks.recorded =
                Some(Recorded { term, reading: chosen, offset_ms, skipped, is_confirmed, is_disputed: false });
            self.dispute_clock(now, self.wall_clocks.disagreement(own));
            if chosen != own {
                let ahead_ms = own.saturating_sub(chosen);
                tracing::warn!(
                    ahead_ms,
                    "this node's clock differs from the clocks of a majority, which date the revisions instead"
                );
            }
        }
    }

    /// Without a majority, nobody can tell which of two clocks is wrong, and readers must know that.
    fn dispute_clock(&mut self, now: Instant, by_ms: u64) {
        let Some(recorded) = self.wall_clocks.recorded.filter(|it| !it.is_confirmed && !it.is_disputed) else { return };
        if by_ms > AGREEMENT_MS
            && self.propose_internal(now, &Command::History(HistoryCommand::DisputeClock { by_ms }), None).is_some()
        {
            self.wall_clocks.recorded = Some(Recorded { is_disputed: true, ..recorded });
            tracing::warn!(by_ms, "a clock has jumped or differs from another, so some revisions have uncertain times");
        }
    }
}

fn reading(clock_ms: u64, now: Instant) -> i64 {
    clock_ms.wrapping_sub(now.as_nanos() / 1_000_000).cast_signed()
}
