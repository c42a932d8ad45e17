//! Chooses the voter to which the leader transfers leadership.
//!
//! Any voter leads if nobody else can. Afterwards, the leader moves leadership to a voter with a better
//! grade (`fitness.rs`). Among equal grades, it prefers a voter with a higher priority once that voter has been
//! *fit* for a while: it has kept up with the log, reaches a majority, and can lead (`probes.rs`).
//!
//! The load of leading can itself cause a bad grade, for example if all links are narrow. A former leader
//! therefore keeps its bad grade until a successor has shown that it does better. If the successor reaches fewer
//! members than the former leader does now, the clients of those members are stranded, so the former leader gets another
//! chance. The first chance comes at once, and each *relapse* at least doubles the wait for the next one.
//!
//! A voter that keeps losing leadership, or fails to take over, would make leadership flap. Every
//! node counts these *setbacks*, and from the second setback on, each one doubles the time for which
//! the voter must be fit.
//!
//! No write is accepted during a transfer, and the core waits a whole election timeout for its target.
//! If the driver has chosen the target, it gives up sooner, and tries another voter if it must hand over.

use super::fitness::{Grade, Streak};
use super::probes::VALID_FOR;
use super::{Choice, PendingTransfer, TransferRefusal};
use crate::consensus::driver::{Driver, Host};
use protocol::proto::replica::Condition;
use raft::{Instant, LogIndex, NodeId, PeerProgress, Replication, Role};
use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::time::Duration;

/// How long a voter without setbacks must be fit.
const FIT_TIME_MIN: Duration = Duration::from_secs(5);
/// The time for which a voter must be fit doubles at most this often.
const DOUBLINGS_MAX: u32 = 6;
/// A voter's setbacks are forgotten when it has had none for this long.
const SETBACKS_KEPT_FOR: Duration = Duration::from_secs(900);
/// How long a successor must do better before the grade of a former leader is forgotten.
const PROBATION: Duration = Duration::from_secs(20);
/// Voters are equally close if their commit times differ by less than this, or than a quarter.
const COMMIT_TIME_NOISE: Duration = Duration::from_millis(2);
/// A voter that has been silent for longer than this, and than two heartbeats, may be hanging.
const SILENCE_MAX: Duration = Duration::from_millis(500);
/// How long a chosen voter may take to take over, in addition to [`COMMITS_PER_TRANSFER`] of its commits.
/// A transfer that is abandoned too early causes an election, because the target still starts one.
const PATIENCE: Duration = Duration::from_secs(1);
const COMMITS_PER_TRANSFER: u32 = 4;

/// What a node remembers about the voters as leaders.
#[derive(Debug, Default)]
pub(in crate::consensus::driver) struct Placement {
    /// The last leader that this node has known.
    leader: Option<NodeId>,
    /// The number of setbacks of each voter, and the time of the last setback.
    setbacks: BTreeMap<NodeId, (u32, Instant)>,
    /// On a leader: since when each voter has been fit without interruption.
    fit_since: BTreeMap<NodeId, Instant>,
    /// The commit index at the last two checks, older first. A voter that keeps up has the older one.
    commits: [LogIndex; 2],
    /// On a leader: for how long another voter has had a better grade.
    outclassed: Streak,
    /// The transfers that this leader has attempted because of that. Each of them doubles the next wait.
    attempts: u32,
    /// The grade of the leader at the latest check, if another voter had a better grade.
    bad_grade: Option<Grade>,
    former_leaders: BTreeMap<NodeId, FormerLeader>,
}

/// A voter that has lost leadership with a bad grade.
#[derive(Debug)]
struct FormerLeader {
    grade: Grade,
    since: Instant,
    surpassed: Streak,
    /// How often another chance has ended with a bad grade before the first grade was forgotten.
    relapses: u32,
}

impl FormerLeader {
    fn is_due_another_chance(&self, now: Instant) -> bool {
        now.since(self.since) >= PROBATION * ((1 << self.relapses) - 1)
    }
}

