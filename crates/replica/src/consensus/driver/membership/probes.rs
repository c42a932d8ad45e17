//! Measures how fast each voter would commit if it were the leader.
//!
//! Followers exchange no Raft messages, so every voter sends a *probe* to every other member twice a
//! second. The reply gives the round-trip time. Only the shortest of the recent round trips counts,
//! because the others include the waits of a busy machine. A probe also carries the sender's own
//! result, and its fitness (`fitness.rs`). `placement.rs` chooses leaders from these reports.

use crate::consensus::driver::{Driver, HOUSEKEEPING_INTERVAL, Host};
use protocol::proto::replica::replica_message::Body;
use protocol::proto::replica::{Condition, Fitness, Probe, ProbeReply, ReplicaMessage};
use raft::{Instant, NodeId, Role};
use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

pub(super) const PROBE_INTERVAL: Duration = HOUSEKEEPING_INTERVAL;
/// A report or a reply counts for this long, so that a single lost probe changes nothing.
pub(super) const VALID_FOR: Duration = Duration::from_millis(3500);
/// The number of round trips that are kept for each peer.
const ROUND_TRIPS_MAX: usize = 10;
/// A probe reports a result only after this many round trips, because the first ones of a node are slow.
const ROUND_TRIPS_MIN: usize = 5;

/// The results of the probes.
#[derive(Debug, Default)]
pub(in crate::consensus::driver) struct Probes {
    peers: BTreeMap<NodeId, Peer>,
}

#[derive(Debug, Default)]
struct Peer {
    round_trips: VecDeque<Duration>,
    replied_at: Option<Instant>,
    needs_repair: bool,
    report: Option<(Instant, Report)>,
}

/// What a voter has said about itself.
#[derive(Debug, Clone, Copy)]
pub(super) struct Report {
    pub(super) commit_time: Option<Duration>,
    pub(super) can_lead: bool,
    pub(super) fitness: Option<Fitness>,
}

impl Probes {
    /// Forgets what a peer has reported, because it has connected again and may have restarted.
    pub(in crate::consensus::driver) fn forget_report(&mut self, peer: NodeId) {
        self.peers.entry(peer).or_default().report = None;
    }

    /// Returns a peer's latest report, unless it is older than `age_max`.
    pub(super) fn report(&self, now: Instant, peer: NodeId, age_max: Duration) -> Option<Report> {
        let (at, report) = self.peers.get(&peer)?.report?;
        (now.since(at) <= age_max).then_some(report)
    }

    pub(super) fn has_replied_within(&self, now: Instant, peer: NodeId, time: Duration) -> bool {
        self.peers.get(&peer).and_then(|peer| peer.replied_at).is_some_and(|at| now.since(at) <= time)
    }

    pub(super) fn has_damaged_peer(&self, now: Instant) -> bool {
        self.peers.iter().any(|(id, peer)| peer.needs_repair && self.has_replied_within(now, *id, VALID_FOR))
    }

    /// Returns the round-trip time to a peer, however long ago it was measured.
    fn round_trip(&self, peer: NodeId) -> Option<Duration> {
        self.peers.get(&peer)?.round_trips.iter().copied().min()
    }

    /// Returns the round-trip time to a peer that still replies, and has replied often enough.
    fn current_round_trip(&self, now: Instant, id: NodeId, replies_min: usize) -> Option<Duration> {
        let peer = self.peers.get(&id)?;
        let is_current = now.since(peer.replied_at?) <= VALID_FOR && peer.round_trips.len() >= replies_min;
        self.round_trip(id).filter(|_| is_current)
    }
}

