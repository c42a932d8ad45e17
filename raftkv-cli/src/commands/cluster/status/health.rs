//! Assesses a cluster's health: how many more failures it tolerates, what is wrong, and what to do
//! next.

use super::title;
use crate::failure::{Code, Failure};
use crate::output::human_bytes;
use client::{MemberStatus, Status};
use std::collections::BTreeMap;

/// A member with more than this many committed entries to apply is lagging, not just busy.
const LAG_MAX: u64 = 10_000;
/// Only a recovery puts one leader this many revisions ahead of another.
const RECOVERY_GAP_MIN: u64 = 1_000_000;

/// Describes how many more nodes may fail. Returns `None` unless the cluster accepts writes.
pub(super) fn tolerance(lines: &[MemberStatus]) -> Option<String> {
    health(lines).ok()?;
    let voters = || lines.iter().filter(|line| is_voter(line));
    let hears_leader = |line: &MemberStatus| line.status.as_ref().is_ok_and(|status| status.leader.is_some());
    let (all, whole) = (voters().count(), voters().filter(|it| hears_leader(it) && !is_under_repair(it)).count());
    let spare = match whole.checked_sub(all / 2 + 1)? {
        0 if all == lines.len() && whole == all => {
            "writes stop if one fails\n  try: raftkv-cli member add NAME --token, until there are three voters"
                .to_owned()
        }
        0 => "writes stop if one more fails".to_owned(),
        spare => format!("{spare} more may fail before writes stop"),
    };
    Some(format!("{whole} of {all} voters work: {spare}"))
}

/// Returns a warning for each problem of an individual node, with the next step to take.
pub(super) fn warnings(lines: &[MemberStatus]) -> Vec<String> {
    let commit = lines.iter().filter_map(|line| Some(line.status.as_ref().ok()?.commit)).max().unwrap_or(0);
    let accepts_writes = health(lines).is_ok();
    let all_members_answer = lines.iter().all(|line| line.member.is_none() || line.status.is_ok());
    let of_node = |line: &MemberStatus| {
        // Membership cannot be changed without a quorum, and `health` reports what to do in that
        // case.
        let name = line.member.as_ref().map(|member| &member.name).filter(|_| accepts_writes);
        let warning = match (&line.status, name) {
            (Err(error), Some(name)) if !error.is_permission() => format!(
                "{error} (endpoint {})\n  try: start the node and check its log; if it is permanently lost: raftkv-cli member replace {name} NEW-NAME",
                error.endpoint()
            ),
            (Err(error), Some(_)) => format!(
                "{error} (endpoint {})\n  try: raftkv-cli cert renew --ca DIR; if that fails, see \"A client or a stopped node\" in docs/operations/certificates.md",
                error.endpoint()
            ),
            (Err(error), None) if accepts_writes && all_members_answer => format!(
                "{error} (endpoint {})\n  try: no member has this address; remove it from your endpoints",
                error.endpoint()
            ),
            (Ok(status), _) if status.role == "removed" => {
                "it was removed from the cluster\n  try: stop it, delete its data, and remove it from your endpoints"
                    .to_owned()
            }
            (Ok(status), None) if line.member.is_none() && status.leader.is_none() => {
                format!(
                    "{} responds, but is not a member\n  try: check its log; if it was removed, stop it",
                    status.name
                )
            }
            (Err(error), None) => format!("{error} (endpoint {})", error.endpoint()),
            (Ok(_), None) => return None,
            (Ok(_), Some(_)) if is_under_repair(line) => {
                "it is receiving the data from the other nodes; no action is needed".to_owned()
            }
            (Ok(status), Some(name)) if status.leader.is_none() => format!(
                "it does not hear from a leader\n  try: check its peer port; if it has moved: raftkv-cli member update {name} --peer HOST:PORT"
            ),
            (Ok(status), Some(_)) if commit.saturating_sub(status.applied) > LAG_MAX => {
                format!("it is {} entries behind\n  try: check its disk and its network", commit - status.applied)
            }
            (Ok(_), Some(name)) if !is_voter(line) => {
                format!("it is not a voter\n  try: raftkv-cli member promote {name}")
            }
            (Ok(_), Some(_)) => return None,
        };
        Some(format!("{}: {warning}", title(line)))
    };
    lines
        .iter()
        .filter_map(of_node)
        .chain(quota_warning(lines))
        .chain(lines.iter().filter_map(background_errors))
        .collect()
}

/// Returns a warning if the leader's state has reached its quota.
pub(super) fn quota_warning(lines: &[MemberStatus]) -> Option<String> {
    let leader = lines.iter().filter_map(|line| line.status.as_ref().ok()).find(|status| status.role == "leader")?;
    let quota = leader.quota_bytes.filter(|_| leader.full)?;
    Some(format!(
        "the store is full: writes that add data are refused, because it uses {} of {} (cluster.quota_mib)\n  try: raftkv-cli del --prefix PREFIX, then raftkv-cli compact {}",
        human_bytes(leader.state_bytes),
        human_bytes(quota),
        leader.revision
    ))
}

