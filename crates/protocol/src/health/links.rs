//! The problems of the links between members.
//!
//! A link has two ends, and neither can tell which of them is at fault. The problem is attributed to the end
//! that has it with more members. Between equals it is attributed to the follower, because leadership moves
//! away from a member with poor links.

use super::{Kind, Level, Observation, Problem, leader};
use crate::proto::operations::LinkInUse;
use std::cmp::Reverse;
use std::collections::BTreeSet;

/// A link may be down, or on its fallback path, for this long after a node has started.
const SETTLING_MS: u64 = 5_000;

struct Faulty<'a> {
    from: &'a Observation,
    to: &'a Observation,
    link: &'a LinkInUse,
}

pub(super) fn problems(all: &[Observation]) -> Vec<Problem> {
    let leader = leader(all).and_then(|(leader, _)| leader.id());
    let mut problems = Vec::new();
    for kind in [Kind::LinkDown, Kind::LinkLossy, Kind::LinkCongested, Kind::LinkFallback] {
        let mut faulty = with_fault(all, kind);
        let blame = |one: &Observation, faulty: &[Faulty<'_>]| {
            (partners(one, faulty).len(), one.id() != leader, Reverse(one.id()))
        };
        while let Some(culprit) = faulty.iter().flat_map(|it| [it.from, it.to]).max_by_key(|one| blame(one, &faulty)) {
            let own: Vec<Faulty<'_>> = faulty.extract_if(.., |it| it.other_end(culprit).is_some()).collect();
            problems.push(describe(kind, culprit, &own));
        }
    }
    problems
}

fn with_fault(all: &[Observation], kind: Kind) -> Vec<Faulty<'_>> {
    let running = || {
        all.iter()
            .filter(|one| one.member.is_some() && one.status.as_ref().is_some_and(|it| it.uptime_ms > SETTLING_MS))
    };
    let links = running().flat_map(|from| from.report.iter().flat_map(|it| &it.links).map(move |link| (from, link)));
    links
        .filter(|(_, link)| fault_of(link) == Some(kind))
        .filter_map(|(from, link)| Some(Faulty { from, to: running().find(|to| to.id() == Some(link.to))?, link }))
        .collect()
}

fn fault_of(link: &LinkInUse) -> Option<Kind> {
    let is_settled = link.unchanged_ms > SETTLING_MS;
    if link.round_trip_us.is_none() {
        is_settled.then_some(Kind::LinkDown)
    } else if link.is_lossy {
        Some(Kind::LinkLossy)
    } else if link.is_congested {
        Some(Kind::LinkCongested)
    } else {
        (is_settled && link.is_tcp != link.prefers_tcp).then_some(Kind::LinkFallback)
    }
}

impl Faulty<'_> {
    fn other_end(&self, end: &Observation) -> Option<&Observation> {
        if self.from.id() == end.id() { Some(self.to) } else { (self.to.id() == end.id()).then_some(self.from) }
    }
}

fn partners(one: &Observation, faulty: &[Faulty<'_>]) -> BTreeSet<String> {
    faulty.iter().filter_map(|it| it.other_end(one)).map(Observation::title).collect()
}

fn describe(kind: Kind, culprit: &Observation, faulty: &[Faulty<'_>]) -> Problem {
    let others = Vec::from_iter(partners(culprit, faulty)).join(", ");
    let is_tcp = faulty.iter().all(|it| it.link.is_tcp);
    let check_network = if is_tcp {
        "check its network"
    } else {
        "check its network; if only UDP is limited, set network.peer_transport = \"tcp\" on all nodes"
    };
    let (message, next) = if kind == Kind::LinkDown {
        (format!("there is no connection between it and {others}"), "raftkv-cli doctor, to find the cause")
    } else if kind == Kind::LinkLossy {
        let percent = faulty.iter().map(|it| it.link.loss_per_mille / 10).max().unwrap_or(0);
        (format!("up to {percent} % of the packets between it and {others} are lost"), check_network)
    } else if kind == Kind::LinkCongested {
        (format!("the network between it and {others} is congested at less than 1 MiB/s"), check_network)
    } else if is_tcp {
        (
            format!("UDP does not get through between it and {others}, so they use TCP"),
            "allow UDP between the peer ports, or set network.peer_transport = \"tcp\" on all nodes",
        )
    } else {
        (
            format!("TCP does not get through between it and {others}, so they use UDP"),
            "allow TCP to the peer ports, or remove network.peer_transport",
        )
    };
    Problem {
        node: culprit.id(),
        ..Problem::of_cluster(kind, Level::Warning, format!("{}: {message}", culprit.title()), next)
    }
}
