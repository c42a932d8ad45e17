//! Disks and links that half work, in an otherwise healthy cluster.
//!
//! The other faults of a run overlap, so they allow no tight limit on the time to recover. Some runs therefore
//! end with one *episode* of sickness. Writes must resume in time, and leadership must then stay in place.

use crate::environment::schedule::Time;
use crate::world::node::{Outbox, index_of};
use crate::world::{InProcess, World};
use protocol::settings::Setting;
use raft::Term;
use replica::consensus::driver::{Input, Measurements, Readiness, SettingsEdit, Symptoms};
use replica::serving::service::ServiceHost;
use std::sync::atomic::Ordering;
use std::time::Duration;

/// The nodes forget the grades of former leaders in this time.
const CALM: Duration = Duration::from_secs(25);
const RECOVERY_MAX: Duration = Duration::from_secs(10);
const DURATION: Duration = Duration::from_secs(40);
const WRITE_INTERVAL: Duration = Duration::from_millis(500);
const SCRUB_TIME: Duration = Duration::from_secs(2);

/// What goes wrong. The victim is the leader, and the partner is another voter.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Kind {
    StalledApply,
    SlowFlush,
    SlowReads,
    ReadErrors,
    /// Only the victim's peers notice that their packets are lost.
    LossyLinks,
    BrokenLink,
    /// The victim has a slow flush until it has a successor. Then a link of the successor breaks.
    SlowThenBroken,
    /// The broken link is always the one between the partner and the current leader.
    BreakFollowsLeader,
    /// The victim and the partner have damaged states.
    Rot,
    /// Their damage also keeps both from applying entries.
    RotInApply,
    /// A large delete keeps all nodes busy.
    AllStalled,
    /// The links of whichever node leads are congested.
    AllLinksNarrow,
}

const KINDS: [(Kind, &str); 12] = [
    (Kind::StalledApply, "sickness: a leader stopped applying"),
    (Kind::SlowFlush, "sickness: a slow flush"),
    (Kind::SlowReads, "sickness: slow reads"),
    (Kind::ReadErrors, "sickness: reads failed"),
    (Kind::LossyLinks, "sickness: lossy links"),
    (Kind::BrokenLink, "sickness: one broken link"),
    (Kind::SlowThenBroken, "sickness: a broken link after a slow leader"),
    (Kind::BreakFollowsLeader, "sickness: a link of each leader broke"),
    (Kind::Rot, "sickness: two damaged states"),
    (Kind::RotInApply, "sickness: two damaged states stopped applying"),
    (Kind::AllStalled, "sickness: all nodes stopped applying"),
    (Kind::AllLinksNarrow, "sickness: all links were narrow"),
];

/// An episode in progress.
pub(crate) struct Episode {
    kind: Kind,
    began: Time,
    term: Term,
    victim: usize,
    victim_since: Time,
    partner: usize,
    rotten: Vec<usize>,
    /// The node whose scrub a repair waits for, and when that scrub began.
    scrub: Option<(usize, Time)>,
    sent_at: Time,
    written_at: Time,
    results: Outbox<bool>,
}

impl World {
    /// The limits hold for usual timeouts, and for a cluster that has no other problem.
    pub(crate) fn may_fall_sick(&self) -> bool {
        let Some(leader) = self.leader().and_then(|leader| self.nodes[leader].process.as_ref()) else { return false };
        let membership = self.checks.membership();
        let timeout = leader.driver.core().timing().election_timeout;
        membership.voters().len() >= 3
            && (6 * self.settings.network.delay.1..=Duration::from_secs(1)).contains(&timeout)
            && membership.members().all(|id| !self.nodes[index_of(id)].damage.lost)
    }

    /// Runs the episode that follows the agreement at `agreed`. Returns whether it is over.
    pub(crate) fn advance_episode(&mut self, agreed: Time) -> bool {
        let now = self.schedule.now();
        let Some(mut episode) = self.episode.take() else {
            if now < agreed + CALM {
                return false;
            }
            self.episode = self.may_fall_sick().then(|| self.begin_episode());
            return self.episode.is_none();
        };
        self.break_link_of_successor(&mut episode);
        self.move_break_to_leader(&mut episode);
        self.keep_writing(&mut episode);
        self.check_episode(&episode);
        let duration = if episode.kind == Kind::BreakFollowsLeader { 2 * DURATION } else { DURATION };
        let is_over = now >= episode.began + duration && episode.rotten.is_empty();
        self.episode = Some(episode);
        is_over
    }

