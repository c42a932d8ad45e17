//! The problems of a single node.

use super::{Kind, Level, Observation, Problem, cluster, disk, leader, settings, statuses};
use crate::formats::{date, human_bytes};
use crate::proto::client::StatusReply;
use crate::proto::operations::{Peer, Report, Shortage};

/// A member with more than this many committed entries to apply is lagging, not just busy.
const LAG_MAX: u64 = 10_000;
/// A write takes up to 2.5 s in an overloaded cluster whose disks and links work.
pub(super) const WAIT_MS_MAX: u64 = 5_000;
/// The largest allowed delete takes about ten seconds to apply.
const APPLY_WAIT_MS_MAX: u64 = 20_000;
/// A node that is being filled acknowledges entries far more often than this, even on a slow link.
const STALLED_MS_MAX: u64 = 10_000;
/// A second snapshot can follow from a change of the leader, but a third is a pattern.
const SNAPSHOT_ATTEMPTS_MAX: u32 = 2;

/// A kind of problem, its description, and the next step.
pub(super) type Finding = (Kind, String, Option<String>);

/// Returns the problems of one node. During an outage, the advice omits membership changes, because
/// they need a majority.
pub(super) fn problems(one: &Observation, all: &[Observation], is_outage: bool) -> Vec<Problem> {
    let counts = |kind| (one.is_voter() || one.is_under_repair()) && !matches!(kind, Kind::Starting | Kind::Joining);
    let fault = fault(one, all, is_outage).map(|it| (if counts(it.0) { Level::Degraded } else { Level::Warning }, it));
    let outdated = outdated_revision(one).filter(|_| is_outage && fault.is_none());
    let warnings =
        outdated.into_iter().chain(warnings(one, fault.is_none() && !is_outage)).map(|it| (Level::Warning, it));
    let problem = |(level, (kind, message, next)): (Level, Finding)| Problem {
        kind,
        level,
        node: one.id(),
        message: format!("{}: {message}", one.title()),
        next,
    };
    fault.into_iter().chain(warnings).map(problem).collect()
}

/// Keeps an operator from taking the revision of a crashed node for the cluster's latest revision.
fn outdated_revision(one: &Observation) -> Option<Finding> {
    let status = one.status.as_ref().filter(|status| status.log_last > status.applied)?;
    let message = format!(
        "its revision {} is out of date, because it needs a leader to apply its log again after a crash",
        status.revision
    );
    one.report.as_ref()?.is_replaying.then_some((Kind::Behind, message, None))
}

/// Finds the reason why a node cannot acknowledge a write now. A cause takes precedence over its
/// symptoms.
fn fault(one: &Observation, all: &[Observation], is_outage: bool) -> Option<Finding> {
    let no_peer = Peer::default();
    let peers = leader(all).and_then(|(leader, _)| leader.report.as_ref()).map(|report| &report.peers);
    let peer = peers.and_then(|peers| peers.iter().find(|it| Some(it.id) == one.id())).unwrap_or(&no_peer);
    // A fault of reads must not hide that the node is missing from the quorum.
    let acknowledges = !one.is_under_repair() && peer.silent_ms.is_none() && peer.behind_ms <= WAIT_MS_MAX;
    let of_disk = |report| disk::write_fault(report).or_else(|| disk::read_fault(report).filter(|_| acknowledges));
    if let Some(finding) = one.report.as_ref().and_then(of_disk) {
        return Some(finding);
    }
    let Some(status) = &one.status else { return Some(unreachable(one, all, is_outage)) };
    if status.role == "removed" {
        let next = "stop it, delete its data, and remove it from your endpoints";
        return Some(finding(Kind::NotAMember, "it was removed from the cluster", next));
    }
    let Some(member) = &one.member else {
        if status.under_repair && !all.iter().any(Observation::is_voter) {
            let kind = if one.is_new() { Kind::Joining } else { Kind::UnderRepair };
            return Some((kind, format!("{} is waiting for a leader to send it the data", status.name), None));
        }
        let message = format!("{} responds, but is not a member", status.name);
        return (status.leader == 0)
            .then(|| finding(Kind::NotAMember, message, "check its log; if it was removed, stop it"));
    };
    let no_report = Report::default();
    let report = one.report.as_ref().unwrap_or(&no_report);
    // A node that is still connected has only a warning about its file.
    if (status.leader == 0 || peer.silent_ms.is_some())
        && let Some((message, next)) = settings::conflict(one, all)
    {
        return Some(finding(Kind::SettingsConflict, message, next));
    }
    if (peer.needs_snapshot || peer.behind_ms > WAIT_MS_MAX) && report.snapshot_attempts > SNAPSHOT_ATTEMPTS_MAX {
        return Some(snapshot_loop(report));
    }
    if one.is_joining() && leader(all).is_none() {
        return Some((Kind::Joining, "it is waiting for a leader to send it the data".to_owned(), None));
    }
    if one.is_under_repair() && cluster::is_all_empty(all) {
        let kind = if cluster::is_starting(all) { Kind::Starting } else { Kind::UnderRepair };
        return Some((kind, "it is waiting for the other voters".to_owned(), None));
    }
    if one.is_under_repair() && leader(all).is_none() {
        let next = "start the other voters; if a majority has lost its data, see docs/operations/disaster-recovery.md";
        return Some(finding(Kind::UnderRepair, "it is waiting for a leader to send it the data", next));
    }
    let check_link = format!(
        "check its peer port with raftkv-cli doctor; if it has moved: raftkv-cli member update {} --peer HOST:PORT",
        member.name
    );
    if (one.is_under_repair() || peer.needs_snapshot)
        && let Some((cause, next)) = cause_of_stall(status, report, peer, &check_link)
    {
        let work = if one.is_under_repair() { "its join or repair" } else { "its snapshot transfer" };
        return Some(finding(Kind::Stalled, format!("{work} makes no progress: {cause}"), next));
    }
    if one.is_under_repair() {
        let message = "it is receiving the data from the other nodes; no action is needed";
        return Some((if one.is_joining() { Kind::Joining } else { Kind::UnderRepair }, message.to_owned(), None));
    }
    // Without a leader, the symptoms below only repeat the outage.
    if is_outage {
        return None;
    }
    if let Some((cause, next)) = broken_link(status, report, peer, &check_link) {
        return Some(finding(Kind::CutOff, cause, next));
    }
    of_replication(status, report, peer, all).or_else(|| {
        let message = format!("it cannot forward writes to the leader: {}", report.forwarding_error.as_ref()?);
        Some(finding(Kind::CannotForward, message, "raftkv-cli doctor, to test its link to the leader"))
    })
}

