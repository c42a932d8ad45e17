//! The verdict on a cluster's health (`docs/decisions/0023-health.md`).
//!
//! [`assess`] is the only place that decides whether a cluster or a member works. The CLI calls it
//! with its own observations. The nodes call it with the leader's observations, and show the result
//! in `/health`, in the dashboard and in their metrics.

mod cluster;
mod disk;
mod divergence;
mod links;
mod member;
mod settings;
#[cfg(test)]
mod tests;
mod undo;
pub mod usage;

use crate::proto::operations::Observation;
pub use undo::Undo;

use crate::proto::client::StatusReply;
use serde::Serialize;

/// How serious a problem is.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "lowercase")]
#[non_exhaustive]
pub enum Level {
    /// Nothing is wrong.
    Ok,
    /// All voters work, but something needs attention.
    Warning,
    /// A voter does not work.
    Degraded,
    /// The cluster refuses writes, or its nodes have diverged.
    Failed,
}

/// The kinds of problems. `docs/operations/monitoring.md` describes them under their names.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
#[expect(missing_docs, reason = "the manual describes each kind")]
pub enum Kind {
    Diverged,
    NoMajority,
    NoWorkingMajority,
    NoLeader,
    Full,
    Restricted,
    Unreachable,
    NotAMember,
    UnderRepair,
    CutOff,
    DiskFails,
    DiskHangs,
    LostLog,
    SnapshotLoop,
    Behind,
    CannotForward,
    Learner,
    DiskLow,
    BackgroundErrors,
    AccessLogFails,
    BackupOld,
    LeasesHeld,
    Stalled,
    SettingsConflict,
    SettingsDiffer,
    RestrictionsDiffer,
    TimeoutsIgnored,
    DiskSlow,
    SlowLeader,
    CompactsEarly,
    NearLimit,
    Unfit,
    Damaged,
    FileUnusable,
    InodesLow,
    CertificateExpires,
    LinkDown,
    LinkLossy,
    LinkCongested,
    LinkFallback,
    BackupFails,
    BackupGap,
    NotListening,
    Starting,
    Joining,
}

/// One thing that is wrong.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
#[non_exhaustive]
pub struct Problem {
    /// What is wrong.
    pub kind: Kind,
    /// How serious it is.
    pub level: Level,
    /// The member that has the problem, unless it concerns the whole cluster.
    pub node: Option<u64>,
    /// A description for people.
    pub message: String,
    /// The next step, if an operator has to act.
    pub next: Option<String>,
}

/// The health of a cluster.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
#[non_exhaustive]
pub struct Verdict {
    /// The level of the worst problem.
    pub level: Level,
    /// A summary in one line.
    pub headline: String,
    /// The number of voters.
    pub voters: usize,
    /// The number of voters that can acknowledge a write now.
    pub working: usize,
    /// How many more voters may fail, or `None` if writes have stopped.
    pub spare: Option<usize>,
    /// When the latest backup was stored, in seconds since 1970.
    pub last_backup: Option<u64>,
    /// Up to when a continuous backup has stored all changes, in seconds since 1970.
    pub backed_up_through: Option<u64>,
    /// How far back the history reaches, if the leader has said so.
    pub undo: Option<Undo>,
    /// All problems, worst first.
    pub problems: Vec<Problem>,
}

impl Verdict {
    /// Returns the problem that keeps the cluster from accepting writes.
    #[must_use]
    pub fn failure(&self) -> Option<&Problem> {
        self.problems.first().filter(|problem| problem.level == Level::Failed)
    }

    /// Whether the cluster is new, and only waits for its initial members or its first election. A joining node
    /// that knows no member yet sees the same.
    #[must_use]
    pub fn is_starting(&self) -> bool {
        self.failure().is_some_and(|failure| failure.kind == Kind::Starting)
    }

    /// Removes the names and addresses of clients, which only root may see.
    pub fn hide_callers(&mut self) {
        for problem in self.problems.iter_mut().filter(|problem| problem.kind == Kind::NearLimit) {
            problem.next = Some(member::advice_on_shortage(None));
        }
        for problem in self.problems.iter_mut().filter(|problem| problem.kind == Kind::CertificateExpires) {
            problem.next = Some(member::advice_on_expiry(None));
        }
    }
}

impl Problem {
    fn of_cluster(kind: Kind, level: Level, message: impl Into<String>, next: impl Into<String>) -> Problem {
        Problem { kind, level, node: None, message: message.into(), next: Some(next.into()) }
    }
}

