//! `raftkv catalog`: prints what a destination can restore, and verifies its files.

use super::catalog::{Backup, Catalog, Flaw, History, Period};
use super::chain::read_changes;
use super::destination::{Destination, concurrently};
use super::inventory;
use crate::commands::{Failure, runtime, tell};
use anyhow::anyhow;
use backup::{ReadError, Reader};
use indicatif::ProgressBar;
use protocol::formats::{counted, exact_date, printable};
use replica::errors::exit::{OTHER, USAGE};
use serde_json::{Value, json};
use std::io::{self, Write};
use std::path::{Path, PathBuf};

#[derive(clap::Args)]
#[command(after_help = "Each cluster has its own history, and so does each restore or recovery of it.
The command exits with code 9 if a file is missing, or if --verify finds a damaged file.

Example:
  raftkv catalog /mnt/backups
  raftkv catalog s3://backups/raftkv --verify --identity key.txt")]
pub(crate) struct Arguments {
    /// A directory, or s3://BUCKET/PREFIX
    destination: String,
    /// Read every file, and check its checksums
    #[arg(long)]
    verify: bool,
    /// To verify encrypted backups: the file that contains the secret key
    #[arg(long, value_name = "FILE", requires = "verify")]
    identity: Option<PathBuf>,
    /// For S3: use the role of this machine or container instead of access keys
    #[arg(long)]
    instance_role: bool,
    /// Print one JSON object for each history
    #[arg(long)]
    json: bool,
}

pub(crate) fn run(arguments: &Arguments) -> Result<(), Failure> {
    let runtime = runtime()?;
    let _context = runtime.enter();
    let (destination, mut catalog) = open(&arguments.destination, arguments.instance_role)?;
    if arguments.verify {
        let bar = ProgressBar::new(catalog.backups().map(|it| 1 + it.files.changes.len() as u64).sum());
        for backup in catalog.histories.iter_mut().flat_map(|history| &mut history.backups) {
            verify(&destination, backup, arguments.identity.as_deref(), &bar)?;
        }
        bar.finish_and_clear();
    }
    let mut out = io::stdout().lock();
    for history in &catalog.histories {
        if arguments.json { writeln!(out, "{}", as_json(history))? } else { write_text(&mut out, history)? }
    }
    let flaws = catalog.flaws();
    flaws.iter().for_each(|flaw| tell(&printable(flaw.cause.as_bytes(), usize::MAX)));
    let Some(status) = flaws.iter().min_by_key(|flaw| flaw.is_inaccessible).map(Flaw::status) else { return Ok(()) };
    let count = counted(flaws.len() as u64, "incomplete backup");
    Err(Failure::new(status, anyhow!("found {count}; `raftkv restore` can still use the changes before a gap")))
}

/// Reads a destination that must have a backup.
pub(in crate::commands) fn open(location: &str, with_role: bool) -> Result<(Destination, Catalog), Failure> {
    let usage = |cause: String| Failure::new(USAGE, anyhow!(cause));
    if with_role && !location.starts_with("s3://") {
        return Err(usage("--instance-role applies only to s3://BUCKET/PREFIX; omit it".to_owned()));
    }
    let hint = if Path::new(location).is_file() { "; name the directory of `raftkv backup`" } else { "" };
    let unusable = |cause: anyhow::Error| usage(format!("cannot list the backups in {location}: {cause:#}{hint}"));
    let destination = Destination::open_shared(location, with_role).map_err(unusable)?;
    let catalog = inventory::read(&destination).map_err(unusable)?;
    match catalog.strays.iter().rev().find_map(|stray| stray.damage.clone()) {
        _ if !catalog.histories.is_empty() => Ok((destination, catalog)),
        Some(flaw) => Err(Failure::new(flaw.status(), anyhow!(flaw.cause))),
        None => Err(usage(format!("{location} has no backup"))),
    }
}

/// Names a history for people.
pub(in crate::commands) fn title(history: &History) -> String {
    let origin = match history.lineage.parent {
        None => String::new(),
        Some(0) => ", restored from an older format".to_owned(),
        Some(parent) => format!(", restored from {parent:016x}"),
    };
    printable(format!("{} of cluster {}{origin}", history.name, history.cluster()).as_bytes(), usize::MAX)
}

/// Returns the failure for a file that cannot be read for another reason than its contents.
pub(in crate::commands) fn inaccessible(name: &str, cause: &ReadError) -> Failure {
    let status = if matches!(cause, ReadError::Io(_) | ReadError::Unpack { .. }) { OTHER } else { USAGE };
    Failure::new(status, anyhow!("{name}: {cause}"))
}

fn verify(
    destination: &Destination,
    backup: &mut Backup,
    identity: Option<&Path>,
    bar: &ProgressBar,
) -> Result<(), Failure> {
    let name = &backup.files.name;
    let read_full = || Reader::of(destination.reader(&name.full()).map_err(ReadError::Io)?, identity)?.verify(|_| {});
    let full = backup.files.has_full.then(|| (name.full(), read_full()));
    let changes = concurrently(backup.files.changes.clone(), |indexes| {
        (name.changes(indexes), read_changes(destination, name, indexes, identity).map(drop))
    });
    match full.into_iter().chain(changes).inspect(|_| bar.inc(1)).find_map(|(file, read)| Some((file, read.err()?))) {
        Some((file, cause)) if cause.is_damage() => backup.damage = Some(Flaw::unreadable(&file, &cause)),
        Some((file, cause)) => return Err(inaccessible(&file, &cause)),
        None => {}
    }
    Ok(())
}

fn write_text(out: &mut impl Write, history: &History) -> io::Result<()> {
    writeln!(out, "history {}", title(history))?;
    for Period { times_ms, revisions, is_continuous } in history.periods() {
        let [from, until] = [*times_ms.start(), *times_ms.end()].map(exact_date);
        if is_continuous {
            writeln!(out, "  {from} to {until}  revisions {} to {}", revisions.start(), revisions.end())?;
        } else {
            writeln!(out, "  {from} {:27}  revision {}", "(a full backup)", revisions.start())?;
        }
    }
    // Only reading the changes would show at which time they end.
    for backup in history.backups.iter().filter(|it| it.has_gap()) {
        let (from, revision) = (exact_date(backup.first_ms()), backup.files.name.revision);
        writeln!(out, "  {from} {:27}  revisions from {revision}", "(until a missing file)")?;
    }
    Ok(())
}

fn as_json(history: &History) -> Value {
    let period = |Period { times_ms, revisions, is_continuous }| {
        json!({
            "from": exact_date(*times_ms.start()),
            "until": exact_date(*times_ms.end()),
            "first_revision": revisions.start(),
            "last_revision": revisions.end(),
            "continuous": is_continuous,
        })
    };
    json!({
        "history": history.name,
        "cluster": history.cluster(),
        "parent": history.lineage.parent.filter(|parent| *parent != 0).map(|parent| format!("{parent:016x}")),
        "periods": history.periods().into_iter().map(period).collect::<Value>(),
        "backups": history.backups.iter().map(|backup| backup.files.name.stem()).collect::<Value>(),
        "problems": history.flaws().map(|flaw| flaw.cause).collect::<Value>(),
    })
}
