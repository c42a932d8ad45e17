//! Grades how well a member works (`docs/decisions/0040-fitness.md`).
//!
//! Every node grades itself, and the voters publish their grades in their probes. A grade has consequences
//! only in comparison with another grade, so nothing happens while all members are equally slow.

use super::probes::VALID_FOR;
use crate::consensus::driver::{Driver, Host, ReadRefusal};
use protocol::proto::replica::{Condition, Fitness};
use raft::{Instant, NodeId, Role};
use std::time::Duration;

/// Work that takes this long has stalled, unless the election timeout is even longer.
const STALL_TIME: Duration = Duration::from_secs(2);
/// A node is slow if a step of a flush, or a committed entry, has been waiting for this long.
const BACKLOG_TIME: Duration = Duration::from_secs(10);
/// A node is slow if every write to its disk, or every read, takes this share of the election timeout.
const ACCESSES_PER_TIMEOUT_MIN: u32 = 4;
/// A difference between two grades counts once it has lasted this long.
const CONFIRMATION: Duration = Duration::from_secs(3);

/// What a node has observed about its disk and its links.
#[derive(Debug, Clone, Default)]
pub struct Symptoms {
    /// How long each of the latest writes to the disk has taken at least.
    pub sync_time: Duration,
    /// How long each of the latest reads from the disk has taken at least.
    pub read_time: Duration,
    /// How long the oldest unfinished read or sync has taken so far.
    pub disk_wait: Duration,
    /// How long the current step of a flush has taken so far.
    pub flush_wait: Duration,
    /// Whether the disk has failed a read of the state.
    pub has_read_errors: bool,
    /// Whether a file of the state is damaged or missing.
    pub needs_repair: bool,
    /// The time since the start of the latest scrub that has found the whole state intact.
    pub since_verified: Option<Duration>,
    /// The peers whose links lose packets or are congested.
    pub poor_links: Vec<NodeId>,
}

/// Whether clients should use this node.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum Readiness {
    /// No voter would serve them better.
    #[default]
    Ready,
    /// The node serves its clients, but load balancers should prefer another node.
    Slow,
    /// The node sends its clients to other nodes.
    Unfit,
}

/// A member with a lower grade is a better leader.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Grade {
    pub(super) condition: Condition,
    pub(super) unreached: u32,
}

/// Measures how long something has been true at every check.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct Streak(Option<Instant>);

impl Streak {
    pub(super) fn observe(&mut self, now: Instant, is_true: bool) {
        self.0 = is_true.then(|| self.0.unwrap_or(now));
    }

    pub(super) fn has_lasted(self, now: Instant, time: Duration) -> bool {
        self.0.is_some_and(|since| now.since(since) >= time)
    }
}

/// The symptoms of this node, and how it compares with the voters.
#[derive(Debug, Default)]
pub(in crate::consensus::driver) struct OwnFitness {
    pub(super) symptoms: Symptoms,
    slow: Streak,
    unfit: Streak,
    /// How long the current stall has lasted on all voters.
    shared_stall: Duration,
}

impl<H: Host> Driver<H> {
    pub(in crate::consensus::driver) fn on_symptoms(&mut self, now: Instant, symptoms: Symptoms) {
        self.repair_turn.on_scrub(now, symptoms.since_verified);
        self.fitness.symptoms = symptoms;
    }

    /// Compares the condition of this node with that of the other voters.
    pub(in crate::consensus::driver) fn compare_fitness(&mut self, now: Instant) {
        let own = self.own_grade(now).condition;
        let status = self.node.status();
        let others = status.membership.voters().iter().filter(|voter| **voter != status.id);
        let best_other = others.filter_map(|voter| self.grade_of(now, *voter)).map(|it| it.condition).min();
        let best = best_other.map_or(own, |other| other.min(own));
        if own != Condition::Stalled {
            self.fitness.shared_stall = Duration::ZERO;
        } else if best_other == Some(Condition::Stalled) {
            self.fitness.shared_stall = self.backlogs.age(now);
        }
        self.fitness.slow.observe(now, best == Condition::Fit && own > best);
        self.fitness.unfit.observe(now, best < Condition::Damaged && own >= Condition::Damaged);
        self.node.set_reluctant(own > best);
        if self.readiness(now) == Readiness::Unfit {
            let leader = self.node.status().leader;
            self.reads.refuse_after(raft::LogIndex::ZERO, ReadRefusal::NotLeader { leader });
        }
    }

