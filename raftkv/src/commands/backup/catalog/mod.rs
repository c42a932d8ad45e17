//! What the files of a destination can restore (`docs/decisions/0044-catalog.md`).
//!
//! [`Catalog::of`] groups the backups into histories. The backup process, retention, `restore` and `catalog` all
//! take their decisions from the result. This folder does no I/O; `inventory.rs` reads a destination for it.

mod choice;
pub(super) mod gaps;
pub(in crate::commands) mod replay;
mod retention;
#[cfg(test)]
mod tests;

use super::chain::Head;
use super::names::Stored;
use backup::{Lineage, ReadError};
use replica::errors::exit::{CORRUPTION, ExitStatus, OTHER};
use std::collections::BTreeMap;
use std::ops::RangeInclusive;

/// The timers of two nodes can name their backups this much out of order.
const NAMING_DELAY_MS: u64 = 600_000;

/// All backups of a destination.
#[derive(Debug, Default)]
pub(in crate::commands) struct Catalog {
    pub(in crate::commands) histories: Vec<History>,
    /// The backups whose history is unknown, because neither their head nor their full backup can be read.
    pub(in crate::commands) strays: Vec<Backup>,
}

/// The backups of one cluster, from its creation or restore on.
#[derive(Debug, Clone)]
pub(in crate::commands) struct History {
    /// What `--history` takes.
    pub(in crate::commands) name: String,
    pub(in crate::commands) lineage: Lineage,
    /// At least one, oldest first.
    pub(in crate::commands) backups: Vec<Backup>,
}

/// A full backup with its changes, as far as they exist.
#[derive(Debug, Clone)]
pub(in crate::commands) struct Backup {
    pub(in crate::commands) files: Stored,
    pub(in crate::commands) head: Option<Head>,
    pub(in crate::commands) lineage: Option<Lineage>,
    /// A file that exists, but cannot be read.
    pub(in crate::commands) damage: Option<Flaw>,
}

/// A file that keeps a backup from being restored.
#[derive(Debug, Clone)]
pub(in crate::commands) struct Flaw {
    pub(in crate::commands) cause: String,
    /// The file may be intact, because the destination has not delivered it.
    pub(in crate::commands) is_inaccessible: bool,
}

/// Times and revisions that can all be restored.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(in crate::commands) struct Period {
    pub(in crate::commands) times_ms: RangeInclusive<u64>,
    pub(in crate::commands) revisions: RangeInclusive<u64>,
    /// Otherwise the period is a single full backup.
    pub(in crate::commands) is_continuous: bool,
}

impl Catalog {
    /// Groups backups by their history.
    pub(in crate::commands) fn of(mut backups: Vec<Backup>) -> Catalog {
        let mut catalog = Catalog::default();
        backups.sort_by_cached_key(|backup| (backup.first_ms(), backup.files.name.clone()));
        for backup in backups {
            catalog.add(backup);
        }
        catalog.join_upgraded();
        let mut unnamed: BTreeMap<String, u32> = BTreeMap::new();
        for history in &mut catalog.histories {
            history.backups.sort_by(|one, other| one.files.name.cmp(&other.files.name));
            history.name = if history.lineage.id == 0 {
                let count = unnamed.entry(history.cluster().to_owned()).or_default();
                *count += 1;
                format!("{}.{count}", history.cluster())
            } else {
                format!("{:016x}", history.lineage.id)
            };
        }
        catalog
    }

    pub(in crate::commands) fn backups(&self) -> impl Iterator<Item = &Backup> {
        self.histories.iter().flat_map(|history| &history.backups).chain(&self.strays)
    }

    /// Returns the flaws of all backups, except for the remains of failed attempts.
    pub(in crate::commands) fn flaws(&self) -> Vec<Flaw> {
        let lost = self.histories.iter().filter(|it| self.is_newest(it)).flat_map(|it| self.losses_after(it, false));
        let of_strays = self.strays.iter().filter_map(|stray| stray.damage.clone()).chain(lost);
        let mut all: Vec<Flaw> = self.histories.iter().flat_map(History::flaws).chain(of_strays).collect();
        all.sort_by(|one, other| one.cause.cmp(&other.cause));
        all.dedup_by(|one, other| one.cause == other.cause);
        all
    }

    /// Returns the highest revision of any backup with this cluster name or this origin.
    pub(in crate::commands) fn known_revision(&self, cluster: &str, lineage: Lineage) -> u64 {
        let is_related = |backup: &&Backup| {
            backup.files.name.cluster == cluster || backup.lineage.is_some_and(|it| it.root == lineage.root)
        };
        self.backups().filter(is_related).map(Backup::last_revision).max().unwrap_or(0)
    }

    /// Returns the newest chain that this cluster may have written.
    pub(in crate::commands) fn newest_chain(&self, cluster: &str, lineage: Lineage) -> Option<&Backup> {
        let is_own = |backup: &&Backup| {
            backup.files.name.cluster == cluster
                && backup.head.is_some_and(|head| backup.may_lead_to(&head.lineage, &lineage))
        };
        self.backups().filter(is_own).max_by_key(|backup| (backup.first_ms(), &backup.files.name))
    }