impl Placement {
    /// Called when the role, the term or the leader has changed.
    pub(in crate::consensus::driver) fn on_leader(&mut self, now: Instant, leader: Option<NodeId>) {
        self.fit_since.clear();
        self.outclassed = Streak::default();
        self.attempts = 0;
        if let Some(new) = leader
            && let Some(old) = self.leader.replace(new).filter(|old| *old != new)
        {
            self.add_setback(now, old);
            self.former_leaders.entry(new).and_modify(|former| former.surpassed = Streak::default());
            // Leading causes no damage, and a stalled leader must always find a successor.
            if let Some(grade) = self.bad_grade.take().filter(|grade| grade.condition <= Condition::Slow) {
                // An operator or a priority may have put the voter back before its next chance was due.
                let count = |former: &FormerLeader| former.relapses + u32::from(former.is_due_another_chance(now));
                let relapses = self.former_leaders.get(&old).map_or(0, count).min(DOUBLINGS_MAX);
                self.former_leaders
                    .insert(old, FormerLeader { grade, since: now, surpassed: Streak::default(), relapses });
            }
        }
    }

    /// Called when an operator has changed priorities, and expects that to take effect soon.
    pub(in crate::consensus::driver) fn forget_setbacks(&mut self) {
        self.setbacks.clear();
    }

    pub(super) fn add_setback(&mut self, now: Instant, voter: NodeId) {
        self.setbacks.retain(|_, (_, at)| now.since(*at) < SETBACKS_KEPT_FOR);
        let (count, at) = self.setbacks.entry(voter).or_insert((0, now));
        *count = count.saturating_add(1);
        *at = now;
        self.fit_since.remove(&voter);
    }

    fn has_been_fit_long_enough(&self, now: Instant, voter: NodeId) -> bool {
        let setbacks = self.setbacks.get(&voter).filter(|(_, at)| now.since(*at) < SETBACKS_KEPT_FOR);
        let doublings = setbacks.map_or(0, |(count, _)| count - 1).min(DOUBLINGS_MAX);
        self.fit_since.get(&voter).is_some_and(|since| now.since(*since) >= FIT_TIME_MIN * (1 << doublings))
    }
}

impl<H: Host> Driver<H> {
    /// Transfers leadership if another voter has been the better choice for long enough.
    pub(in crate::consensus::driver) fn place_leader(&mut self, now: Instant) {
        self.give_up_on_slow_target(now);
        let status = self.node.status();
        self.placement.commits = [self.placement.commits[1], status.commit];
        let is_quiet = status.role == Role::Leader && self.membership_changes.transfers.is_empty();
        let is_settled = status.membership == status.membership_committed && !status.membership.is_joint();
        self.remember_grade_of_leader(now);
        let own = self.own_grade(now);
        let fitter = self.fitter_voter(now, own).map(|target| (target, Choice::ByFitness));
        let preferred =
            self.preferred_voter(now, own).filter(|_| is_settled).map(|target| (target, Choice::ByPriority));
        let Some((target, choice)) = fitter.or(preferred).filter(|_| is_quiet) else { return };
        if choice == Choice::ByFitness {
            let Grade { condition, unreached } = own;
            tracing::warn!(%target, ?condition, unreached, "transferring leadership to a member that works better than this node");
        } else {
            tracing::info!(%target, "transferring leadership to a member with a higher priority");
        }
        let waiter = Box::new(move |result: Result<NodeId, TransferRefusal>| {
            if let Err(refusal) = result {
                tracing::warn!(%target, ?refusal, "the member has not taken over");
            }
        });
        // No write is accepted during a transfer, so a failed attempt is not repeated at once.
        self.placement.outclassed = Streak::default();
        self.placement.attempts += u32::from(choice == Choice::ByFitness);
        self.start_transfer(now, Some(target), choice, waiter);
    }