    /// A leader that cannot hand over keeps serving, because its clients have nowhere else to go.
    pub(in crate::consensus::driver) fn readiness(&self, now: Instant) -> Readiness {
        if self.fitness.unfit.has_lasted(now, self.confirmation()) && self.node.status().role != Role::Leader {
            Readiness::Unfit
        } else if self.fitness.slow.has_lasted(now, self.confirmation()) {
            Readiness::Slow
        } else {
            Readiness::Ready
        }
    }

    /// Returns how long a difference must last. Machines differ, so a command that has kept all voters busy may take
    /// twice as long here as on the fastest of them.
    pub(super) fn confirmation(&self) -> Duration {
        CONFIRMATION.max(self.fitness.shared_stall)
    }

    pub(super) fn stall_time(&self) -> Duration {
        STALL_TIME.max(self.config.election_timeout)
    }

    pub(super) fn own_grade(&self, now: Instant) -> Grade {
        let symptoms = &self.fitness.symptoms;
        let applying = self.backlogs.job_began().map_or(Duration::ZERO, |began| now.since(began));
        let condition = if applying.max(symptoms.disk_wait) >= self.stall_time() {
            Condition::Stalled
        } else if symptoms.has_read_errors || symptoms.needs_repair {
            Condition::Damaged
        } else if symptoms.sync_time.max(symptoms.read_time) * ACCESSES_PER_TIMEOUT_MIN >= self.config.election_timeout
            || symptoms.flush_wait.max(self.backlogs.age(now)) >= BACKLOG_TIME
            || self.depends_on_poor_link(now)
        {
            Condition::Slow
        } else {
            Condition::Fit
        };
        // A congested link delays the probes of whichever voter leads, so another leader would not help.
        let members = self.node.status().membership.members();
        let unreached = members.filter(|id| !self.reaches(now, *id) && !self.is_link_poor(now, *id)).count();
        Grade { condition, unreached: u32::try_from(unreached).unwrap_or(u32::MAX) }
    }

    /// Returns the grade of a voter, unless it is silent or does not acknowledge entries.
    pub(super) fn grade_of(&self, now: Instant, voter: NodeId) -> Option<Grade> {
        if voter == self.node.status().id {
            return Some(self.own_grade(now));
        }
        let fitness = self.fitness_of(now, voter).filter(|fitness| fitness.counts)?;
        Some(Grade { condition: fitness.condition(), unreached: fitness.unreached })
    }

    /// Returns what another voter has just said about itself.
    pub(super) fn fitness_of(&self, now: Instant, voter: NodeId) -> Option<Fitness> {
        self.probes.report(now, voter, self.stall_time())?.fitness
    }

    /// Returns what this node tells a peer about itself.
    pub(super) fn fitness_for(&self, peer: NodeId, grade: Grade) -> Fitness {
        Fitness {
            condition: grade.condition.into(),
            unreached: grade.unreached,
            is_link_poor: self.fitness.symptoms.poor_links.contains(&peer),
            counts: self.counts(),
            needs_repair: self.fitness.symptoms.needs_repair,
            is_verified: self.repair_turn.is_verified,
        }
    }

    /// Whether this node acknowledges entries. The others assume that a damaged node has stalled only in applying them.
    pub(super) fn counts(&self) -> bool {
        let status = self.node.status();
        let symptoms = &self.fitness.symptoms;
        status.repair.is_none()
            && status.membership.repair_of(status.id).is_none()
            && !status.installing_snapshot
            && !self.is_draining
            && !(symptoms.needs_repair && symptoms.disk_wait >= self.stall_time())
    }

    fn depends_on_poor_link(&self, now: Instant) -> bool {
        let voters = self.node.status().membership.voters();
        let good = voters.iter().filter(|id| self.reaches(now, **id) && !self.is_link_poor(now, **id)).count();
        good <= voters.len() / 2 && voters.iter().any(|id| self.is_link_poor(now, *id))
    }

    fn reaches(&self, now: Instant, member: NodeId) -> bool {
        let status = self.node.status();
        // A learner sends no probes, so it goes by those that it receives.
        member == status.id
            || if status.membership.is_voter(status.id) {
                self.probes.has_replied_within(now, member, self.stall_time())
            } else {
                self.probes.report(now, member, VALID_FOR).is_some()
            }
    }

    /// Only the sender of a packet notices its loss, so both ends of a link have a say.
    fn is_link_poor(&self, now: Instant, peer: NodeId) -> bool {
        self.fitness.symptoms.poor_links.contains(&peer)
            || self
                .probes
                .report(now, peer, VALID_FOR)
                .and_then(|report| report.fitness)
                .is_some_and(|it| it.is_link_poor)
    }
}
