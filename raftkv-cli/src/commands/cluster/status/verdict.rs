//! Presents the verdict on a cluster's health, which [`protocol::health`] computes.

use crate::failure::{Code, Failure};
use crate::output::{printable, rough_duration};
use client::{Client, MemberStatus};
use protocol::formats::{date, unix_seconds};
use protocol::health::{Kind, Level, Problem, Verdict, assess};
use std::time::{Duration, SystemTime};

pub(super) const ADD_VOTERS: &str = "raftkv-cli member add NAME --token, until there are three voters";

/// What a command requires of a cluster. Each level includes the previous levels.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Requirement {
    /// A majority commits, and the nodes agree.
    Majority,
    /// Writes that add data are accepted.
    Writes,
    /// All voters work.
    Redundancy,
}

pub(crate) async fn ask(client: &Client, lines: &[MemberStatus]) -> Verdict {
    assess(&client.observe_nodes(lines).await, unix_seconds(SystemTime::now()))
}

/// Returns the first line of `status`, with its next step.
pub(super) fn headline(verdict: &Verdict, lines: &[MemberStatus]) -> String {
    let headline = printable(verdict.headline.as_bytes(), usize::MAX);
    match verdict.failure() {
        Some(failure) if is_refusal(failure) => describe(failure),
        None if verdict.spare == Some(0) && verdict.working == lines.len() => {
            format!("{headline}\n  try: {ADD_VOTERS}")
        }
        // The error that ends the command has the next step for any other failure.
        Some(_) | None => headline,
    }
}

/// Describes what the history and the backups could bring back.
pub(super) fn recovery(verdict: &Verdict) -> impl Iterator<Item = String> {
    last_backup(verdict).into_iter().chain(verdict.undo.as_ref().map(|undo| undo.summary.clone()))
}

/// Describes the latest backup, unless an outage may hide it.
fn last_backup(verdict: &Verdict) -> Option<String> {
    let now = unix_seconds(SystemTime::now());
    // A full backup that is newer than the changes belongs to a timer, so nothing follows the cluster any more.
    if let Some(through) = verdict.backed_up_through.filter(|through| Some(through + 60) >= verdict.last_backup) {
        let age = rough_duration(Duration::from_secs(now.saturating_sub(through)));
        let has_gap = verdict.problems.iter().any(|problem| problem.kind == Kind::BackupGap);
        let which = if has_gap { "except for a gap, the" } else { "all" };
        return Some(format!("{which} changes are backed up until {}, {age} ago", date(through)));
    }
    let Some(stored) = verdict.last_backup else {
        return verdict.failure().is_none_or(is_refusal).then(|| "no backup is on record".to_owned());
    };
    let minutes = now.saturating_sub(stored) / 60;
    let age = rough_duration(Duration::from_secs(minutes * 60));
    let age = if minutes == 0 { "less than a minute".to_owned() } else { age };
    Some(format!("the last backup was stored at {}, {age} ago", date(stored)))
}

/// Returns the problems that neither the summary nor the command's error shows.
pub(super) fn warnings(verdict: &Verdict, has_summary: bool) -> impl Iterator<Item = String> {
    let is_shown = move |problem: &&Problem| problem.level != Level::Failed || (is_refusal(problem) && !has_summary);
    verdict.problems.iter().filter(is_shown).map(describe)
}

/// Describes a problem with its next step. Parts of the text come from the nodes.
pub(crate) fn describe(problem: &Problem) -> String {
    let message = printable(problem.message.as_bytes(), usize::MAX);
    problem.next.as_ref().map_or_else(|| message.clone(), |next| format!("{message}\n  try: {next}"))
}

pub(super) fn check(verdict: &Verdict, required: Requirement, lines: &[MemberStatus]) -> Result<(), Failure> {
    let failure = match verdict.failure().filter(|failure| required >= Requirement::Writes || !is_refusal(failure)) {
        Some(problem) => {
            let code = if problem.kind == Kind::Diverged { Code::Corruption } else { Code::Unavailable };
            Failure { next: problem.next.clone(), ..Failure::new(code, &problem.message) }
        }
        None if required == Requirement::Redundancy && verdict.level >= Level::Degraded => {
            Failure::new(Code::Unavailable, format!("redundancy is lost: {}", verdict.headline))
                .with_next("fix the problems that raftkv-cli status lists")
        }
        None => return Ok(()),
    };
    Err(failure.at(lines.iter().map(|line| line.address.as_str()).collect::<Vec<_>>().join(",")))
}

/// Whether the cluster works, but refuses some writes on purpose.
fn is_refusal(problem: &Problem) -> bool {
    matches!(problem.kind, Kind::Full | Kind::Restricted)
}