    fn remember_grade_of_leader(&mut self, now: Instant) {
        let status = self.node.status();
        let Some(grade) = status.leader.and_then(|leader| self.grade_of(now, leader)) else { return };
        let mut grades = status.membership.voters().iter().filter_map(|voter| self.grade_of(now, *voter));
        self.placement.bad_grade = grades.any(|other| other < grade).then_some(grade);
        let reaches_more = |voter: &NodeId| self.grade_of(now, *voter).is_some_and(|it| it.unreached < grade.unreached);
        let reaching_more: Vec<NodeId> = self.placement.former_leaders.keys().copied().filter(reaches_more).collect();
        self.placement.former_leaders.retain(|voter, former| {
            former.surpassed.observe(now, grade < former.grade && !reaching_more.contains(voter));
            !former.surpassed.has_lasted(now, PROBATION) && now.since(former.since) < SETBACKS_KEPT_FOR
        });
    }

    /// Returns the grade that a voter can be expected to have as the leader.
    fn expected_grade(&self, now: Instant, voter: NodeId) -> Option<Grade> {
        let grade = self.grade_of(now, voter)?;
        let is_remembered = |former: &&FormerLeader| {
            !former.is_due_another_chance(now) || self.own_grade(now).unreached <= grade.unreached
        };
        Some(
            self.placement
                .former_leaders
                .get(&voter)
                .filter(is_remembered)
                .map_or(grade, |former| grade.max(former.grade)),
        )
    }

    fn fitter_voter(&mut self, now: Instant, own: Grade) -> Option<NodeId> {
        let is_fitter = |voter: NodeId| self.expected_grade(now, voter).is_some_and(|grade| grade < own);
        let mut fitter: Vec<PeerProgress> = self.voters_that_keep_up().filter(|peer| is_fitter(peer.id)).collect();
        let best = fitter.iter().filter_map(|peer| self.expected_grade(now, peer.id)).min();
        fitter.retain(|peer| self.expected_grade(now, peer.id) == best);
        // The followers of a leader with poor links keep up only now and then.
        let is_outclassed = self.node.status().membership.voters().iter().any(|voter| is_fitter(*voter));
        self.placement.outclassed.observe(now, is_outclassed);
        if !is_outclassed {
            self.placement.attempts = 0;
        }
        let wait = self.confirmation() * (1 << self.placement.attempts.min(DOUBLINGS_MAX));
        self.best_of(now, &fitter).filter(|_| self.placement.outclassed.has_lasted(now, wait))
    }

    fn preferred_voter(&mut self, now: Instant, own: Grade) -> Option<NodeId> {
        let is_fit = |peer: &PeerProgress| {
            self.probes
                .report(now, peer.id, VALID_FOR)
                .is_some_and(|report| report.can_lead && report.commit_time.is_some())
                && self.expected_grade(now, peer.id).is_some_and(|grade| grade <= own)
        };
        let fit: Vec<PeerProgress> = self.voters_that_keep_up().filter(is_fit).collect();
        let since = |peer: &PeerProgress| (peer.id, self.placement.fit_since.get(&peer.id).copied().unwrap_or(now));
        self.placement.fit_since = fit.iter().map(since).collect();
        // The leader waits for the best voter, instead of passing leadership on in several steps.
        let target = self.best_of(now, &fit)?;
        let is_preferred = self.settings.priority(target) > self.settings.priority(self.node.status().id);
        let is_awake = fit.iter().any(|peer| peer.id == target && self.has_just_responded(peer));
        (is_preferred && is_awake && self.placement.has_been_fit_long_enough(now, target)).then_some(target)
    }

    /// Ends a transfer whose chosen target is overdue, or redirects it to another voter.
    fn give_up_on_slow_target(&mut self, now: Instant) {
        let ([transfer], Role::Leader) = (&self.membership_changes.transfers[..], self.node.status().role) else {
            return;
        };
        let target = transfer.target;
        // Over a poor link, the rest of the log may take longer than the core waits. A target without those entries
        // does not get this node's vote.
        if transfer.choice == Choice::ByFitness && self.has_majority_without_this_node(now) {
            return self.node.force_transfer();
        }
        let commit_time = self.commit_time_of(now, target).unwrap_or_default();
        if now.since(transfer.requested_at) < PATIENCE.saturating_add(commit_time.saturating_mul(COMMITS_PER_TRANSFER))
        {
            return;
        }
        let next = match &transfer.choice {
            Choice::Named | Choice::ByFitness => return,
            Choice::ByPriority => None,
            Choice::AnyExcept(failed) => {
                let failed = [&failed[..], &[target]].concat();
                let Some(next) = self.successor(now, &failed) else { return };
                Some((next, Choice::AnyExcept(failed)))
            }
        };
        let PendingTransfer { waiter, .. } = self.membership_changes.transfers.remove(0);
        self.node.abandon_transfer();
        self.placement.add_setback(now, target);
        match next {
            Some((next, choice)) => self.start_transfer(now, Some(next), choice, waiter),
            None => waiter(Err(TransferRefusal::TimedOut { target })),
        }
    }