    fn begin_episode(&mut self) -> Episode {
        let now = self.schedule.now();
        let (kind, name) = *self.random.pick(&KINDS);
        let victim = self.leader().expect("only a cluster with a leader falls sick");
        let others: Vec<usize> =
            self.checks.membership().voters().iter().map(|id| index_of(*id)).filter(|it| *it != victim).collect();
        let partner = *self.random.pick(&others);
        self.counters.count(name);
        self.trace_line(format_args!("{name}: nodes {} and {}", victim + 1, partner + 1));
        match kind {
            Kind::StalledApply => self.nodes[victim].state_stalled_until = now + 2 * DURATION,
            Kind::RotInApply => {
                [victim, partner].into_iter().for_each(|node| self.nodes[node].state_stalled_until = now + 6 * DURATION)
            }
            Kind::AllStalled => {
                self.nodes.iter_mut().for_each(|node| node.state_stalled_until = now + RECOVERY_MAX * 4 / 5)
            }
            Kind::BrokenLink | Kind::BreakFollowsLeader => self.network.cut(&both_ways(victim, partner)),
            Kind::SlowThenBroken
            | Kind::SlowFlush
            | Kind::SlowReads
            | Kind::ReadErrors
            | Kind::LossyLinks
            | Kind::Rot
            | Kind::AllLinksNarrow => {}
        }
        let rotten = if matches!(kind, Kind::Rot | Kind::RotInApply) { vec![victim, partner] } else { Vec::new() };
        Episode {
            kind,
            began: now,
            term: self.term_of_leader().expect("there is a leader"),
            victim,
            victim_since: now,
            partner,
            rotten,
            scrub: None,
            sent_at: now,
            written_at: now,
            results: Outbox::default(),
        }
    }

    fn break_link_of_successor(&mut self, episode: &mut Episode) {
        let now = self.schedule.now();
        let is_due = episode.kind == Kind::SlowThenBroken && now > episode.began + RECOVERY_MAX;
        let Some(successor) = self.leader().filter(|leader| is_due && *leader != episode.victim) else { return };
        let mut voters = self.checks.membership().voters().iter().map(|id| index_of(*id));
        episode.partner = voters.find(|it| ![successor, episode.victim].contains(it)).expect("there are three voters");
        episode.victim = successor;
        episode.kind = Kind::BrokenLink;
        episode.began = now;
        episode.term = self.term_of_leader().expect("there is a leader");
        self.network.cut(&both_ways(successor, episode.partner));
    }

    fn move_break_to_leader(&mut self, episode: &mut Episode) {
        let is_new = |leader: &usize| episode.kind == Kind::BreakFollowsLeader && *leader != episode.victim;
        let Some(leader) = self.leader().filter(is_new) else { return };
        self.network.restore(&both_ways(episode.victim, episode.partner));
        if leader == episode.partner {
            episode.partner = episode.victim;
        }
        episode.victim = leader;
        episode.victim_since = self.schedule.now();
        self.network.cut(&both_ways(leader, episode.partner));
    }

    /// The clients have finished, so the operator writes. A change of a setting is acknowledged once it is applied.
    fn keep_writing(&mut self, episode: &mut Episode) {
        let now = self.schedule.now();
        if episode.results.take().contains(&true) {
            episode.written_at = now;
        }
        if now >= episode.sent_at + WRITE_INTERVAL
            && let Some(leader) = self.leader()
        {
            episode.sent_at = now;
            let results = episode.results.clone();
            let edit = SettingsEdit::Set(Setting::LeasesMax, self.random.between(1000, 100_000));
            self.push(
                leader,
                Input::ChangeSettings { edit, waiter: Box::new(move |result| results.put(result.is_ok())) },
            );
        }
    }

    fn check_episode(&self, episode: &Episode) {
        let Episode { kind, began, victim, partner, .. } = *episode;
        let now = self.schedule.now();
        assert!(now.since(episode.written_at) <= RECOVERY_MAX, "{kind:?}: no write since {}", episode.written_at);
        assert!(now.since(began) <= 5 * DURATION, "{kind:?}: {:?} are still not repaired", episode.rotten);

        let voters = self.checks.membership().voters().len() as u64;
        let elections_max = match kind {
            Kind::AllStalled => 0,
            Kind::AllLinksNarrow => voters,
            Kind::BreakFollowsLeader => 3 * voters,
            Kind::StalledApply
            | Kind::SlowFlush
            | Kind::ReadErrors
            | Kind::LossyLinks
            | Kind::SlowThenBroken
            | Kind::BrokenLink
            | Kind::SlowReads
            | Kind::RotInApply
            | Kind::Rot => 1,
        };
        let by_priority = if self.checks.model().settings.priorities.is_empty() { 0 } else { 2 };
        let elections = self.term_of_leader().map_or(0, |term| term.0 - episode.term.0);
        assert!(elections <= elections_max + by_priority, "{kind:?}: leadership flaps: {elections} elections by {now}");
        if kind == Kind::BreakFollowsLeader && self.nodes[victim].leads() {
            // Until the third leader has handed over, some voter has not used its second chance. Later waits
            // grow with the time for which leadership has kept moving.
            let since = episode.victim_since;
            let stranded_max = if elections <= 2 { RECOVERY_MAX } else { RECOVERY_MAX + 2 * since.since(began) };
            assert!(now.since(since) <= stranded_max, "{kind:?}: node {} is stranded since {since}", partner + 1);
        }

        let is_due = now.since(began) > RECOVERY_MAX;
        for (index, node) in self.nodes.iter().enumerate() {
            let Some(process) = &node.process else { continue };
            let is_unfit = episode.rotten.contains(&index)
                || (index == victim && matches!(kind, Kind::StalledApply | Kind::ReadErrors));
            let is_slow = (index == victim && matches!(kind, Kind::SlowFlush | Kind::SlowReads | Kind::LossyLinks))
                || (kind == Kind::BrokenLink && [victim, partner].contains(&index));
            assert!(!(is_due && (is_unfit || is_slow) && node.leads()), "{kind:?}: node {} leads at {now}", node.id);
            let refuses = process.service.host().is_unfit();
            assert!(
                refuses == is_unfit || (is_unfit && !is_due),
                "{kind:?}: node {} refuses clients: {refuses}",
                node.id
            );
        }
    }

