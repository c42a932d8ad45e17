//! Chooses a backup in a destination, and applies its changes up to a time
//! (`docs/decisions/0036-continuous-backup.md`).
//!
//! The changes are log entries, so the state machine reproduces the cluster exactly. A restore never continues
//! behind a file that it cannot read.

use crate::commands::backup::chain::{Head, read_changes};
use crate::commands::backup::destination::Destination;
use crate::commands::backup::names::Stored;
use crate::commands::{Failure, tell};
use anyhow::anyhow;
use backup::{ReadError, Reader};
use indicatif::ProgressBar;
use protocol::internal::formats::{Zone, parse_moment, unix_milliseconds};
use protocol::internal::operations::LogEntry;
use raft::{Entry, LogIndex};
use replica::internal::exit::{CORRUPTION, ExitStatus, OTHER, USAGE};
use std::collections::BTreeSet;
use std::ops::RangeInclusive;
use std::path::{Path, PathBuf};
use std::time::SystemTime;
use storage::state::StateMachine;

/// The files that are read at once, because each takes a round trip to an S3 server.
const FILES_AT_ONCE: usize = 4;

pub(super) const WITHOUT_CHANGES: &str =
    "Restoring only this full backup. To apply its changes too, name its directory or bucket, or add --at.";

/// A full backup, and the time up to which its changes are applied.
pub(super) struct PointInTime {
    destination: Destination,
    chosen: Candidate,
    /// `None` means the end of the chain.
    at_ms: Option<u64>,
    /// The end of the previous chain.
    earlier_ms: Option<u64>,
    /// The start of the next chain.
    later_ms: Option<u64>,
    identity: Option<PathBuf>,
    zone: Zone,
}

struct Candidate {
    stored: Stored,
    /// `None` for a backup without changes, and the cause if the head cannot be read.
    head: Option<Result<Head, String>>,
}

impl Candidate {
    fn head(&self) -> Option<&Head> {
        self.head.as_ref()?.as_ref().ok()
    }

    fn first_ms(&self) -> u64 {
        self.head().map_or(self.stored.name.time_ms(), |head| head.from_ms)
    }

    fn last_ms(&self) -> u64 {
        self.head().map_or(self.stored.name.time_ms(), |head| head.through_ms)
    }

    fn last_revision(&self) -> u64 {
        self.head().map_or(self.stored.name.revision, |head| head.revision)
    }
}

