//! The problems that come from differences between the members' configuration files.

use super::{Kind, Level, Observation, Problem, leader};
use crate::formats::counted;
use crate::proto::operations::{Restrictions, Settings};
use crate::settings::Difference;

/// Describes the setting that keeps a node from connecting to the others, and the next step.
pub(super) fn conflict(one: &Observation, all: &[Observation]) -> Option<(String, String)> {
    let (reference, theirs) = reference(all)?;
    let difference = settings_of(one)?.conflict(theirs)?;
    let message = format!(
        "it cannot connect to the other members, because {}",
        difference.describe("its file", &format!("the file of {}", reference.title()))
    );
    let value = difference.setting.show(difference.theirs);
    let next = format!("restore {value} in its file and restart it; or, to change all nodes: {}", difference.remedy());
    Some((message, next))
}

/// Warns about each setting whose value depends on which node is the leader.
pub(super) fn differences(all: &[Observation]) -> Vec<Problem> {
    let Some((reference, theirs)) = reference(all) else { return Vec::new() };
    let connected = all.iter().filter(|one| one.status.as_ref().is_some_and(|status| status.leader != 0));
    let mut found: Vec<(Difference, &Observation)> = Vec::new();
    for (one, ours) in connected.filter_map(|one| Some((one, settings_of(one)?))) {
        found.extend(ours.differences(theirs).map(|difference| (difference, one)));
    }
    found.sort_by_key(|(difference, _)| difference.setting);
    found.dedup_by_key(|(difference, _)| difference.setting);
    let problem = |(difference, one): (Difference, &Observation)| {
        let [ours, theirs] = [one, reference].map(|node| format!("the file of {}", node.title()));
        let consequence =
            if difference.setting.must_match() { "they cannot connect again" } else { "a new leader can change it" };
        let message = format!("{}, so {consequence}", difference.describe(&ours, &theirs));
        Problem::of_cluster(Kind::SettingsDiffer, Level::Warning, message, difference.remedy())
    };
    found.into_iter().map(problem).collect()
}

/// Reports each restriction that a client could avoid by choosing another member.
pub(super) fn different_restrictions(all: &[Observation]) -> Vec<Problem> {
    let members = all.iter().filter(|one| one.member.is_some());
    let known: Vec<_> = members.filter_map(|one| Some((one, one.report.as_ref()?.restrictions?))).collect();
    let compare = |describe: fn(&Restrictions) -> Option<String>, subject: &str, next: &str| {
        let mut values = known.iter().filter_map(|(one, it)| Some((one.title(), describe(it)?)));
        let (first, ours) = values.next()?;
        let (other, theirs) = values.find(|(_, value)| *value != ours)?;
        let message = format!("the members differ in {subject}: {ours} on {first}, but {theirs} on {other}");
        Some(Problem::of_cluster(Kind::RestrictionsDiffer, Level::Warning, message, next))
    };
    let differences = [
        compare(
            |it| {
                Some(format!("{} (hash {:016x})", counted(it.revoked_count, "revoked certificate"), it.revoked_digest))
            },
            "their revocation lists",
            "give every member the same lists in the file that tls.crl names",
        ),
        compare(
            |it| Some(it.logs_writes.to_string()),
            "access_log.writes",
            "give every member the same value, and restart the changed nodes",
        ),
        compare(
            |it| it.lifts_login_certificate.map(|lifts| lifts.to_string()),
            "api.insecure_allow_anonymous, which admits the logins without a certificate that etcd refused",
            "give every member the same value, and restart the changed nodes",
        ),
    ];
    differences.into_iter().flatten().collect()
}

/// Returns the node with which the others are compared: the leader, or else the first node that can
/// connect to the most members.
fn reference(all: &[Observation]) -> Option<(&Observation, &Settings)> {
    let known = || all.iter().filter_map(|one| Some((one, settings_of(one)?)));
    let conflicts = |ours: &Settings| known().filter(|(_, theirs)| ours.conflict(theirs).is_some()).count();
    let of_leader = leader(all).and_then(|(leader, _)| Some((leader, settings_of(leader)?)));
    of_leader.or_else(|| known().min_by_key(|(_, ours)| conflicts(ours)))
}

fn settings_of(one: &Observation) -> Option<&Settings> {
    one.member.as_ref().and(one.report.as_ref()?.settings.as_ref())
}
