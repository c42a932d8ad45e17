//! How far back a mistake can be undone.

use super::{Kind, Level, Observation, Problem, leader};
use crate::formats::date;
use crate::proto::operations::{HistoryLimit, HistoryReach};
use serde::Serialize;

/// The extent of the history. The times are seconds since 1970.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
#[non_exhaustive]
pub struct Undo {
    /// The oldest readable revision.
    pub oldest_revision: u64,
    /// The oldest time that names a revision.
    pub oldest_time: Option<u64>,
    /// What has discarded the earlier revisions, if that is known.
    pub limited_by: Option<&'static str>,
    /// The oldest revision that is protected from automatic compaction.
    pub held_revision: Option<u64>,
    /// When that protection expires.
    pub held_until: Option<u64>,
    /// The same facts for people.
    pub summary: String,
}

pub(super) fn reach(all: &[Observation]) -> Option<Undo> {
    let reach = leader(all)?.0.report.as_ref()?.history?;
    let HistoryReach { oldest_revision, oldest_time, held_revision, held_until, .. } = reach;
    let (limited_by, reason) = match reach.limit() {
        HistoryLimit::Unknown => (None, ""),
        HistoryLimit::Client => (Some("client"), ", because a client has compacted the history"),
        HistoryLimit::Age => (Some("compact_age"), ", as set by compact_age"),
        HistoryLimit::Revisions => (Some("compact_revisions"), ", as set by compact_revisions"),
        HistoryLimit::Space => (Some("space"), ", because the disk or the quota was nearly used up"),
    };
    let start = match (oldest_revision, oldest_time) {
        (0, _) => "the first revision".to_owned(),
        (revision, Some(time)) => format!("revision {revision} at {}", date(time)),
        (revision, None) => format!("revision {revision}"),
    };
    let until = held_until.map(|time| format!(" until {}", date(time))).unwrap_or_default();
    let hold = held_revision.map(|revision| format!("; a rollback, diff or export holds revision {revision}{until}"));
    let summary = format!("undo reaches back to {start}{reason}{}", hold.unwrap_or_default());
    Some(Undo { oldest_revision: oldest_revision.max(1), oldest_time, limited_by, held_revision, held_until, summary })
}

/// Returns what a continuous backup has reported about itself.
pub(super) fn backup_problems(all: &[Observation]) -> impl Iterator<Item = Problem> {
    let troubles = || all.iter().filter_map(|one| one.report.as_ref()?.backup_trouble);
    let failing = troubles().filter_map(|trouble| trouble.failing_since).min().map(|since| {
        let message = format!("the continuous backup has been failing since {}", date(since));
        let next = "check `raftkv backup --follow`, for example with journalctl -u raftkv-backup-follow";
        Problem::of_cluster(Kind::BackupFails, Level::Warning, message, next)
    });
    let gap = troubles().filter_map(|trouble| trouble.gap_found).max().map(|found| {
        let message =
            format!("the continuous backup has a gap, so some times before {} cannot be restored", date(found));
        let next = "a new full backup begins automatically; to see what can be restored: raftkv catalog DESTINATION";
        Problem::of_cluster(Kind::BackupGap, Level::Warning, message, next)
    });
    failing.into_iter().chain(gap)
}
