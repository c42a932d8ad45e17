//! Chooses the history and the backups for a restore.

use super::{Backup, Catalog, Flaw, History};
use std::cmp::Reverse;
use storage::state::Stop;

impl Catalog {
    /// Returns the history that a restore must mean, or `None` if the operator has to say which.
    pub(in crate::commands) fn history_for(&self, stop: Stop) -> Option<&History> {
        let first = self.histories.first()?;
        if self.histories.iter().any(|it| it.cluster() != first.cluster() || it.lineage.root != first.lineage.root) {
            return None;
        }
        let covers = |history: &&History| match stop {
            Stop::Time(time_ms) => history.times_ms().contains(&time_ms),
            Stop::Revision(revision) => history.revisions().contains(&revision),
            Stop::End => false,
        };
        match self.histories.iter().filter(covers).collect::<Vec<_>>()[..] {
            [] => self
                .histories
                .iter()
                .find(|one| self.histories.iter().all(|it| it.name == one.name || one.succeeds(it))),
            [only] => Some(only),
            _ => None,
        }
    }

    /// Returns the flaws of the backups whose history is unknown, and that may be newer than everything in this history.
    /// A restored cluster usually has another name, so `is_any_name` includes the other cluster names.
    pub(in crate::commands) fn losses_after(&self, history: &History, is_any_name: bool) -> impl Iterator<Item = Flaw> {
        let newest = history.backups.last().map(|backup| &backup.files.name);
        let newest_ms = history.backups.iter().map(|backup| backup.files.name.time_ms()).max();
        let last_index = history.backups.iter().filter_map(Backup::last_index).max();
        let is_newer = move |stray: &&Backup| {
            let name = &stray.files.name;
            let is_later = stray.damage.is_some() && Some(name.time_ms()) > newest_ms;
            if name.cluster != history.cluster() {
                return is_later && is_any_name;
            }
            let later_files = stray.files.changes.iter().filter(|indexes| Some(*indexes.end()) > last_index).count();
            // A backup process that dies during an upload may have stored one file that the previous chain lacks.
            let has_later_entries = Some(name) > newest && later_files > usize::from(stray.damage.is_none());
            is_later || has_later_entries || name.revision > *history.revisions().end()
        };
        self.strays.iter().filter(is_newer).filter_map(|stray| stray.damage.clone().or(stray.flaw()))
    }
}

impl History {
    /// Returns the backups that may reach the stop, best first. If all fail, the first one has the best explanation.
    pub(in crate::commands) fn candidates(&self, stop: Stop) -> Vec<&Backup> {
        let all = self.backups.iter().filter(|backup| !self.is_abandoned_attempt(backup));
        let mut begun: Vec<&Backup> = match stop {
            Stop::Time(time_ms) => all.filter(|it| it.is_chain() && it.first_ms() <= time_ms).collect(),
            Stop::Revision(revision) => all.filter(|it| it.files.name.revision <= revision).collect(),
            Stop::End => return furthest(all.collect()),
        };
        let reaches = |backup: &Backup| match stop {
            Stop::Time(time_ms) => backup.last_ms() >= time_ms,
            Stop::Revision(revision) => backup.last_revision() >= revision,
            Stop::End => true,
        };
        // The newest chain may have more than its head says.
        let newest = begun.iter().rfind(|it| it.is_chain()).or(begun.last()).map(|it| it.files.name.clone());
        begun.retain(|it| reaches(it) || Some(&it.files.name) == newest.as_ref());
        begun.sort_by_cached_key(|it| Reverse((reaches(it), it.flaw().is_none(), it.files.name.clone())));
        begun
    }

    /// Returns the latest backup that is later than `best` by the clock, but has lower revisions. A node that is put back
    /// from a copy of its disk keeps its ID, so the backup with the highest revision may have been abandoned. A
    /// backup from after `now_ms` shows only that a clock was wrong.
    pub(in crate::commands) fn setback_after(&self, best: &Backup, now_ms: u64) -> Option<&Backup> {
        let is_setback =
            |it: &&Backup| it.last_ms() > best.last_ms() && it.first_ms() <= now_ms && !it.may_follow(best);
        self.backups.iter().filter(is_setback).max_by_key(|it| it.last_ms())
    }

    /// A chain gets its head last. Until then, another chain has the same changes.
    pub(super) fn is_abandoned_attempt(&self, backup: &Backup) -> bool {
        let repeats = |other: &Backup| {
            other.head.is_some()
                && other.files.name <= backup.files.name
                && other.last_index() >= backup.last_index()
                && other.last_revision() >= backup.last_revision()
        };
        backup.is_chain()
            && !backup.files.has_head
            && self.backups.iter().any(|other| repeats(other) && other.flaw().is_none())
    }

    /// A clock alone may be wrong, and revisions alone do not show that an operator has gone back to the other cluster.
    fn succeeds(&self, other: &History) -> bool {
        self.times_ms().start() >= other.times_ms().end() && self.revisions().start() > other.revisions().end()
    }
}

/// Returns the backups that reach as far as any. Falling back to an older state would hide the loss.
fn furthest(mut all: Vec<&Backup>) -> Vec<&Backup> {
    // Nobody knows how far a chain without a head has reached.
    let open_ended = all.iter().rfind(|it| it.is_chain()).filter(|it| it.head.is_none());
    let best = open_ended.or(all.iter().max_by_key(|it| (it.last_revision(), it.last_ms())));
    let Some(&best) = best else { return all };
    // Changes to users and settings have no revision, and a clock may have been wrong.
    let rivals = all.iter().copied().filter(|it| it.head.is_some() && best.head.is_some());
    let best = rivals.max_by_key(|it| (it.last_revision(), it.last_index())).unwrap_or(best);
    let is_equal = |it: &Backup| {
        it.head.is_some()
            && best.head.is_some()
            && (it.last_revision(), it.last_index()) >= (best.last_revision(), best.last_index())
    };
    all.retain(|it| it.files.name == best.files.name || is_equal(it));
    all.sort_by_cached_key(|it| Reverse((it.flaw().is_none(), it.last_index(), it.files.name.clone())));
    all
}
