//! `rollback`: restores keys to what they were at an earlier time.
//!
//! The command compares the same two revisions twice: once for the summary, and once while it writes. So it
//! writes exactly what the summary has counted, without keeping the keys in memory.

use super::differences::{Differences, WhenArguments, change};
use super::preflight::Preflight;
use super::steps::{Limits, Steps, Written};
use crate::commands::revisions::hold::Hold;
use crate::connection::connect;
use crate::connection::globals::{Format, Globals};
use crate::connection::settings::same_connection;
use crate::failure::{Code, Failure};
use crate::options::KeysArguments;
use crate::output::{print_result, print_stderr, printable};
use crate::process::{confirmation, interrupt};
use clap::Args;
use client::kv::rollback::{Difference, restore};
use client::{Client, Error};
use protocol::formats::counted;
use serde_json::json;

/// The summary names this many keys.
const SHOWN_MAX: u64 = 10;
const DISPLAY_WIDTH_MAX: usize = 68;

/// Restore keys to what they were at an earlier time
///
/// Puts the keys that were changed or deleted since then, and deletes the keys that were added. These are
/// ordinary writes at new revisions, so watchers see them, and a rollback can itself be rolled back. The
/// command prints a summary to standard error, and asks before it writes. Without a terminal, it needs --yes or
/// --dry-run, and otherwise exits with code 8. Prints how many keys were restored.
///
/// A key that has a lease, or that had one at that time, is skipped, because it may be a lock. A key that is changed
/// after the summary is never overwritten, and the command then exits with code 4.
///
/// The keys are restored at one revision if they fit into a transaction, which holds 512 keys by default.
/// Otherwise they are restored in steps, and other clients may see a part of them restored. After an
/// interruption, the same command with the --rev that it has printed restores the rest.
///
/// The command first checks permissions, quotas and free space. It keeps its revision from being compacted
/// automatically until it has succeeded, or for an hour after a failure or a dry run.
#[derive(Debug, Args)]
#[command(after_help = r#"Examples:
  raftkv-cli rollback --prefix config/ --at 10m
  raftkv-cli rollback config/app --at 14:05 --dry-run
  raftkv-cli rollback --prefix service/ --rev 1200 --yes"#)]
pub(crate) struct RollbackArguments {
    #[command(flatten)]
    keys: KeysArguments,

    #[command(flatten)]
    when: WhenArguments,

    /// Do not ask before writing
    #[arg(long, short)]
    yes: bool,

    /// Print the summary and run the checks, but change no key
    #[arg(long, conflicts_with = "yes")]
    dry_run: bool,
    /// Begin even if the values would not fit into the free space without compression
    #[arg(long)]
    skip_space_check: bool,
}

/// What a rollback would do.
#[derive(Default)]
struct Summary {
    added: u64,
    changed: u64,
    deleted: u64,
    leased: u64,
    bytes: usize,
    /// All keys to restore, if they fit into one transaction.
    whole: Option<Vec<Difference>>,
}

pub(crate) async fn run(arguments: RollbackArguments, globals: &Globals) -> Result<(), Failure> {
    let client = connect::client(globals)?;
    let outcome = roll_back(&client, &arguments, globals).await;
    connect::close_session(&client, globals).await;
    outcome
}

async fn roll_back(client: &Client, arguments: &RollbackArguments, globals: &Globals) -> Result<(), Failure> {
    let differences = Differences::since(client, &arguments.keys, &arguments.when).await?;
    let (revision, _) = differences.revisions();
    let mut hold = Hold::for_rollback(client, &differences.range, revision, arguments.yes).await?;
    let outcome = check_and_write(client, differences, &mut hold, arguments, globals).await;
    if outcome.is_ok() && !arguments.dry_run {
        hold.release().await;
    } else {
        let limit = if hold.is_firm() { "" } else { ", unless the store is full" };
        print_stderr(&format!("revision {revision} is kept from automatic compaction for an hour{limit}"));
    }
    outcome
}