impl PointInTime {
    /// `source` is a destination, or a full backup in it.
    pub(super) fn choose(
        source: &str,
        at: Option<&str>,
        identity: Option<&Path>,
        with_role: bool,
    ) -> Result<PointInTime, Failure> {
        let usage = |cause: String| Failure::new(USAGE, anyhow!(cause));
        let zone = Zone::local().map_err(usage)?;
        let (folder, name) = source
            .rsplit_once('/')
            .map_or((".", source), |(folder, name)| (if folder.is_empty() { "/" } else { folder }, name));
        let only = Stored::list(&[name.to_owned()]).pop().map(|it| it.name.head());
        let folder = if only.is_some() { folder } else { source };
        let listed = Destination::open_shared(folder, with_role).and_then(|it| Ok((Stored::list(&it.list()?), it)));
        let hint =
            if Path::new(folder).is_file() { "; --at needs the directory of `raftkv backup --follow`" } else { "" };
        let (mut all, destination) =
            listed.map_err(|cause| usage(format!("cannot list the backups in {folder}: {cause:#}{hint}")))?;
        // Changes without any other file belong to a full backup that was never completed.
        all.retain(|it| (it.has_full || it.has_head) && only.as_ref().is_none_or(|only| *only == it.name.head()));
        let clusters: BTreeSet<&str> = all.iter().map(|it| it.name.cluster.as_str()).collect();
        if clusters.len() > 1 {
            let clusters = Vec::from_iter(clusters).join(", ");
            return Err(usage(format!(
                "{folder} has backups of several clusters ({clusters}); name one of its .snapshot files, and add --at for its changes"
            )));
        }
        if let [named] = &mut all[..]
            && only.is_some()
            && at.is_none()
            && named.has_head
        {
            tell(WITHOUT_CHANGES);
            (named.has_head, named.changes) = (false, Vec::new());
        }
        let read = |stored: Stored| {
            let head = if stored.has_head {
                Some(Head::read(&destination, &stored.name).map_err(|cause| format!("{}: {cause}", stored.name.head())))
            } else {
                (!stored.changes.is_empty()).then(|| Err(format!("{} is missing", stored.name.head())))
            };
            Candidate { stored, head }
        };
        let mut all: Vec<Candidate> =
            all.into_iter().map(read).filter(|it| at.is_none() || it.head.is_some()).collect();
        // A chain gets its head last. Until then, the previous chain has the same changes.
        let reached = all.iter().filter_map(Candidate::head).map(|head| head.index).next_back();
        let is_repeated = |it: &Stored| it.changes.last().is_some_and(|indexes| Some(*indexes.end()) <= reached);
        if all.last().is_some_and(|it| !it.stored.has_head && is_repeated(&it.stored)) {
            all.pop();
        }
        let Some(oldest_ms) = all.iter().map(Candidate::first_ms).min() else {
            let kind =
                if at.is_some() { "backup with changes, which only `raftkv backup --follow` stores" } else { "backup" };
            return Err(usage(format!("{source} has no {kind}")));
        };
        let oldest = format!("the oldest time that can be restored is {}", zone.show_exactly(oldest_ms));
        let at_ms = at.map(|text| parse_moment(text, unix_milliseconds(SystemTime::now()), Some(&zone))).transpose();
        let at_ms = at_ms.map_err(|cause| usage(format!("{cause}; {oldest}")))?;
        let position = match at_ms {
            Some(at_ms) => {
                (0..all.len()).filter(|it| all[*it].first_ms() <= at_ms).max_by_key(|it| all[*it].first_ms())
            }
            // A chain whose head cannot be read may reach further than any other.
            None => (0..all.len()).max_by_key(|it| match &all[*it].head {
                Some(Err(_)) if all[it + 1..].iter().all(|later| later.head.is_none()) => (u64::MAX, 0),
                Some(_) | None => (all[*it].last_revision(), all[*it].last_ms()),
            }),
        };
        let Some(position) = position else {
            return Err(Failure::new(
                OTHER,
                anyhow!("no backup is as old as {}; {oldest}", zone.show(at_ms.unwrap_or(0))),
            ));
        };
        let chosen = all.remove(position);
        let earlier_ms = all[..position].iter().filter(|it| it.stored.has_full).map(Candidate::last_ms).max();
        // Chains overlap, and any later time would choose this chain again.
        let earlier_ms = earlier_ms.map(|last_ms| last_ms.min(chosen.first_ms().saturating_sub(1)));
        let later_ms = all[position..].iter().map(Candidate::first_ms).min();
        let identity = identity.map(Path::to_owned);
        Ok(PointInTime { destination, chosen, at_ms, earlier_ms, later_ms, identity, zone })
    }

    /// Identifies the point, so that a repeated command can be recognized.
    pub(super) fn describe(&self) -> String {
        self.zone.show_exactly(self.at_ms.unwrap_or(self.chosen.last_ms()))
    }

    pub(super) fn open(&self) -> Result<Reader, Failure> {
        let name = self.chosen.stored.name.full();
        if !self.chosen.stored.has_full {
            return Err(self.stop(CORRUPTION, &format!("{name} is missing"), self.earlier_ms));
        }
        let input = self.destination.reader(&name).map_err(ReadError::Io);
        input
            .and_then(|input| Reader::of(input, self.identity.as_deref()))
            .map_err(|cause| self.unreadable_backup(&cause))
    }

    pub(super) fn unreadable_backup(&self, cause: &ReadError) -> Failure {
        self.unreadable(&self.chosen.stored.name.full(), cause, self.earlier_ms)
    }