    /// Whether no history with the same cluster name has a higher revision.
    fn is_newest(&self, history: &History) -> bool {
        let mut namesakes = self.histories.iter().filter(|it| it.cluster() == history.cluster());
        namesakes.all(|it| it.revisions().end() <= history.revisions().end())
    }

    /// Without an ID, only a revision that goes back reveals another history.
    fn add(&mut self, backup: Backup) {
        let Some(lineage) = backup.lineage else { return self.strays.push(backup) };
        let fits = |history: &&mut History| {
            history.cluster() == backup.files.name.cluster
                && history.lineage == lineage
                && (lineage.id != 0 || history.backups.iter().all(|earlier| backup.may_follow(earlier)))
        };
        match self
            .histories
            .iter_mut()
            .filter(fits)
            .max_by_key(|history| history.backups.last().map(Backup::last_revision))
        {
            Some(history) => history.backups.push(backup),
            None => self.histories.push(History { name: String::new(), lineage, backups: vec![backup] }),
        }
    }

    /// Gives a history the backups from before it had an ID, if they fit only each other.
    fn join_upgraded(&mut self) {
        let fits = |&(old, new): &(usize, usize)| {
            let [old, new] = [old, new].map(|position| &self.histories[position]);
            old.lineage.id == 0
                && new.lineage.id != 0
                && old.cluster() == new.cluster()
                && old.backups.iter().all(|earlier| new.continues(earlier, &old.lineage))
        };
        let all = 0..self.histories.len();
        let pairs: Vec<_> = all.clone().flat_map(|old| all.clone().map(move |new| (old, new))).filter(fits).collect();
        for &(old, new) in &pairs {
            if pairs.iter().filter(|pair| pair.0 == old || pair.1 == new).count() == 1 {
                let backups = std::mem::take(&mut self.histories[old].backups);
                self.histories[new].backups.extend(backups);
            }
        }
        self.histories.retain(|history| !history.backups.is_empty());
    }
}

impl History {
    pub(in crate::commands) fn cluster(&self) -> &str {
        &self.backups[0].files.name.cluster
    }

    /// Returns everything that can certainly be restored, oldest first.
    pub(in crate::commands) fn periods(&self) -> Vec<Period> {
        periods_of(&self.backups)
    }

    /// Returns the flaws of the incomplete backups, except for the remains of a failed attempt.
    pub(in crate::commands) fn flaws(&self) -> impl Iterator<Item = Flaw> {
        self.backups.iter().filter(|it| !self.is_abandoned_attempt(it)).filter_map(Backup::flaw)
    }

    /// Whether a backup without an ID can be from before this history got its ID.
    fn continues(&self, earlier: &Backup, lineage: &Lineage) -> bool {
        earlier.may_lead_to(lineage, &self.lineage)
            && self.backups.iter().all(|it| earlier.first_ms() <= it.last_ms())
            && (earlier.last_revision() <= self.lineage.identified_at
                || self.backups.iter().all(|it| it.may_follow(earlier)))
    }

    /// The first and the last time of any backup, which may have gaps between them.
    pub(in crate::commands) fn times_ms(&self) -> RangeInclusive<u64> {
        self.extent(Backup::first_ms, Backup::last_ms)
    }

    pub(in crate::commands) fn revisions(&self) -> RangeInclusive<u64> {
        self.extent(|backup| backup.files.name.revision, Backup::last_revision)
    }

    fn extent(&self, first: fn(&Backup) -> u64, last: fn(&Backup) -> u64) -> RangeInclusive<u64> {
        self.backups.iter().map(first).min().unwrap_or(0)..=self.backups.iter().map(last).max().unwrap_or(0)
    }
}

impl Backup {
    pub(in crate::commands) fn is_chain(&self) -> bool {
        self.files.has_head || !self.files.changes.is_empty()
    }

    pub(in crate::commands) fn first_ms(&self) -> u64 {
        self.head.map_or_else(|| self.files.name.time_ms(), |head| head.from_ms)
    }

    /// The time that the backup reaches if it has no flaw.
    pub(in crate::commands) fn last_ms(&self) -> u64 {
        self.head.map_or_else(|| self.first_ms(), |head| head.through_ms)
    }

    pub(in crate::commands) fn last_revision(&self) -> u64 {
        self.head.map_or(self.files.name.revision, |head| head.revision)
    }

    /// Returns the first file that is missing or unreadable.
    pub(in crate::commands) fn flaw(&self) -> Option<Flaw> {
        self.flaw_after(self.head.map_or(u64::MAX, |head| head.start))
    }

    /// Whether this is a chain that lacks some of its changes, so that only its beginning can be restored.
    pub(in crate::commands) fn has_gap(&self) -> bool {
        self.files.has_full && self.head.is_some() && self.damage.is_none() && self.flaw().is_some()
    }