/// Returns a warning if RocksDB failed to flush or compact files, which means that the node's disk
/// is full or faulty.
pub(super) fn background_errors(line: &MemberStatus) -> Option<String> {
    let failures = line.status.as_ref().ok()?.background_errors;
    let times = if failures == 1 { "once".to_owned() } else { format!("{failures} times") };
    (failures > 0).then(|| {
        format!(
            "{}: a RocksDB flush or compaction has failed {times} since the node started\n  try: free space on its disk, and check its log",
            title(line)
        )
    })
}

/// Checks that the nodes agree and that the cluster can accept a write. For a write, a leader must
/// be known in the newest term, and a majority of the voters must respond and not be under repair.
pub(super) fn health(lines: &[MemberStatus]) -> Result<(), Failure> {
    let endpoints = lines.iter().map(|line| line.address.as_str()).collect::<Vec<_>>().join(",");
    if let Some((cause, next)) = split_brain(lines).or_else(|| disagreement(lines)) {
        return Err(Failure::new(Code::Corruption, cause).at(endpoints).with_next(next));
    }
    let answers = || lines.iter().filter_map(|line| line.status.as_ref().ok());
    let (mut all, mut reachable, mut whole) = (0_usize, 0_usize, 0_usize);
    for voter in lines.iter().filter(|line| is_voter(line)) {
        all += 1;
        reachable += usize::from(voter.status.is_ok());
        whole += usize::from(voter.status.is_ok() && !is_under_repair(voter));
    }
    let newest = answers().map(|status| status.term).max();
    let leader = answers().filter(|status| Some(status.term) == newest).find_map(|status| status.leader);
    let mut next =
        "raftkv-cli status again in a second; if the problem persists, check the logs of the nodes that do not respond";
    let cause = if newest.is_none() {
        "no node responds".to_owned()
    } else if reachable * 2 <= all {
        next = "start the nodes that do not respond; before you use raftkv readdress or raftkv recover, see \"The cluster has no leader\" in docs/operations/troubleshooting.md";
        format!("{reachable} of {all} voters respond: no majority, so nothing can be written")
    } else if whole * 2 <= all {
        next = "start the voters that are down, because a repair needs a majority of intact voters; if that is impossible, see \"Disaster recovery\" in docs/operations/disaster-recovery.md";
        format!(
            "{reachable} of {all} voters respond, but only {whole} of them can vote: the rest are under repair after losing data"
        )
    } else if leader.is_none() {
        if reachable == all {
            next = "raftkv-cli status again in a second; if the problem persists, see \"The cluster has no leader\" in docs/operations/troubleshooting.md";
        }
        "no leader is known: an election is under way".to_owned()
    } else {
        return Ok(());
    };
    Err(Failure::new(Code::Unavailable, cause).at(endpoints).with_next(next))
}

/// Detects a split brain: two leaders whose groups have diverged. Returns the error and the next
/// step.
fn split_brain(lines: &[MemberStatus]) -> Option<(String, &'static str)> {
    let answers = || lines.iter().filter_map(|line| line.status.as_ref().ok());
    let mut leaders: Vec<&Status> = answers().filter(|it| it.role == "leader").collect();
    leaders.sort_by_key(|it| std::cmp::Reverse(it.revision));
    let lacks = |own: &Status, other: &Status| own.members.iter().all(|member| member.id != other.node);
    let has_majority = |leader: &Status| {
        let follows = |id: u64| answers().any(|it| it.node == id && it.leader == Some(leader.node));
        let voters = || leader.members.iter().filter(|member| member.kind == "voter");
        voters().filter(|voter| follows(voter.id)).count() * 2 > voters().count()
    };
    // A leader that was just removed is not a split brain. Either it is missing from its own member
    // list, or it has no majority.
    let is_still_leading = |old: &Status| !lacks(old, old) && has_majority(old);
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
fn disagreement(lines: &[MemberStatus]) -> Option<(String, &'static str)> {
    let mut states: BTreeMap<u64, BTreeMap<String, Vec<&MemberStatus>>> = BTreeMap::new();
    for line in lines {
        if let Ok(status) = &line.status
            && !status.state_hash.is_empty()
        {
            states.entry(status.applied).or_default().entry(hex::encode(&status.state_hash)).or_default().push(line);
        }
    }
    let (applied, hashes) = states.into_iter().find(|(_, hashes)| hashes.len() > 1)?;
    let holders = |(hash, nodes): (&String, &Vec<&MemberStatus>)| {
        format!("{} ({hash})", nodes.iter().map(|line| title(line)).collect::<Vec<_>>().join(", "))
    };
    let text: Vec<String> = hashes.iter().map(holders).collect();
    let cause = format!("nodes that applied the same log up to {applied} have different states: {}", text.join("; "));
    // The majority must be a majority of all voters, not only of the voters that have applied the
    // same entries.
    let voters = lines.iter().filter(|line| is_voter(line)).count();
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

fn is_voter(line: &MemberStatus) -> bool {
    line.member.as_ref().is_some_and(|member| member.kind == "voter")
}

/// Returns whether a node has lost votes or log entries that it had acknowledged, and may not vote
/// yet. Either the node itself or the membership can report this.
pub(super) fn is_under_repair(line: &MemberStatus) -> bool {
    line.status.as_ref().is_ok_and(|status| status.under_repair)
        || line.member.as_ref().is_some_and(|member| member.under_repair)
}