/// Describes why a node and the leader cannot exchange messages, and the next step.
fn broken_link(status: &StatusReply, report: &Report, peer: &Peer, check_link: &str) -> Option<(String, String)> {
    if status.leader == 0 {
        return Some(("it does not hear from a leader".to_owned(), check_link.to_owned()));
    }
    let silence = format!("the leader has not heard from it for {} s", peer.silent_ms? / 1000);
    Some(match &report.leader_link_error {
        Some(error) => (
            format!("{silence}, because it cannot connect to the leader: {error}"),
            "check the leader's peer port with raftkv-cli doctor, and its address with raftkv-cli member list"
                .to_owned(),
        ),
        None => (silence, check_link.to_owned()),
    })
}

/// Describes why a node that needs the data of the other nodes does not get it, and the next step.
fn cause_of_stall(status: &StatusReply, report: &Report, peer: &Peer, check_link: &str) -> Option<(String, String)> {
    // The leader's view may be from before the node started.
    if status.uptime_ms <= WAIT_MS_MAX {
        return None;
    }
    let check_log = "check its log, and run raftkv-cli doctor".to_owned();
    broken_link(status, report, peer, check_link).or_else(|| match &report.snapshot_error {
        // A transfer that stops has a timeout, and then reports an error.
        _ if report.is_receiving_snapshot => None,
        Some(error) if peer.needs_snapshot => Some((format!("it cannot fetch a snapshot: {error}"), check_log)),
        _ if peer.stalled_ms > STALLED_MS_MAX => {
            let seconds = peer.stalled_ms / 1000;
            let next = "check its disk, and test with raftkv-cli doctor whether large packets reach it".to_owned();
            Some((format!("it responds to the leader, but has stored no entry for {seconds} s"), next))
        }
        _ => None,
    })
}

fn unreachable(one: &Observation, all: &[Observation], is_outage: bool) -> Finding {
    let all_members_respond = all.iter().all(|other| other.member.is_none() || other.status.is_some());
    let next = match &one.member {
        _ if is_outage => None,
        Some(_) if one.is_refused => Some(
            "with raftkv's own CA, raftkv-cli cert renew --ca DIR; otherwise, or if that fails, see \"Renew certificates\" in docs/operations/certificates.md"
                .to_owned(),
        ),
        Some(member) => Some(format!(
            "start the node and check its log; if it is permanently lost: raftkv-cli member replace {} NEW-NAME",
            member.name
        )),
        None => all_members_respond.then(|| "no member has this address; remove it from your endpoints".to_owned()),
    };
    (Kind::Unreachable, format!("{} (endpoint {})", one.failure, one.address), next)
}

fn snapshot_loop(report: &Report) -> Finding {
    let message = "it fetches one snapshot after another without catching up";
    match &report.snapshot_error {
        Some(error) => {
            finding(Kind::SnapshotLoop, format!("{message}: {error}"), "check its log, and run raftkv-cli doctor")
        }
        None => {
            finding(Kind::SnapshotLoop, message, "raise storage.log_retained_mib on the leader, or reduce the load")
        }
    }
}