    fn term_of_leader(&self) -> Option<Term> {
        Some(self.nodes[self.leader()?].process.as_ref()?.driver.core().status().term)
    }

    /// Acts on the decisions of a driver, and gives it the symptoms for its next decisions.
    pub(crate) fn measured(&mut self, node: usize, measured: Measurements) {
        let now = self.schedule.now();
        let Some(process) = &mut self.nodes[node].process else { return };
        process.is_short_of_space = measured.is_short_of_space;
        let is_unfit = measured.readiness == Readiness::Unfit;
        if process.service.host().is_unfit.swap(is_unfit, Ordering::Relaxed) != is_unfit {
            process.service.host().watches.wake_all();
        }
        let Some(episode) = &mut self.episode else { return };
        if measured.needs_scrub
            && episode.scrub.is_none_or(|(other, began)| other != node || now > began + 2 * SCRUB_TIME)
        {
            episode.scrub = Some((node, now));
        }
        if measured.may_begin_repair {
            return self.later(node, Duration::ZERO, InProcess::Run(Box::new(World::set_state_aside)));
        }
        let symptoms = Box::new(self.symptoms(node));
        self.later(node, Duration::ZERO, InProcess::Input(Input::Symptoms(symptoms)));
    }

    fn symptoms(&self, node: usize) -> Symptoms {
        let episode = self.episode.as_ref().expect("only an episode has symptoms");
        let suffers = |kind, node| episode.kind == kind && episode.victim == node;
        let is_poor = |peer: &usize| {
            *peer != node
                && (suffers(Kind::LossyLinks, *peer)
                    || (episode.kind == Kind::AllLinksNarrow && self.nodes[node].leads()))
        };
        let needs_repair = episode.rotten.contains(&node);
        let scrub = episode.scrub.filter(|(scrubbed, _)| *scrubbed == node && !needs_repair);
        Symptoms {
            flush_wait: if suffers(Kind::SlowFlush, node) || suffers(Kind::SlowThenBroken, node) {
                DURATION
            } else {
                Duration::ZERO
            },
            read_time: Duration::from_millis(if suffers(Kind::SlowReads, node) { 400 } else { 1 }),
            has_read_errors: suffers(Kind::ReadErrors, node),
            needs_repair,
            // The factor allows for the drift of the node's clock.
            since_verified: scrub
                .map(|(_, began)| self.schedule.now().since(began) * 9 / 10)
                .filter(|time| *time >= SCRUB_TIME),
            poor_links: (0..self.nodes.len()).filter(is_poor).map(|peer| self.nodes[peer].id).collect(),
            ..Symptoms::default()
        }
    }

    fn set_state_aside(&mut self, node: usize) {
        let id = self.nodes[node].id;
        // A member that was demoted for its own repair votes again only when it is intact.
        let has_quorum = |membership: &_| self.is_intact_quorum(membership, |other| other != id);
        assert!(self.memberships_in_logs().iter().all(has_quorum), "node {id}: its repair gives up the majority");
        let episode = self.episode.as_mut().expect("only an episode damages a state");
        assert!(
            episode.scrub.is_some_and(|(source, _)| !episode.rotten.contains(&source)),
            "node {id}: gives up its state, but no other copy was verified"
        );
        episode.rotten.retain(|rotten| *rotten != node);
        self.kill(node);
        self.nodes[node].state_stalled_until = self.schedule.now();
        self.nodes[node].disks.wipe();
        self.nodes[node].damage.lost = true;
    }
}

fn both_ways(one: usize, other: usize) -> [(usize, usize); 2] {
    [(one, other), (other, one)]
}
