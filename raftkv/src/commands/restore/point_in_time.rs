//! Restores a state from a destination. It tries each backup that the catalog suggests, and explains a failure.

use super::later::LaterBackups;
use super::source::Selection;
use crate::commands::backup::catalog::replay::{Obstacle, Replayed};
use crate::commands::backup::catalog::{Backup, Catalog, History, Period};
use crate::commands::backup::chain::read_changes;
use crate::commands::backup::destination::{Destination, concurrently};
use crate::commands::backup::list::{self, inaccessible, title};
use crate::commands::backup::names::{BackupName, Stored};
use crate::commands::{Failure, progress_bar, tell};
use anyhow::{Context, anyhow};
use backup::{Contents, ReadError, Reader};
use indicatif::ProgressStyle;
use protocol::formats::{Zone, date, parse_moment, unix_milliseconds};
use replica::errors::exit::{CORRUPTION, OTHER, UNSAFE, USAGE};
use std::fs;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::SystemTime;
use storage::state::{ReplayError, RocksEngine, RocksOptions, StateError, StateMachine, Stop};

pub(super) const WITHOUT_CHANGES: &str =
    "Restoring only this full backup. To apply its changes too, name its directory or bucket, or add --at.";

/// A state in a destination, and the backups that may lead to it.
pub(super) struct PointInTime {
    destination: Arc<Destination>,
    /// At least one, best first.
    candidates: Vec<Backup>,
    stop: Stop,
    /// All backups of the same history, even if the operator has named one of them.
    history: History,
    /// What the operator can choose instead.
    periods: Vec<Period>,
    /// The highest revision that the destination has of this cluster.
    pub(super) known_revision: u64,
    identity: Option<PathBuf>,
    zone: Zone,
}

impl PointInTime {
    /// `source` is a destination, or a full backup in it.
    pub(super) fn choose(source: &str, selection: &Selection) -> Result<PointInTime, Failure> {
        let zone = Zone::local().map_err(usage)?;
        let now_ms = unix_milliseconds(SystemTime::now());
        let (folder, name) = source
            .rsplit_once('/')
            .map_or((".", source), |(folder, name)| (if folder.is_empty() { "/" } else { folder }, name));
        let only = Stored::list(&[name.to_owned()]).pop().map(|it| it.name);
        let (destination, whole) = list::open(if only.is_some() { folder } else { source }, selection.instance_role)?;
        let single = only.map(|name| single_backup(&whole, &name, selection)).transpose()?;
        let catalog = single.as_ref().unwrap_or(&whole);
        let oldest = |backups: &mut dyn Iterator<Item = &Backup>| match backups
            .filter(|it| it.is_chain())
            .map(Backup::first_ms)
            .min()
        {
            Some(oldest_ms) => Ok(format!("the oldest time that can be restored is {}", zone.show_exactly(oldest_ms))),
            None => Err(usage(format!(
                "{source} has no backup with changes, which only `raftkv backup --follow` stores; omit --at for the \
                 newest full backup, or choose one from `raftkv catalog` with --rev"
            ))),
        };
        let stop = match selection.at.as_ref().map(|text| parse_moment(text, now_ms, Some(&zone))) {
            Some(Ok(time_ms)) => Stop::Time(time_ms),
            Some(Err(cause)) => return Err(usage(format!("{cause}; {}", oldest(&mut catalog.backups())?))),
            None => selection.rev.map_or(Stop::End, Stop::Revision),
        };
        let history = choose_history(catalog, selection.history.as_deref(), stop, &zone)?;
        let candidates: Vec<Backup> = history.candidates(stop).into_iter().cloned().collect();
        if candidates.is_empty() {
            let cause = if let Stop::Time(time_ms) = stop {
                format!("{}; {}", zone.show(time_ms), oldest(&mut history.backups.iter())?)
            } else {
                format!("that revision; the oldest revision that can be restored is {}", history.revisions().start())
            };
            let others =
                if catalog.histories.len() > 1 { " in this history; `raftkv catalog` lists the others" } else { "" };
            return Err(Failure::new(OTHER, anyhow!("no backup is as old as {cause}{others}")));
        }
        if let Some(later) = history.setback_after(&candidates[0], now_ms).filter(|_| stop == Stop::End) {
            return Err(setback(later, &candidates[0], &zone));
        }
        let known_revision = whole.known_revision(history.cluster(), history.lineage);
        let identity = selection.identity.clone();
        let periods = history.periods();
        let has_best = |it: &&History| it.backups.iter().any(|backup| backup.files.name == candidates[0].files.name);
        let history = whole.histories.iter().find(has_best).unwrap_or(history).clone();
        Ok(PointInTime {
            destination: destination.into(),
            candidates,
            stop,
            history,
            periods,
            known_revision,
            identity,
            zone,
        })
    }