fn of_replication(status: &StatusReply, report: &Report, peer: &Peer, all: &[Observation]) -> Option<Finding> {
    let commit = statuses(all).map(|status| status.commit).max().unwrap_or(0);
    let message = if peer.has_lost_log {
        let next = "its repair begins by itself; check its disk";
        return Some(finding(Kind::LostLog, "it has lost entries that it had acknowledged", next));
    } else if peer.needs_snapshot {
        return Some((Kind::Behind, "it is catching up from a snapshot".to_owned(), None));
    } else if peer.behind_ms > WAIT_MS_MAX {
        let (matched, seconds) = (peer.matched, peer.behind_ms / 1000);
        format!("it is at least {seconds} s behind: it has acknowledged index {matched} of {commit}")
    } else if report.apply_wait_ms > APPLY_WAIT_MS_MAX || commit.saturating_sub(status.applied) > LAG_MAX {
        format!("it is {} entries behind", commit.saturating_sub(status.applied))
    } else {
        return None;
    };
    Some(finding(Kind::Behind, message, "check its disk and its network"))
}

/// Finds the problems that do not keep a node from working.
fn warnings(one: &Observation, works: bool) -> Vec<Finding> {
    let (mut found, Some(status)) = (Vec::new(), &one.status) else { return Vec::new() };
    if let Some(learner) = one.member.as_ref().filter(|_| works && !one.is_voter()) {
        found.push(finding(Kind::Learner, "it is not a voter", format!("raftkv-cli member promote {}", learner.name)));
    }
    if status.background_errors > 0 {
        let failures = status.background_errors;
        let times = if failures == 1 { "once".to_owned() } else { format!("{failures} times") };
        let message = format!("a RocksDB flush or compaction has failed {times} since the node started");
        found.push(finding(Kind::BackgroundErrors, message, "free space on its disk, and check its log"));
    }
    let Some(report) = &one.report else { return found };
    if let Some(room) = report.disk_room_bytes.filter(|room| report.is_disk_low || *room == 0) {
        let message = match room {
            0 => "its disk is full: the remaining free space is reserved for deletes, compaction and a restart"
                .to_owned(),
            _ => format!("its disk is filling up: writes are refused after {} more", human_bytes(room)),
        };
        let next = format!("raftkv-cli compact {}, delete keys, or add disk space", status.revision);
        found.push(finding(Kind::DiskLow, message, next));
    }
    found.extend(disk::warnings(report));
    if let Some(certificate) = &report.expiring_certificate {
        let message =
            format!("one of its clients uses a certificate that is valid only until {}", date(certificate.expires));
        found.push(finding(Kind::CertificateExpires, message, advice_on_expiry(certificate.user.as_deref())));
    }
    if report.settings.as_ref().is_some_and(|settings| settings.ignores_cluster_timeouts) {
        let next = "when the settings are fixed, remove elections.ignore_cluster_timeouts from its configuration, and restart it";
        found.push(finding(Kind::TimeoutsIgnored, "it ignores the timeouts that are set in the cluster", next));
    }
    for listener in &report.unserved_listeners {
        let next = "stop etcd or whatever else holds the address, or correct the listeners in the node's configuration";
        found.push(finding(Kind::NotListening, format!("it does not serve etcd's former address {listener}"), next));
    }
    if let Some(error) = &report.access_log_error {
        let message = format!("it cannot write its access log: {error}");
        found.push(finding(Kind::AccessLogFails, message, "check access_log.path in its configuration"));
    }
    for Shortage { description, limit, used, holder, held } in &report.shortages {
        let message = format!("it has {used} {description} with a limit of {limit}");
        found.push(if *held == 0 {
            finding(Kind::NearLimit, message, "run raftkv-cli top and raftkv-cli du to see who writes which keys")
        } else {
            let message = format!("{message}, and the largest holder has {held}");
            finding(Kind::NearLimit, message, advice_on_shortage(holder.as_deref()))
        });
    }
    found
}

/// Only the advice names the holder, because every user can read the messages in the history.
pub(super) fn advice_on_shortage(holder: Option<&str>) -> String {
    let step = holder.map_or_else(
        || "run raftkv-cli status as a user with the role root to see the largest holder".to_owned(),
        |holder| format!("check whether {holder} leaks them"),
    );
    format!("{step}; see \"A client uses up a limit\" in docs/operations/troubleshooting.md")
}

pub(super) fn advice_on_expiry(user: Option<&str>) -> String {
    user.map_or_else(
        || "run raftkv-cli status as a user with the role root to see its name".to_owned(),
        |user| format!("give the program that connects as {user:?} a new certificate"),
    )
}

pub(super) fn finding(kind: Kind, message: impl Into<String>, next: impl Into<String>) -> Finding {
    (kind, message.into(), Some(next.into()))
}