    /// Applies the changes. Returns the time at which the cluster had the resulting state.
    pub(super) fn replay(&self, machine: &mut StateMachine, bar: &ProgressBar) -> Result<u64, Failure> {
        let mut reached_ms = self.chosen.first_ms();
        let files = contiguous(&self.chosen.stored.changes, machine.applied().index.0);
        bar.set_style(indicatif::ProgressStyle::with_template("{wide_bar} {pos} of {len} files {msg}")?);
        bar.set_length(files.len() as u64);
        bar.set_position(0);
        for group in files.chunks(FILES_AT_ONCE) {
            for (indexes, read) in group.iter().zip(self.read(group)) {
                let name = self.chosen.stored.name.changes(indexes);
                let entries = match read {
                    Ok(entries) => entries,
                    Err(cause) => {
                        let last_ms = self.last_restorable(machine, reached_ms);
                        return self.at_most(last_ms).ok_or_else(|| self.unreadable(&name, &cause, last_ms));
                    }
                };
                let is_over = self.apply(machine, *indexes.start(), entries, &mut reached_ms);
                let last_ms = self.last_restorable(machine, reached_ms);
                if is_over.map_err(|cause| self.stop(CORRUPTION, &format!("{name}: {cause}"), last_ms))? {
                    return Ok(self.at_ms.unwrap_or(reached_ms));
                }
                bar.inc(1);
            }
        }
        self.check_end(machine.applied().index.0, self.last_restorable(machine, reached_ms))
    }

    /// Returns the last time that can be restored if no further entry can be applied.
    fn last_restorable(&self, machine: &StateMachine, reached_ms: u64) -> Option<u64> {
        let has_begun = self.chosen.head().is_none_or(|head| machine.applied().index.0 >= head.from_index);
        has_begun.then_some(reached_ms).or(self.earlier_ms)
    }

    /// Returns the chosen time, unless it is after this one.
    fn at_most(&self, last_ms: Option<u64>) -> Option<u64> {
        self.at_ms.filter(|at_ms| Some(*at_ms) <= last_ms)
    }

    /// Tells which point was restored.
    pub(super) fn report(&self, time_ms: u64, revision: u64) {
        tell(&format!("At {}, the cluster was at revision {revision}.", self.zone.show(time_ms)));
        if self.chosen.head.is_none() {
            tell("This is a full backup. No later changes were applied.");
        }
    }

    fn read(&self, files: &[RangeInclusive<u64>]) -> Vec<Result<Vec<LogEntry>, ReadError>> {
        let runtime = tokio::runtime::Handle::try_current().ok();
        let read = |indexes| {
            let _context = runtime.as_ref().map(tokio::runtime::Handle::enter);
            read_changes(&self.destination, &self.chosen.stored.name.changes(indexes), self.identity.as_deref())
        };
        std::thread::scope(|scope| {
            let threads: Vec<_> = files.iter().map(|indexes| scope.spawn(move || read(indexes))).collect();
            threads.into_iter().map(|thread| thread.join().expect("reading a file does not panic")).collect()
        })
    }

    /// Applies the entries of one file. Returns whether one of them is after the chosen time.
    fn apply(
        &self,
        machine: &mut StateMachine,
        first: u64,
        entries: Vec<LogEntry>,
        reached_ms: &mut u64,
    ) -> anyhow::Result<bool> {
        let (mut last, mut run, mut latest_ms, mut is_over) =
            (machine.applied(), Vec::<Entry>::new(), *reached_ms, false);
        for (index, entry) in (first..).map(LogIndex).zip(entries).filter(|(index, _)| *index > machine.applied().index)
        {
            is_over = self.at_ms.is_some_and(|at_ms| entry.time_ms > at_ms);
            if is_over {
                break;
            }
            latest_ms = latest_ms.max(entry.time_ms);
            let entry = entry.into_entry(index).filter(|entry| index == last.index.next() && entry.term >= last.term);
            run.push(entry.ok_or_else(|| anyhow!("entry {index} does not continue the backup"))?);
            last = run[run.len() - 1].position();
        }
        machine.apply_all(&run, &mut Vec::new())?;
        *reached_ms = latest_ms;
        Ok(is_over)
    }