    pub(super) fn later_backups(&self) -> LaterBackups {
        LaterBackups {
            destination: self.destination.clone(),
            history: self.history.clone(),
            identity: self.identity.clone(),
            restored: self.candidates[0].files.name.stem(),
            is_whole: self.stop == Stop::End && self.candidates[0].is_chain(),
        }
    }

    /// Identifies the point, so that a repeated command can be recognized.
    pub(super) fn describe(&self) -> String {
        match self.stop {
            Stop::Time(time_ms) => self.zone.show_exactly(time_ms),
            Stop::Revision(revision) => format!("revision {revision}"),
            Stop::End => self.zone.show_exactly(self.candidates[0].last_ms()),
        }
    }

    /// Describes the best full backup that can be opened.
    pub(super) fn contents(&self) -> Result<Contents, Failure> {
        self.first_success(|backup| Ok(self.open(backup)?.header().contents.clone()))
    }

    /// Fills an empty directory with the state, and describes that state.
    pub(super) fn unpack(&self, folder: &Path) -> Result<Contents, Failure> {
        self.first_success(|backup| {
            fs::remove_dir_all(folder).and_then(|()| fs::create_dir(folder))?;
            self.attempt(backup, folder)
        })
    }

    /// A refusal is final, because an older backup may not know why the time is uncertain.
    fn first_success<T>(&self, attempt: impl Fn(&Backup) -> Result<T, Failure>) -> Result<T, Failure> {
        let is_final = |outcome: &Result<T, Failure>| outcome.as_ref().err().is_none_or(|it| it.status == UNSAFE);
        let first = attempt(&self.candidates[0]);
        if is_final(&first) {
            return first;
        }
        let announce =
            |it: &&Backup| tell(&format!("The best backup cannot be used. Trying {}.", it.files.name.full()));
        self.candidates[1..].iter().inspect(announce).map(attempt).find(is_final).unwrap_or(first)
    }

    fn open(&self, backup: &Backup) -> Result<Reader, Failure> {
        if let Some(flaw) = backup.flaw().filter(|_| !backup.files.has_full) {
            return Err(self.explain(backup, Obstacle::Flaw(flaw), None));
        }
        let input = self.destination.reader(&backup.files.name.full()).map_err(ReadError::Io);
        input
            .and_then(|input| Reader::of(input, self.identity.as_deref()))
            .map_err(|cause| self.unreadable(backup, cause))
    }