/// Assesses a cluster. `now` is in seconds since 1970.
#[must_use]
pub fn assess(all: &[Observation], now: u64) -> Verdict {
    let outage = divergence::find(all).or_else(|| cluster::outage(all));
    let mut problems: Vec<Problem> = all.iter().flat_map(|one| member::problems(one, all, outage.is_some())).collect();
    let voters: Vec<&Observation> = all.iter().filter(|one| one.is_voter()).collect();
    let count_without = |is_counted: &dyn Fn(&Problem) -> bool| {
        let is_affected = |voter: &Observation| {
            problems.iter().any(|it| it.level == Level::Degraded && it.node == voter.id() && is_counted(it))
        };
        voters.iter().filter(|voter| !is_affected(voter)).count()
    };
    let working = count_without(&|_| true);
    // A voter that only fails its own clients still counts toward the quorum.
    let acknowledging = count_without(&|problem| !matches!(problem.kind, Kind::CannotForward | Kind::Unfit));
    let spare = acknowledging.checked_sub(voters.len() / 2 + 1).filter(|_| outage.is_none());
    let failure = outage.or_else(|| match spare {
        None => Some(cluster::too_few_work(acknowledging, voters.len())),
        Some(_) => cluster::refusal(all),
    });
    let last_backup = all.iter().filter_map(|one| one.report.as_ref()?.last_backup).max();
    problems.extend(last_backup.and_then(|stored| cluster::old_backup(stored, now)));
    let backed_up_through = all.iter().filter_map(|one| one.report.as_ref()?.backed_up_through).max();
    // A backup cannot follow a cluster that has no leader.
    problems.extend(
        backed_up_through.filter(|_| spare.is_some()).and_then(|through| cluster::lagging_backup(through, now)),
    );
    problems.extend(undo::backup_problems(all));
    let mut of_links = links::problems(all);
    // A member that is known not to work needs no further explanation for its missing links.
    of_links.retain(|link| {
        link.kind != Kind::LinkDown || !problems.iter().any(|it| it.node == link.node && it.level >= Level::Degraded)
    });
    problems.extend(of_links);
    problems.extend(cluster::held_leases(all));
    problems.extend(cluster::slow_leader(all).into_iter().chain(cluster::early_compaction(all)));
    problems.extend(settings::differences(all).into_iter().chain(settings::different_restrictions(all)));
    problems.extend(failure.clone());
    problems.sort_by_key(|problem| std::cmp::Reverse(problem.level));
    let level = problems.first().map_or(Level::Ok, |worst| worst.level);
    let spare = spare.filter(|_| failure.is_none());
    let count = format!("{working} of {} voters work", voters.len());
    let headline = match (failure, spare) {
        (Some(failure), _) => failure.message,
        (None, Some(0) | None) if working == all.len() => format!("{count}: writes stop if one fails"),
        (None, Some(0) | None) => format!("{count}: writes stop if one more fails"),
        (None, Some(spare)) => format!("{count}: {spare} more may fail before writes stop"),
    };
    let is_disk_low = spare.is_some() && problems.iter().any(|problem| problem.kind == Kind::DiskLow);
    let headline = if is_disk_low { format!("{headline}, and disk space is low") } else { headline };
    Verdict {
        level,
        headline,
        voters: voters.len(),
        working,
        spare,
        last_backup,
        backed_up_through,
        undo: undo::reach(all),
        problems,
    }
}

impl Observation {
    /// Names the node for people.
    #[must_use]
    pub fn title(&self) -> String {
        self.member.as_ref().map_or_else(|| "unknown node".to_owned(), |it| format!("node {} {}", it.id, it.name))
    }

    /// Whether the node is a voter.
    #[must_use]
    pub fn is_voter(&self) -> bool {
        self.member.as_ref().is_some_and(|member| member.kind == "voter")
    }

    /// Whether the node has lost votes or log entries that it had acknowledged, and may not vote yet.
    /// Either the node itself or the membership can report this.
    #[must_use]
    pub fn is_under_repair(&self) -> bool {
        self.status.as_ref().is_some_and(|status| status.under_repair)
            || self.member.as_ref().is_some_and(|member| member.under_repair)
    }

    /// Whether the node is under repair only because it is a learner that has no data yet.
    fn is_joining(&self) -> bool {
        self.is_under_repair() && self.member.as_ref().is_some_and(|it| it.kind == "learner" && !it.under_repair)
    }

    fn is_new(&self) -> bool {
        self.report.as_ref().is_some_and(|report| report.is_new)
    }

    fn id(&self) -> Option<u64> {
        self.member.as_ref().map(|member| member.id)
    }
}

fn statuses(all: &[Observation]) -> impl Iterator<Item = &StatusReply> {
    all.iter().filter_map(|one| one.status.as_ref())
}

/// Returns the leader of the newest term that has one.
fn leader(all: &[Observation]) -> Option<(&Observation, &StatusReply)> {
    let responding = all.iter().filter_map(|one| Some((one, one.status.as_ref()?)));
    responding.filter(|(_, status)| status.role == "leader").max_by_key(|(_, status)| status.term)
}