async fn check_and_write(
    client: &Client,
    mut differences: Differences,
    hold: &mut Hold,
    arguments: &RollbackArguments,
    globals: &Globals,
) -> Result<(), Failure> {
    let limits = Limits::of(client).await?;
    let mut preflight = Preflight::begin(client, &differences.range).await?;
    let mut summary = Summary::read(&mut differences, limits, &mut preflight).await?;
    let (then, now) = differences.revisions();
    summary.print(then);
    preflight.check_permissions().await?;
    preflight.check_quotas()?;
    if !arguments.skip_space_check {
        preflight.check_space(then)?;
    }
    let mut written = Written::default();
    if !arguments.dry_run && summary.keys() > 0 {
        if !arguments.yes {
            confirm(globals)?;
            *hold = Hold::for_rollback(client, &differences.range, then, true).await?;
        }
        let result = match write_whole(client, summary.whole.take()).await? {
            Some(written) => Ok(written),
            None => {
                interrupt::listen()?;
                Steps::new(client, limits, summary.keys()).run(&differences, preflight.has_quotas()).await
            }
        };
        // An operator who interrupts a rollback probably wants to undo it.
        let (program, keys) = (same_connection(globals), arguments.keys.as_options());
        print_stderr(&format!("to undo this rollback: {program} rollback --rev {now} {keys}"));
        written = result?;
    }
    let Summary { added, changed, deleted, leased, .. } = summary;
    let object = json!({
        "restored": written.keys, "revision": written.revision, "to_revision": then, "from_revision": now,
        "added": added, "changed": changed, "deleted": deleted, "leased": leased, "conflicts": written.conflicts,
    });
    if !arguments.dry_run || globals.output == Some(Format::Json) {
        print_result(globals, written.keys, &object)?;
    }
    let Some(key) = written.first_conflict else { return Ok(()) };
    let key = printable(&key, DISPLAY_WIDTH_MAX);
    let cause =
        format!("did not restore {} that changed after the summary, such as {key}", counted(written.conflicts, "key"));
    Err(Failure::new(Code::PreconditionFailed, cause)
        .with_next(format!("the same command with --rev {then}, for a new summary")))
}

fn confirm(globals: &Globals) -> Result<(), Failure> {
    if !confirmation::can_ask() {
        let next = "--yes to restore these keys without a terminal, or --dry-run to see only the summary";
        return Err(Failure::new(Code::Unsafe, "nothing was changed, because nobody can be asked").with_next(next));
    }
    if confirmation::ask(&format!("Restore these keys in the cluster at {}?", connect::endpoints_text(globals)))? {
        return Ok(());
    }
    Err(Failure::new(Code::Unsafe, "nothing was changed"))
}

/// Restores all keys at one revision. Returns `None` if they do not fit.
async fn write_whole(client: &Client, whole: Option<Vec<Difference>>) -> Result<Option<Written>, Failure> {
    let Some(whole) = whole else { return Ok(None) };
    match client.transaction(restore(&whole)).await {
        Ok(outcome) if outcome.succeeded => {
            Ok(Some(Written { keys: whole.len() as u64, revision: Some(outcome.revision), ..Written::default() }))
        }
        Ok(_) => {
            Err(Failure::new(Code::PreconditionFailed, "a key was changed after the summary, so nothing was restored")
                .with_next("the same command again, for a new summary"))
        }
        Err(Error::TooLarge { .. } | Error::RangeTooLarge { .. }) => {
            print_stderr("the values are too large for one transaction, so the keys are restored in several revisions");
            Ok(None)
        }
        Err(error) => Err(error.into()),
    }
}

impl Summary {
    /// Counts the differences, and prints the first ones.
    async fn read(
        differences: &mut Differences,
        limits: Limits,
        preflight: &mut Preflight,
    ) -> Result<Summary, Failure> {
        let mut summary = Summary { whole: Some(Vec::new()), ..Summary::default() };
        while let Some(difference) = differences.next().await? {
            let (action, count) = match change(&difference) {
                _ if difference.has_lease() => ("skip", &mut summary.leased),
                "added" => ("delete", &mut summary.added),
                "deleted" => ("create", &mut summary.deleted),
                _ => ("revert", &mut summary.changed),
            };
            *count += 1;
            if summary.keys() + summary.leased <= SHOWN_MAX {
                print_stderr(&format!("  {action:7}{}", printable(&difference.key, DISPLAY_WIDTH_MAX)));
            }
            if !difference.has_lease() {
                preflight.add(&difference).await?;
                summary.bytes = summary.bytes.saturating_add(difference.transaction_bytes());
                let fits = limits.allow(summary.keys(), summary.bytes);
                summary.whole = summary.whole.filter(|_| fits);
                summary.whole.iter_mut().for_each(|whole| whole.push(difference.detached()));
            }
        }
        Ok(summary)
    }

    fn keys(&self) -> u64 {
        self.added + self.changed + self.deleted
    }

    fn print(&self, revision: u64) {
        let Summary { added, changed, deleted, leased, .. } = self;
        if let Some(more @ 1..) = (self.keys() + leased).checked_sub(SHOWN_MAX) {
            print_stderr(&format!("  and {more} more, which raftkv-cli diff lists"));
        }
        print_stderr(&match self.keys() {
            0 => format!("nothing to restore from revision {revision}"),
            count => format!(
                "{} to restore from revision {revision}: {deleted} to create again, {changed} to revert, {added} to delete",
                counted(count, "key")
            ),
        });
        if *leased > 0 {
            print_stderr(&format!("skipping {} with a lease, which may be a lock", counted(*leased, "key")));
        }
        if self.whole.is_none() {
            print_stderr("these keys do not fit into one transaction, so they are restored in several revisions");
        }
    }
}