    fn attempt(&self, backup: &Backup, folder: &Path) -> Result<Contents, Failure> {
        let reader = self.open(backup)?;
        let contents = reader.header().contents.clone();
        let bar = progress_bar(reader.header().file_bytes());
        reader.unpack(folder, |bytes| bar.set_position(bytes)).map_err(|cause| self.unreadable(backup, cause))?;
        let engine = RocksEngine::open(folder, &RocksOptions::SMALL).map_err(StateError::from);
        let mut machine = engine.and_then(StateMachine::open_existing).context("cannot open the full backup")?;
        bar.set_style(ProgressStyle::with_template("{wide_bar} {pos} of {len} files")?);
        let replayed = backup.replay(&self.history, &mut machine, self.stop, |files| {
            bar.set_length(files.len() as u64);
            bar.set_position(0);
            concurrently(files, |it| read_changes(&self.destination, &backup.files.name, it, self.identity.as_deref()))
                .inspect(|_| bar.inc(1))
        });
        drop(bar);
        let Replayed { time_ms, obstacle } =
            replayed.map_err(|error| self.explain(backup, Obstacle::Inexact(error), None))?;
        let revision = machine.revision();
        if let Some(obstacle) = obstacle {
            return Err(self.explain(backup, obstacle, Some((time_ms, revision))));
        }
        machine.flush(true).context("cannot store the changes")?;
        tell(&format!("At {}, the cluster was at revision {revision}.", self.zone.show(time_ms)));
        if !backup.is_chain() {
            tell("This is a full backup. No later changes were applied.");
        }
        Ok(Contents { revision, created: date(time_ms / 1000), ..contents })
    }

    fn unreadable(&self, backup: &Backup, cause: ReadError) -> Failure {
        self.explain(backup, Obstacle::Unreadable(backup.files.name.full(), cause), None)
    }

    /// `reached` has the time and the revision up to which this backup is good.
    fn explain(&self, backup: &Backup, obstacle: Obstacle, reached: Option<(u64, u64)>) -> Failure {
        let (status, cause) = match obstacle {
            Obstacle::Unreadable(name, cause) if !cause.is_damage() => return inaccessible(&name, &cause),
            Obstacle::Unreadable(name, cause) => (CORRUPTION, format!("{name}: {cause}")),
            Obstacle::Flaw(flaw) => (flaw.status(), flaw.cause),
            Obstacle::Overtaken(revision) => {
                let cause = format!("the changes of {} end before a later full backup", backup.files.name.full());
                let next = format!("the same command with --rev {revision}");
                return Failure::new(UNSAFE, anyhow!("{cause}; nothing was restored\n  try: {next}"));
            }
            Obstacle::TooShort => {
                let later = self.periods.iter().find(|period| *period.times_ms.start() > backup.last_ms());
                let later = later
                    .map(|it| format!("; the backups continue at {}", self.zone.show_exactly(*it.times_ms.start())));
                (OTHER, format!("no backup reaches {}{}", self.describe(), later.unwrap_or_default()))
            }
            Obstacle::Inexact(error @ (ReplayError::Discontinuous(_) | ReplayError::State(_))) => {
                (CORRUPTION, format!("the changes of {} cannot be applied: {error}", backup.files.name.full()))
            }
            Obstacle::Inexact(
                error @ (ReplayError::TooNew(revision)
                | ReplayError::MaybeTooNew(revision)
                | ReplayError::Uncertain(revision, _)
                | ReplayError::Indivisible(revision)
                | ReplayError::Migrating(revision)
                | ReplayError::BeforeMigration(revision)),
            ) => {
                let next = format!("the same command with --rev {revision}, or with another revision");
                let status = if matches!(error, ReplayError::TooNew(_)) { OTHER } else { UNSAFE };
                return Failure::new(status, anyhow!("{error}; nothing was restored\n  try: {next}"));
            }
        };
        Failure::new(status, anyhow!("{cause}; nothing was restored, and {}", self.alternative(backup, reached)))
    }