    /// Decides whether the chain has everything up to the chosen time, after its last contiguous entry.
    fn check_end(&self, applied: u64, last_ms: Option<u64>) -> Result<u64, Failure> {
        let Candidate { stored, head } = &self.chosen;
        if let Some(at_ms) = self.at_most(last_ms) {
            return Ok(at_ms);
        }
        let next = stored.changes.iter().map(|indexes| *indexes.start()).find(|first| *first > applied);
        let last_missing =
            next.map(|first| first - 1).or(self.chosen.head().map(|head| head.index).filter(|last| *last > applied));
        if let Some(last) = last_missing {
            // The first file also has some entries of the full backup.
            let previous = stored.changes.iter().map(|indexes| *indexes.end()).filter(|end| *end <= applied).max();
            let first = previous.or(self.chosen.head().map(|head| head.start)).unwrap_or(applied) + 1;
            let cause =
                format!("{} is missing, or several files with these entries are", stored.name.changes(&(first..=last)));
            return Err(self.stop(CORRUPTION, &cause, last_ms));
        }
        if let Some(Err(cause)) = head {
            return Err(self.stop(CORRUPTION, &format!("{cause}, so later changes may be missing too"), last_ms));
        }
        let through_ms = self.chosen.last_ms().max(last_ms.unwrap_or(0));
        match (self.at_ms, self.later_ms) {
            (Some(at_ms), later_ms) if at_ms > through_ms => {
                let until = later_ms.map(|it| format!("; the backups continue at {}", self.zone.show_exactly(it)));
                let cause = format!("no backup reaches {}{}", self.zone.show(at_ms), until.unwrap_or_default());
                Err(self.stop(OTHER, &cause, Some(through_ms)))
            }
            (at_ms, _) => Ok(at_ms.unwrap_or(through_ms)),
        }
    }

    fn unreadable(&self, name: &str, cause: &ReadError, last_ms: Option<u64>) -> Failure {
        if cause.is_damage() {
            return self.stop(CORRUPTION, &format!("{name}: {cause}"), last_ms);
        }
        Failure::new(
            if matches!(cause, ReadError::Io(_) | ReadError::Unpack { .. }) { OTHER } else { USAGE },
            anyhow!("{name}: {cause}"),
        )
    }

    fn stop(&self, status: ExitStatus, cause: &str, last_ms: Option<u64>) -> Failure {
        let next = last_ms.map_or("no earlier time can be restored either".to_owned(), |last_ms| {
            let last = self.zone.show_exactly(last_ms);
            format!("the last time that can be restored is {last}\n  try: the same command with --at {last}")
        });
        Failure::new(status, anyhow!("{cause}; nothing was restored, and {next}"))
    }
}

/// Returns the files that continue the log after `applied`, up to the first gap. Files overlap if a follower
/// was interrupted, or if there were two.
fn contiguous(files: &[RangeInclusive<u64>], mut applied: u64) -> Vec<RangeInclusive<u64>> {
    let (mut chosen, mut rest) = (Vec::new(), files);
    loop {
        let (reaching, later) = rest.split_at(rest.partition_point(|indexes| *indexes.start() <= applied + 1));
        let longest = reaching.iter().filter(|indexes| *indexes.end() > applied).max_by_key(|indexes| indexes.end());
        let Some(next) = longest else { return chosen };
        chosen.push(next.clone());
        (applied, rest) = (*next.end(), later);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn overlapping_files_are_followed_up_to_the_first_gap() {
        let files = [1..=3, 4..=9, 4..=12, 10..=11, 12..=20, 13..=15, 22..=30];
        assert_eq!(contiguous(&files, 5), [4..=12, 12..=20]);
        assert_eq!(contiguous(&files, 21), [22..=30]);
        assert!(contiguous(&files, 20).is_empty());
    }
}
