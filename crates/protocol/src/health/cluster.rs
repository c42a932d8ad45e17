//! The problems that concern a whole cluster.

use super::{Kind, Level, Observation, Problem, leader, statuses};
use crate::formats::{date, human_bytes};
use crate::settings::{PRIORITY_DEFAULT, Setting};

/// A backup that is older than this many seconds suggests that the backup job has stopped working.
const BACKUP_AGE_MAX: u64 = 2 * 24 * 3600;
/// The lag of a continuous backup, in seconds. After a longer time, the operator has probably ended it.
const BACKUP_LAG_REPORTED: std::ops::RangeInclusive<u64> = 60..=BACKUP_AGE_MAX;
/// Another leader is recommended if it would commit this many times as fast, and save at least
/// [`COMMIT_GAIN_US_MIN`]. Smaller differences also occur between the equal machines of one rack.
const COMMIT_FACTOR: u64 = 3;
const COMMIT_GAIN_US_MIN: u64 = 20_000;

/// Whether voters respond, but no node that responds has data or knows a leader.
pub(super) fn is_all_empty(all: &[Observation]) -> bool {
    all.iter().any(|one| one.is_voter() && one.status.is_some())
        && statuses(all).all(|status| status.log_last == 0 && status.applied == 0 && status.leader == 0)
}

/// Whether the nodes that respond are empty because they are new. A node that is under repair for any other
/// reason has lost its data, or lacks its marker.
pub(super) fn is_starting(all: &[Observation]) -> bool {
    is_all_empty(all) && all.iter().all(|one| !one.is_under_repair() || one.is_new())
}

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
    } else if total == 0 && all.iter().all(|one| one.status.is_none() || one.is_new()) {
        (
            Kind::Starting,
            "the node is joining, and has not heard from the cluster yet".to_owned(),
            "ask another member with --endpoints; if this node is not new, see \"A node has damaged or missing data\" in docs/operations/troubleshooting.md",
        )
    } else if total == 0 && statuses(all).all(|status| status.under_repair) {
        (
            Kind::NoMajority,
            "the nodes that respond have no data, and have not heard from the cluster".to_owned(),
            "start the other voters; if a majority has lost its data, see \"Disaster recovery\" in docs/operations/disaster-recovery.md",
        )
    } else if is_starting(all) {
        (
            Kind::Starting,
            format!("the cluster has no data and no leader yet: {reachable} of {total} voters respond"),
            if reachable < total {
                "start the other voters; see docs/bootstrap.md if they are running, or if this cluster is not new"
            } else {
                "raftkv-cli status again in a second; if no leader is elected, test the links with raftkv-cli doctor"
            },
        )
    } else if leader(all).is_some_and(|(_, status)| status.commit == 0 && status.log_last <= 1) {
        // A leader has all committed entries, and this one has only the entry that begins its term.
        (
            Kind::Starting,
            "the cluster has no data, and its first leader has not committed an entry yet".to_owned(),
            check_logs,
        )
    } else if is_all_empty(all) && intact == 0 {
        (
            Kind::NoMajority,
            format!("{reachable} of {total} voters respond, but they have no data and cannot vote yet"),
            if reachable < total {
                "start all voters, because a new cluster waits for every initial member; if this cluster is not new, see \"Disaster recovery\" in docs/operations/disaster-recovery.md"
            } else {
                "raftkv-cli status again in a second; a new cluster starts only with FIRST_START or in the mode unanimous (docs/bootstrap.md); if this cluster is not new, see \"Disaster recovery\" in docs/operations/disaster-recovery.md"
            },
        )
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
        && let Some((message, next)) = report.restriction_cause.as_ref().zip(report.restriction_advice.as_ref())
    {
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
            format!(
                "raftkv-cli settings set quota_mib SIZE; or raftkv-cli del --prefix PREFIX, then raftkv-cli compact \
                 {revision}"
            ),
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

/// Finds a voter that would commit several times as fast as the leader.
pub(super) fn slow_leader(all: &[Observation]) -> Option<Problem> {
    let (leader, _) = leader(all)?;
    let report = leader.report.as_ref()?;
    let candidates = all.iter().filter(|one| one.is_voter() && !one.is_under_repair());
    let timed = candidates.filter_map(|one| Some((one.report.as_ref()?.commit_us?, one)));
    let (best_us, best) = timed.min_by_key(|(commit_us, _)| *commit_us)?;
    let leader_us = report.commit_us?;
    if leader_us < best_us.saturating_mul(COMMIT_FACTOR).max(best_us.saturating_add(COMMIT_GAIN_US_MIN)) {
        return None;
    }
    let (own, other) = (leader.member.as_ref()?, best.member.as_ref()?);
    let message = format!(
        "the leader, {}, needs about {} ms for a commit, but {} would need {} ms",
        leader.title(),
        leader_us.div_ceil(1000),
        best.title(),
        best_us.div_ceil(1000)
    );
    let priority = |id| report.settings.as_ref().map_or(PRIORITY_DEFAULT, |settings| settings.priority(id));
    let next = if priority(own.id) > priority(other.id) {
        format!("raftkv-cli member update {} --priority 0, unless it must be the leader", own.name)
    } else {
        format!(
            "raftkv-cli leader transfer {}; to keep leadership away: raftkv-cli member update {} --priority 0",
            other.name, own.name
        )
    };
    Some(Problem::of_cluster(Kind::SlowLeader, Level::Warning, message, next))
}

/// Reports that a leader has recently compacted history that the retention would have kept.
pub(super) fn early_compaction(all: &[Observation]) -> Option<Problem> {
    let reports = all.iter().filter_map(|one| one.report.as_ref());
    let (ago_ms, report) = reports.filter_map(|it| Some((it.compacted_early_ms?, it))).min_by_key(|(ago, _)| *ago)?;
    let age_min = report.settings.as_ref()?.value(Setting::CompactAgeMin)?.in_effect();
    let when = match ago_ms / 60_000 {
        0 => "within the last minute".to_owned(),
        minutes => format!("{minutes} min ago"),
    };
    let message = format!(
        "history was compacted early {when}, because the disk or the quota was nearly used up; revisions may stay \
         readable for only {}",
        Setting::CompactAgeMin.show(age_min)
    );
    let next = "add disk space or raise the quota; if less history is enough: raftkv-cli settings set compact_age AGE";
    Some(Problem::of_cluster(Kind::CompactsEarly, Level::Warning, message, next))
}

pub(super) fn lagging_backup(through: u64, now: u64) -> Option<Problem> {
    BACKUP_LAG_REPORTED.contains(&now.saturating_sub(through)).then(|| {
        let message = format!("the changes since {} are not backed up", date(through));
        let next = "check `raftkv backup --follow`, for example with journalctl -u raftkv-backup-follow";
        Problem::of_cluster(Kind::BackupOld, Level::Warning, message, next)
    })
}

pub(super) fn old_backup(stored: u64, now: u64) -> Option<Problem> {
    (now.saturating_sub(stored) > BACKUP_AGE_MAX).then(|| {
        let message = format!("no backup has been stored since {}", date(stored));
        let next = "check the backup job, for example with journalctl -u raftkv-backup";
        Problem::of_cluster(Kind::BackupOld, Level::Warning, message, next)
    })
}