impl<H: Host> Driver<H> {
    /// Probes the other members, if this node is a voter.
    pub(in crate::consensus::driver) fn send_probes(&mut self, now: Instant) {
        let status = self.node.status();
        // A node that waits for its first snapshot knows no members yet.
        let is_recent = |peer: &Peer| peer.report.is_some_and(|(at, _)| now.since(at) <= VALID_FOR);
        self.probes.peers.retain(|id, peer| status.membership.contains(*id) || is_recent(peer));
        if !status.membership.is_voter(status.id) {
            return;
        }
        let sent = self.timestamp_echoes.timestamp(now);
        let commit_micros =
            self.commit_time(now, ROUND_TRIPS_MIN).map(|time| u64::try_from(time.as_micros()).unwrap_or(u64::MAX));
        let grade = self.own_grade(now);
        let is_ready = grade.condition == Condition::Fit && status.role != Role::Candidate && self.is_up_to_date(now);
        for peer in status.membership.members().filter(|member| *member != status.id) {
            let fitness = self.fitness_for(peer, grade);
            let probe = Probe { sent, commit_micros, can_lead: is_ready && fitness.counts, fitness: Some(fitness) };
            self.host.send_to_replica(peer, ReplicaMessage { term: status.term.0, body: Some(Body::Probe(probe)) });
        }
    }

    pub(in crate::consensus::driver) fn on_probe(&mut self, now: Instant, from: NodeId, probe: Probe) {
        let commit_time = probe.commit_micros.map(Duration::from_micros);
        self.probes.peers.entry(from).or_default().report =
            Some((now, Report { commit_time, can_lead: probe.can_lead, fitness: probe.fitness }));
        let body = Some(Body::ProbeReply(ProbeReply {
            sent: probe.sent,
            wall_clock_ms: self.host.wall_clock_ms(),
            needs_repair: self.fitness.symptoms.needs_repair,
        }));
        self.host.send_to_replica(from, ReplicaMessage { term: self.node.status().term.0, body });
    }

    pub(in crate::consensus::driver) fn on_probe_reply(&mut self, now: Instant, from: NodeId, reply: ProbeReply) {
        let Some(sent_at) = self.timestamp_echoes.instant_of(now, reply.sent) else { return };
        self.wall_clocks.on_reply(from, reply.wall_clock_ms, sent_at, now);
        let peer = self.probes.peers.entry(from).or_default();
        if peer.round_trips.len() == ROUND_TRIPS_MAX {
            peer.round_trips.pop_front();
        }
        peer.round_trips.push_back(now.since(sent_at));
        peer.replied_at = Some(now);
        peer.needs_repair = reply.needs_repair;
    }

    /// Returns how long a commit would take if this node were the leader. The result is based on all
    /// round trips that are kept, so it is reliable enough to show to an operator.
    pub(in crate::consensus::driver) fn reliable_commit_time(&self, now: Instant) -> Option<Duration> {
        self.commit_time(now, ROUND_TRIPS_MAX)
    }

    /// Returns the voter that would be the slowest leader, among the voters that were ever measured.
    pub(in crate::consensus::driver) fn slowest_commit(&self, now: Instant) -> Option<(NodeId, Duration)> {
        let status = self.node.status();
        let of_voter = |voter: &NodeId| {
            Some((
                *voter,
                if *voter == status.id { self.commit_time(now, 1) } else { self.commit_time_of(now, *voter) }?,
            ))
        };
        status.membership.voters().iter().filter_map(of_voter).max_by_key(|(_, time)| *time)
    }

    /// Returns the commit time that a peer has reported. If there is no current report, the way through
    /// this node serves as an estimate.
    pub(super) fn commit_time_of(&self, now: Instant, peer: NodeId) -> Option<Duration> {
        let through_this_node = || Some(self.probes.round_trip(peer)? + self.commit_time(now, 1)?);
        self.probes.report(now, peer, VALID_FOR).and_then(|report| report.commit_time).or_else(through_this_node)
    }

    /// Estimates a commit as one write to the disk, and one round trip to the closest majority.
    pub(in crate::consensus::driver) fn commit_time(&self, now: Instant, replies_min: usize) -> Option<Duration> {
        let status = self.node.status();
        let voters = status.membership.voters();
        let distance = |voter: &NodeId| {
            if *voter == status.id {
                Some(Duration::ZERO)
            } else {
                self.probes.current_round_trip(now, *voter, replies_min)
            }
        };
        let mut distances: Vec<Duration> = voters.iter().filter_map(distance).collect();
        distances.sort_unstable();
        Some(*distances.get(voters.len() / 2)? + self.fitness.symptoms.sync_time)
    }

    fn is_up_to_date(&self, now: Instant) -> bool {
        self.freshness
            .fresh_at()
            .is_some_and(|at| now.since(at) <= self.config.election_timeout.max(2 * PROBE_INTERVAL))
    }
}