    fn alternative(&self, backup: &Backup, reached: Option<(u64, u64)>) -> String {
        let by_time = |time_ms| {
            let last = self.zone.show_exactly(time_ms);
            format!("the last time that can be restored is {last}\n  try: the same command with --at {last}")
        };
        let by_revision = |last| {
            format!("the last revision that can be restored is {last}\n  try: the same command with --rev {last}")
        };
        let reached_revision = reached.map_or(backup.last_revision(), |(_, revision)| revision);
        if let Some(later) =
            self.periods.last().filter(|it| self.stop == Stop::End && *it.revisions.start() > reached_revision)
        {
            return by_revision(*later.revisions.end());
        }
        let first_ms = backup.first_ms();
        match (reached, self.periods.iter().rfind(|period| *period.times_ms.start() < first_ms)) {
            (Some((time_ms, _)), _) if time_ms >= first_ms && !matches!(self.stop, Stop::Revision(_)) => {
                by_time(time_ms)
            }
            (Some((_, revision)), _) => by_revision(revision),
            (None, Some(earlier)) if earlier.is_continuous && backup.flaw().is_some() => {
                by_time(*earlier.times_ms.end())
            }
            // The catalog does not know that this backup is damaged, so it is part of that period.
            (None, Some(earlier)) if earlier.is_continuous => by_time((first_ms - 1).min(*earlier.times_ms.end())),
            (None, Some(earlier)) => by_revision(*earlier.revisions.end()),
            (None, None) => "no earlier time can be restored either".to_owned(),
        }
    }
}

/// Returns a catalog with only the backup that the operator has named.
fn single_backup(whole: &Catalog, name: &BackupName, selection: &Selection) -> Result<Catalog, Failure> {
    let found = whole.backups().find(|backup| backup.files.name.stem() == name.stem());
    let mut backup = found.ok_or_else(|| usage(format!("there is no backup {}", name.full())))?.clone();
    backup.lineage.get_or_insert_default();
    if selection.at.is_none() && selection.rev.is_none() && backup.is_chain() {
        tell(WITHOUT_CHANGES);
        let files = Stored { has_head: false, changes: Vec::new(), ..backup.files };
        backup = Backup { files, head: None, damage: None, ..backup };
    }
    Ok(Catalog::of(vec![backup]))
}

fn choose_history<'c>(
    catalog: &'c Catalog,
    name: Option<&str>,
    stop: Stop,
    zone: &Zone,
) -> Result<&'c History, Failure> {
    let all = &catalog.histories;
    let chosen = name.map_or_else(|| catalog.history_for(stop), |name| all.iter().find(|history| history.name == name));
    let Some(history) = chosen else {
        let cause = name.map_or("there are backups of several clusters or restores".to_owned(), |name| {
            format!("there is no history {name}")
        });
        let line = |history: &History| {
            let (first_ms, last_ms) = history.times_ms().into_inner();
            format!(
                "\n  {}: {} to {}, up to revision {}",
                title(history),
                zone.show(first_ms),
                zone.show(last_ms),
                history.revisions().end()
            )
        };
        return Err(usage(format!(
            "{cause}; choose one of these with --history:{}",
            all.iter().map(line).collect::<String>()
        )));
    };
    if let Some(flaw) = catalog.losses_after(history, name.is_none()).next().filter(|_| stop == Stop::End) {
        let next = format!("the same command with --rev {}, for the backup before it", history.revisions().end());
        return Err(Failure::new(flaw.status(), anyhow!("{}; nothing was restored\n  try: {next}", flaw.cause)));
    }
    if all.len() > 1 {
        tell(&format!("Using history {}.", title(history)));
    }
    Ok(history)
}

fn setback(later: &Backup, best: &Backup, zone: &Zone) -> Failure {
    let [later_name, best_name] = [later, best].map(|backup| backup.files.name.full());
    let cause = format!(
        "{later_name} is newer than {best_name}, but has lower revisions, so the cluster was put back from a copy, \
         or a clock was wrong"
    );
    let for_later =
        if later.is_chain() { format!("--at {}", zone.show_exactly(later.last_ms())) } else { "its path".to_owned() };
    let next = format!(
        "the same command with {for_later} for the newer backup, or --rev {} for the other",
        best.last_revision()
    );
    Failure::new(UNSAFE, anyhow!("{cause}; nothing was restored\n  try: {next}"))
}

fn usage(cause: String) -> Failure {
    Failure::new(USAGE, anyhow!(cause))
}