    /// Like [`flaw`](Backup::flaw), if the entries up to this index are not needed.
    fn flaw_after(&self, index: u64) -> Option<Flaw> {
        let Stored { name, changes, has_full, .. } = &self.files;
        if !has_full {
            return Some(Flaw::missing(&name.full(), ""));
        }
        let reached = self.changes_after(index).last().map_or(index, |indexes| *indexes.end());
        let next = changes.iter().map(|indexes| *indexes.start()).find(|first| *first > reached);
        if let Some(last) =
            next.map(|first| first - 1).or(self.head.map(|head| head.index).filter(|last| *last > reached))
        {
            // The first file also has some entries of the full backup.
            let previous = changes.iter().map(|indexes| *indexes.end()).filter(|end| *end <= reached).max();
            let first = previous.or(self.head.map(|head| head.start)).unwrap_or(reached) + 1;
            return Some(Flaw::missing(&name.changes(&(first..=last)), ", or several files with these entries are"));
        }
        let lacks_head = self.is_chain() && self.head.is_none();
        self.damage.clone().or(lacks_head.then(|| Flaw::missing(&name.head(), ", so later changes may be missing too")))
    }

    /// Returns the files that continue the log after an index, up to the first gap. Files overlap if a backup process
    /// was interrupted, or if there were two.
    fn changes_after(&self, mut index: u64) -> Vec<RangeInclusive<u64>> {
        let mut chosen = Vec::new();
        let mut rest = &self.files.changes[..];
        loop {
            let (reaching, later) = rest.split_at(rest.partition_point(|it| *it.start() <= index.saturating_add(1)));
            let longest = reaching.iter().filter(|indexes| *indexes.end() > index).max_by_key(|indexes| indexes.end());
            let Some(next) = longest else { return chosen };
            chosen.push(next.clone());
            index = *next.end();
            rest = later;
        }
    }

    /// The last entry that the backup has, or should have.
    fn last_index(&self) -> Option<u64> {
        self.files.changes.iter().map(|indexes| *indexes.end()).chain(self.head.map(|head| head.index)).max()
    }

    /// Whether this backup, which has the lineage `own`, can belong to the history `later`. A backup process of version
    /// 0.2 extends its chain past the upgrade without recording the ID, so only the start of a chain has to precede
    /// the ID. But a cluster that had its ID before its first write was never upgraded.
    fn may_lead_to(&self, own: &Lineage, later: &Lineage) -> bool {
        later.continues(own, if later.identified_at > 1 { self.files.name.revision } else { self.last_revision() })
    }

    fn may_follow(&self, earlier: &Backup) -> bool {
        let delay_ms = if self.head.is_some() && earlier.head.is_some() { 0 } else { NAMING_DELAY_MS };
        let revision = self.files.name.revision;
        // A chain continues for a while after its successor has begun, but its last revision has a time too.
        (revision >= earlier.files.name.revision || self.first_ms() <= earlier.first_ms() + delay_ms)
            && (self.last_revision() >= earlier.last_revision() || self.first_ms() <= earlier.last_ms() + delay_ms)
    }
}

impl Flaw {
    pub(in crate::commands) fn unreadable(file: &str, cause: &ReadError) -> Flaw {
        Flaw { cause: format!("{file}: {cause}"), is_inaccessible: !cause.is_damage() }
    }

    fn missing(file: &str, detail: &str) -> Flaw {
        Flaw { cause: format!("{file} is missing{detail}"), is_inaccessible: false }
    }

    /// The exit code of a command that fails because of this file.
    pub(in crate::commands) fn status(&self) -> ExitStatus {
        if self.is_inaccessible { OTHER } else { CORRUPTION }
    }
}

fn periods_of<'b>(backups: impl IntoIterator<Item = &'b Backup>) -> Vec<Period> {
    let of_backup = |backup: &Backup| Period {
        times_ms: backup.first_ms()..=backup.last_ms(),
        revisions: backup.files.name.revision
            ..=backup.head.and_then(|head| head.through_revision).unwrap_or(backup.last_revision()),
        is_continuous: backup.is_chain(),
    };
    let mut periods: Vec<Period> =
        backups.into_iter().filter(|backup| backup.flaw().is_none()).map(of_backup).collect();
    periods.sort_by_key(|period| (*period.times_ms.start(), !period.is_continuous));
    let join = |one: &RangeInclusive<u64>, other: &RangeInclusive<u64>| {
        *one.start().min(other.start())..=*one.end().max(other.end())
    };
    periods.dedup_by(|later, earlier| {
        let overlaps = earlier.is_continuous
            && earlier.times_ms.contains(later.times_ms.start())
            && later.revisions.start() <= earlier.revisions.end();
        if overlaps {
            earlier.times_ms = join(&earlier.times_ms, &later.times_ms);
            earlier.revisions = join(&earlier.revisions, &later.revisions);
        }
        overlaps
    });
    periods
}
