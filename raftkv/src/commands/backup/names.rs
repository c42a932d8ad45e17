//! The names of the files in a destination.
//!
//! | name | file |
//! |---|---|
//! | `STEM.snapshot` | a full backup; the stem is `CLUSTER_TIME_REVISION` |
//! | `STEM.FIRST-LAST.changes` | the log entries with these indexes |
//! | `STEM.head` | how far those changes reach |
//!
//! The first two have the suffix `.age` if they are encrypted.

use backup::Contents;
use jiff::Timestamp;
use std::ops::RangeInclusive;

/// The name of a full backup. Backups are ordered by revision first, because a clock may have been wrong.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(in crate::commands) struct BackupName {
    pub(in crate::commands) cluster: String,
    pub(in crate::commands) revision: u64,
    time: String,
    is_encrypted: bool,
}

/// The role of a file that belongs to a backup.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(in crate::commands) enum Part {
    Full,
    Head,
    Changes(RangeInclusive<u64>),
}

impl BackupName {
    pub(super) fn new(contents: &Contents, is_encrypted: bool) -> BackupName {
        let time = format!("{:.3}", Timestamp::now()).replace(['-', ':'], "");
        BackupName { cluster: contents.cluster.clone(), revision: contents.revision, time, is_encrypted }
    }

    /// Returns the backup to which a file belongs. The name of a head does not say whether it is encrypted.
    fn parse(name: &str) -> Option<(BackupName, Part)> {
        let (plain, is_encrypted) = name.strip_suffix(".age").map_or((name, false), |plain| (plain, true));
        let (stem, part) = match plain.rsplit_once('.')? {
            (stem, "snapshot") => (stem, Part::Full),
            (stem, "head") if !is_encrypted => (stem, Part::Head),
            (rest, "changes") => {
                let (stem, indexes) = rest.rsplit_once('.')?;
                let (first, last) = indexes.split_once('-')?;
                (stem, Part::Changes(first.parse().ok()?..=last.parse().ok()?))
            }
            _ => return None,
        };
        let [cluster, time, revision] = stem.split('_').collect::<Vec<_>>()[..] else { return None };
        let is_time = time.ends_with('Z') && time.bytes().all(|byte| byte.is_ascii_digit() || b"T.Z".contains(&byte));
        let revision = revision.parse().ok().filter(|number: &u64| is_time && number.to_string() == revision)?;
        Some((BackupName { cluster: cluster.to_owned(), revision, time: time.to_owned(), is_encrypted }, part))
    }

    /// Returns when the backup was taken, by the clock of the machine that took it.
    pub(in crate::commands) fn time_ms(&self) -> u64 {
        self.time.parse::<Timestamp>().map_or(0, |time| time.as_millisecond().try_into().unwrap_or(0))
    }

    pub(in crate::commands) fn full(&self) -> String {
        format!("{}.snapshot{}", self.stem(), self.suffix())
    }

    pub(in crate::commands) fn head(&self) -> String {
        format!("{}.head", self.stem())
    }

    pub(in crate::commands) fn changes(&self, indexes: &RangeInclusive<u64>) -> String {
        format!("{}.{:012}-{:012}.changes{}", self.stem(), indexes.start(), indexes.end(), self.suffix())
    }

    pub(in crate::commands) fn stem(&self) -> String {
        format!("{}_{}_{}", self.cluster, self.time, self.revision)
    }

    fn suffix(&self) -> &'static str {
        if self.is_encrypted { ".age" } else { "" }
    }
}

/// The files that a destination has of one backup.
#[derive(Debug, Clone)]
pub(in crate::commands) struct Stored {
    pub(in crate::commands) name: BackupName,
    pub(in crate::commands) has_full: bool,
    pub(in crate::commands) has_head: bool,
    /// In ascending order.
    pub(in crate::commands) changes: Vec<RangeInclusive<u64>>,
}

impl Stored {
    /// Groups the files by backup, oldest first, and ignores all other files.
    pub(in crate::commands) fn list(names: &[String]) -> Vec<Stored> {
        let mut files: Vec<(BackupName, Part)> = names.iter().filter_map(|name| BackupName::parse(name)).collect();
        files.sort_by(|(one, _), (other, _)| one.cmp(other));
        let of_backup = |files: &[(BackupName, Part)]| {
            let has = |wanted: Part| files.iter().any(|(_, part)| *part == wanted);
            let indexes = |(_, part): &(_, Part)| if let Part::Changes(it) = part { Some(it.clone()) } else { None };
            let mut changes: Vec<_> = files.iter().filter_map(indexes).collect();
            changes.sort_by_key(|indexes| (*indexes.start(), *indexes.end()));
            // An encrypted file sorts last.
            let name = files[files.len() - 1].0.clone();
            Stored { name, has_full: has(Part::Full), has_head: has(Part::Head), changes }
        };
        files.chunk_by(|(one, _), (other, _)| one.stem() == other.stem()).map(of_backup).collect()
    }

    /// Returns the names of the files. The head comes last, so that the rest of an interrupted removal keeps its history.
    pub(super) fn files(&self) -> impl Iterator<Item = String> {
        let changes = self.changes.iter().rev().map(|indexes| self.name.changes(indexes));
        self.has_full
            .then(|| self.name.full())
            .into_iter()
            .chain(changes)
            .chain(self.has_head.then(|| self.name.head()))
    }
}