    /// Whether this node would wait longer than usual before it transfers leadership to a voter.
    #[must_use]
    pub fn has_had_setbacks(&self, voter: NodeId) -> bool {
        self.placement.setbacks.get(&voter).is_some_and(|(count, _)| *count > 1)
    }

    /// Chooses the next leader for a transfer that names none.
    pub(super) fn successor(&self, now: Instant, excluded: &[NodeId]) -> Option<NodeId> {
        // A voter that has just restarted has not reported yet, and is often the best choice.
        let may_lead = |peer: &PeerProgress| {
            let has_objected = self.probes.report(now, peer.id, VALID_FOR).is_some_and(|report| !report.can_lead);
            self.has_just_responded(peer) && !has_objected && !excluded.contains(&peer.id)
        };
        self.best_of(now, &self.voters_that_keep_up().filter(may_lead).collect::<Vec<_>>())
    }

    fn has_just_responded(&self, peer: &PeerProgress) -> bool {
        peer.silent_for <= SILENCE_MAX.max(2 * self.node.timing().heartbeat_interval)
    }

    /// Prefers the highest priority, then the fastest commits, and then the most complete log.
    fn best_of(&self, now: Instant, voters: &[PeerProgress]) -> Option<NodeId> {
        let highest = voters.iter().map(|peer| self.settings.priority(peer.id)).max()?;
        let preferred = || voters.iter().filter(|peer| self.settings.priority(peer.id) == highest);
        let commit_time = |peer: &PeerProgress| self.commit_time_of(now, peer.id).unwrap_or(Duration::MAX);
        let fastest = preferred().map(commit_time).min()?;
        let close = preferred().filter(|peer| commit_time(peer) - fastest <= COMMIT_TIME_NOISE.max(fastest / 4));
        close.max_by_key(|peer| (peer.matched, Reverse(peer.silent_for))).map(|peer| peer.id)
    }

    /// Returns the other voters that respond and have all entries that were committed a moment ago.
    fn voters_that_keep_up(&self) -> impl Iterator<Item = PeerProgress> {
        let voters = self.node.status().membership.voters();
        self.node.peer_progress().filter(move |peer| {
            voters.contains(&peer.id)
                && self.is_responsive(peer)
                && peer.replication == Replication::Replicate
                && peer.repair.is_none()
                && !peer.lost
                && peer.matched >= self.placement.commits[0]
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const VOTER: NodeId = NodeId(2);

    fn at(seconds: u64) -> Instant {
        Instant::ORIGIN + Duration::from_secs(seconds)
    }

    /// Returns how many seconds the voter must be fit from `start` on.
    fn wait_from(placement: &mut Placement, start: u64) -> u64 {
        placement.fit_since.insert(VOTER, at(start));
        (0..).find(|seconds| placement.has_been_fit_long_enough(at(start + seconds), VOTER)).unwrap()
    }

    #[test]
    fn a_voter_that_keeps_losing_leadership_waits_longer_each_time() {
        let mut placement = Placement::default();
        let lose = |_| {
            [Some(VOTER), None, Some(NodeId(1))].into_iter().for_each(|leader| placement.on_leader(at(0), leader));
            wait_from(&mut placement, 0)
        };
        assert_eq!((0..8).map(lose).collect::<Vec<_>>(), [5, 10, 20, 40, 80, 160, 320, 320]);
        assert_eq!(wait_from(&mut placement, SETBACKS_KEPT_FOR.as_secs()), 5);
    }
}
