//! Detects nodes whose data has diverged.

use super::{Kind, Level, Observation, Problem, statuses};
use crate::proto::client::StatusReply;
use std::collections::BTreeMap;

/// Only a recovery puts one leader this many revisions ahead of another.
const RECOVERY_GAP_MIN: u64 = 1_000_000;

pub(super) fn find(all: &[Observation]) -> Option<Problem> {
    let (message, next) = split_brain(all).or_else(|| disagreement(all))?;
    Some(Problem::of_cluster(Kind::Diverged, Level::Failed, message, next))
}

/// Detects a split brain: two leaders whose groups have diverged. Returns the error and the next
/// step.
fn split_brain(all: &[Observation]) -> Option<(String, &'static str)> {
    let mut leaders: Vec<&StatusReply> = statuses(all).filter(|it| it.role == "leader").collect();
    leaders.sort_by_key(|it| std::cmp::Reverse(it.revision));
    let lacks = |own: &StatusReply, other: &StatusReply| own.members.iter().all(|member| member.id != other.node);
    let has_majority = |leader: &StatusReply| {
        let follows = |id: u64| statuses(all).any(|it| it.node == id && it.leader == leader.node);
        let voters = || leader.members.iter().filter(|member| member.kind == "voter");
        voters().filter(|voter| follows(voter.id)).count() * 2 > voters().count()
    };
    // A leader that was just removed is not a split brain. Either it is missing from its own member
    // list, or it has no majority.
    let is_still_leading = |old: &StatusReply| !lacks(old, old) && has_majority(old);
    let mut pairs = leaders.iter().flat_map(|recovered| leaders.iter().map(move |other| (recovered, other)));
    let (recovered, other) = pairs.find(|(recovered, other)| {
        let is_far_ahead = recovered.revision.saturating_sub(other.revision) >= RECOVERY_GAP_MIN;
        other.node != recovered.node
            && lacks(recovered, other)
            && (lacks(other, recovered) || is_still_leading(other) || is_far_ahead)
    })?;
    let cause = format!(
        "{0} and {1} each lead a cluster of their own: {0} was recovered without {1}",
        recovered.name, other.name
    );
    Some((cause, "export both clusters, then stop the members of one cluster and delete their data"))
}

/// Finds nodes that have applied the same entries but have different states. Returns the error and
/// the next step.
fn disagreement(all: &[Observation]) -> Option<(String, &'static str)> {
    let mut states: BTreeMap<u64, BTreeMap<String, Vec<&Observation>>> = BTreeMap::new();
    for one in all {
        if let Some(status) = &one.status
            && !status.state_hash.is_empty()
        {
            states.entry(status.applied).or_default().entry(hexadecimal(&status.state_hash)).or_default().push(one);
        }
    }
    let (applied, hashes) = states.into_iter().find(|(_, hashes)| hashes.len() > 1)?;
    let holders = |(hash, nodes): (&String, &Vec<&Observation>)| {
        format!("{} ({hash})", nodes.iter().map(|one| one.title()).collect::<Vec<_>>().join(", "))
    };
    let text: Vec<String> = hashes.iter().map(holders).collect();
    let cause = format!("nodes that applied the same log up to {applied} have different states: {}", text.join("; "));
    // The majority must be a majority of all voters, not only of the voters that have applied the
    // same entries.
    let voters = all.iter().filter(|one| one.is_voter()).count();
    let most = hashes.values().map(Vec::len).max().unwrap_or(0);
    let compared: usize = hashes.values().map(Vec::len).sum();
    let is_alone = most * 2 > voters && compared == most + 1;
    let next = if is_alone {
        "repair the node that differs, unless another node was repaired or added since all nodes last agreed; see \"Nodes hold different states\" in docs/operations/troubleshooting.md"
    } else {
        "change nothing yet, and export each node's data to find out which state is correct; see \"Nodes hold different states\" in docs/operations/troubleshooting.md"
    };
    Some((cause, next))
}

fn hexadecimal(bytes: &[u8]) -> String {
    bytes.iter().map(|byte| format!("{byte:02x}")).collect()
}
