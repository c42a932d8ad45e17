//! The problems that concern a whole cluster.

use super::{Kind, Level, Observation, Problem, leader, statuses};
use crate::formats::{date, human_bytes};

/// A backup that is older than this many seconds suggests that the backup job has stopped working.
const BACKUP_AGE_MAX: u64 = 2 * 24 * 3600;

/// Finds the reason why no write can be committed. For a write, a leader must be known in the newest
/// term, and a majority of the voters must respond and not be under repair.
pub(super) fn outage(all: &[Observation]) -> Option<Problem> {
    let voters = || all.iter().filter(|one| one.is_voter());
    let responding = || voters().filter(|voter| voter.status.is_some());
    let (total, reachable) = (voters().count(), responding().count());
    let intact = responding().filter(|voter| !voter.is_under_repair()).count();
    let newest = statuses(all).map(|status| status.term).max();
    let has_leader = statuses(all).any(|status| Some(status.term) == newest && status.leader != 0);
    let check_logs =
        "raftkv-cli status again in a second; if the problem persists, check the logs of the nodes that do not respond";
    let (kind, message, next) = if newest.is_none() {
        (Kind::NoMajority, "no node responds".to_owned(), check_logs)
    } else if reachable * 2 <= total {
        (
            Kind::NoMajority,
            format!("{reachable} of {total} voters respond: no majority, so nothing can be written"),
            "start the nodes that do not respond; before you use raftkv readdress or raftkv recover, see \"The cluster has no leader\" in docs/operations/troubleshooting.md",
        )
    } else if intact * 2 <= total {
        (
            Kind::NoMajority,
            format!(
                "{reachable} of {total} voters respond, but only {intact} of them can vote: the rest are under repair after losing data"
            ),
            "start the voters that are down, because a repair needs a majority of intact voters; if that is impossible, see \"Disaster recovery\" in docs/operations/disaster-recovery.md",
        )
    } else if !has_leader {
        let check_links = "raftkv-cli status again in a second; if the problem persists, see \"The cluster has no leader\" in docs/operations/troubleshooting.md";
        let message = "no leader is known: an election is under way".to_owned();
        (Kind::NoLeader, message, if reachable == total { check_links } else { check_logs })
    } else {
        return None;
    };
    Some(Problem::of_cluster(kind, Level::Failed, message, next))
}

pub(super) fn too_few_work(working: usize, voters: usize) -> Problem {
    let message = format!("{working} of {voters} voters work: no majority can acknowledge a write");
    let next = "fix the problems of the voters that do not work; raftkv-cli doctor tests their links";
    Problem::of_cluster(Kind::NoWorkingMajority, Level::Failed, message, next)
}

/// Finds the reason why a working cluster refuses writes.
pub(super) fn refusal(all: &[Observation]) -> Option<Problem> {
    let (leader, status) = leader(all)?;
    if let Some(report) = &leader.report
        && let Some(text) = report.restriction_cause.as_ref().or(report.restriction.as_ref())
    {
        // A released leader sends the cause and the advice in one text.
        let (message, next) = match &report.restriction_advice {
            Some(advice) => (text.as_str(), advice.as_str()),
            None => text.split_once("; ").unwrap_or((text, "see the leader's log")),
        };
        return Some(Problem::of_cluster(Kind::Restricted, Level::Failed, message, next));
    }
    if !status.full {
        return None;
    }
    let has_no_room =
        |one: &&Observation| one.is_voter() && one.report.as_ref().is_some_and(|it| it.disk_room_bytes == Some(0));
    let full_disks: Vec<String> = all.iter().filter(has_no_room).map(Observation::title).collect();
    let revision = status.revision;
    let (cause, next) = if full_disks.is_empty() && status.quota_bytes > 0 {
        let (used, quota) = (human_bytes(status.state_bytes), human_bytes(status.quota_bytes));
        (
            format!("it uses {used} of {quota} (cluster.quota_mib)"),
            format!("raftkv-cli del --prefix PREFIX, then raftkv-cli compact {revision}"),
        )
    } else {
        let nodes = if full_disks.is_empty() { "a voter".to_owned() } else { full_disks.join(", ") };
        (
            format!("only the reserve is left on the disk of {nodes}"),
            format!(
                "raftkv-cli compact {revision}; if that is not enough, delete keys and compact again, or add disk space"
            ),
        )
    };
    let message = format!("the store is full: writes that add data are refused, because {cause}");
    Some(Problem::of_cluster(Kind::Full, Level::Failed, message, next))
}

pub(super) fn held_leases(all: &[Observation]) -> Option<Problem> {
    leader(all)?.0.report.as_ref()?.holds_leases.then(|| {
        let message = "the leases that were migrated do not expire, because etcd may still be running";
        let next = "stop all members of etcd; if this warning remains, run raftkv-cli migrate --finish";
        Problem::of_cluster(Kind::LeasesHeld, Level::Warning, message, next)
    })
}

pub(super) fn old_backup(stored: u64, now: u64) -> Option<Problem> {
    (now.saturating_sub(stored) > BACKUP_AGE_MAX).then(|| {
        let message = format!("no backup has been stored since {}", date(stored));
        let next = "check the backup job, for example with journalctl -u raftkv-backup";
        Problem::of_cluster(Kind::BackupOld, Level::Warning, message, next)
    })
}
