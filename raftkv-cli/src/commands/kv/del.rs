//! `del`: deletes one key or a range of keys.

use crate::commands::kv::range_deletion;
use crate::connection::connect;
use crate::connection::globals::Format;
use crate::connection::globals::Globals;
use crate::connection::settings::same_connection;
use crate::failure::{Code, Failure};
use crate::options::{self, KeysArguments};
use crate::output::{Output, print_stderr};
use crate::process::{confirmation, interrupt};
use clap::Args;
use client::{Client, Delete, DeleteOutcome, Error, KeyValue, Scan};
use protocol::formats::{self, Parts};
use serde_json::json;
use std::io::{self, Write};

/// After a delete of this many keys, the command says how to undo it.
const LARGE_KEYS_MIN: u64 = 10;

/// Delete one key or a range of keys
///
/// Prints how many keys were deleted. With --prev it prints the deleted keys and values instead:
/// `KEY<tab>VALUE` lines, or one JSON object per line. After a delete of ten or more keys, standard error shows
/// the `rollback` command that undoes it.
///
/// Exits with code 3 if KEY does not exist. A prefix or range without keys is not an error, and
/// prints 0. On a terminal, --prefix "" asks before it deletes all keys, and exits with code 8 unless
/// the answer is yes.
///
/// A range is deleted atomically, at one revision, if it is within the cluster's limit for one
/// delete (100,000 keys, where each KiB of values counts as another key). A larger range is deleted
/// in steps, in key order. Each step is atomic, but the delete as a whole is not: other clients may
/// see part of the range deleted, and a key that is written concurrently may or may not be deleted.
/// If a step fails, or on Ctrl-C, the earlier steps are not undone, and the message says how many
/// keys they deleted. -o json prints the revision of the last step. With --prev there are no steps:
/// a range that is over the limit, or contains more than 8 MiB, is rejected.
#[derive(Debug, Args)]
#[command(after_help = "Examples:
  raftkv-cli del color
  raftkv-cli del --prefix session/ --dry-run
  raftkv-cli del --prefix session/
  raftkv-cli del --range a m --prev -o json")]
pub(crate) struct DelArguments {
    #[command(flatten)]
    pub(crate) keys: KeysArguments,
    /// Print the deleted keys and values
    #[arg(long)]
    pub(crate) prev: bool,
    /// Do not ask before deleting all keys
    #[arg(long, short)]
    pub(crate) yes: bool,
    /// Delete nothing; print the keys that would be deleted, and with --prev also their values
    #[arg(long, conflicts_with = "yes")]
    pub(crate) dry_run: bool,
}

pub(crate) async fn run(arguments: DelArguments, globals: &Globals) -> Result<(), Failure> {
    let client = connect::client(globals)?;
    if let Some(prefix) = &arguments.keys.prefix {
        options::warn_if_pattern(prefix);
    }
    if arguments.dry_run {
        return preview(&client, &arguments, globals).await;
    }
    let outcome = delete(&client, arguments, globals).await;
    connect::close_session(&client, globals).await;
    outcome
}

async fn preview(client: &Client, arguments: &DelArguments, globals: &Globals) -> Result<(), Failure> {
    let scan = Scan::new(arguments.keys.range()?);
    let (scan, parts) = if arguments.prev { (scan, Parts::KeyAndValue) } else { (scan.keys_only(), Parts::KeyOnly) };
    let mut scan = client.scan(scan).await?;
    let mut output = Output::escaping();
    let mut count = 0;
    while let Some(kv) = scan.next().await.map_err(|error| Failure::of_aborted_scan(&error))? {
        output.write(|out| print_pair(out, &kv, parts, globals.output))?;
        count += 1;
    }
    output.finish()?;
    if let Some(key) = arguments.keys.key.as_ref().filter(|_| count == 0) {
        return Err(Failure::key_not_found(key, ""));
    }
    print_stderr(&format!("{} would be deleted", formats::counted(count, "key")));
    Ok(())
}

async fn delete(client: &Client, arguments: DelArguments, globals: &Globals) -> Result<(), Failure> {
    let range = arguments.keys.range()?;
    if arguments.keys.prefix.as_ref().is_some_and(|it| it.is_empty()) && !arguments.yes && confirmation::can_ask() {
        confirm_deleting_everything(globals)?;
    }
    let mut delete = Delete::range(range.clone());
    if arguments.prev {
        delete = delete.with_previous();
    }
    let outcome = match (client.delete(delete).await, &arguments.keys.key) {
        (Ok(outcome), _) => {
            print_undo(globals, &arguments.keys, outcome.deleted, outcome.revision);
            outcome
        }
        (Err(Error::RangeTooLarge { keys_max, .. }), None) if !arguments.prev => {
            interrupt::listen()?;
            let mut first = None;
            let on_step = |step: &DeleteOutcome| first = first.or((step.deleted > 0).then_some(step.revision));
            let result = range_deletion::delete(client, range, keys_max, interrupt::is_interrupted, on_step).await;
            // An operator who interrupts a delete probably wants to undo it.
            first.inspect(|revision| print_undo(globals, &arguments.keys, LARGE_KEYS_MIN, *revision));
            result?
        }
        (Err(error @ Error::RangeTooLarge { .. }), None) => {
            return Err(Failure::from(error).with_next(
                "run the command without --prev to delete the keys in steps, or use a smaller prefix or range",
            ));
        }
        (Err(error), Some(key)) => return Err(Failure::of_write(&error, key)),
        (Err(error), None) => return Err(Failure::from(error)),
    };
    if let Some(key) = arguments.keys.key.filter(|_| outcome.deleted == 0) {
        return Err(Failure::key_not_found(&key, &outcome.endpoint));
    }
    let mut output = Output::escaping();
    output.write(|out| print(out, &outcome, arguments.prev, globals.output))?;
    output.finish()
}

/// `revision` is the first revision of the delete.
fn print_undo(globals: &Globals, keys: &KeysArguments, deleted: u64, revision: u64) {
    if deleted >= LARGE_KEYS_MIN {
        let program = same_connection(globals);
        print_stderr(&format!("to undo this delete: {program} rollback --rev {} {}", revision - 1, keys.as_options()));
    }
}

/// An empty prefix often comes from a variable that is not set.
fn confirm_deleting_everything(globals: &Globals) -> Result<(), Failure> {
    let endpoints = connect::endpoints_text(globals);
    if confirmation::ask(&format!("The prefix is empty. Delete ALL keys in the cluster at {endpoints}?"))? {
        return Ok(());
    }
    Err(Failure::new(Code::Unsafe, "nothing was deleted").with_next("give a prefix, or pass --yes to delete all keys"))
}

fn print(out: &mut dyn Write, outcome: &DeleteOutcome, prev: bool, format: Option<Format>) -> io::Result<()> {
    if prev {
        return outcome.previous.iter().try_for_each(|kv| print_pair(out, kv, Parts::KeyAndValue, format));
    }
    if format == Some(Format::Json) {
        let object = json!({ "deleted": outcome.deleted, "revision": outcome.revision, "index": outcome.index });
        return writeln!(out, "{object}");
    }
    writeln!(out, "{}", outcome.deleted)
}

fn print_pair(out: &mut dyn Write, kv: &KeyValue, parts: Parts, format: Option<Format>) -> io::Result<()> {
    if format == Some(Format::Json) {
        return formats::write_line(out, kv, parts);
    }
    out.write_all(&kv.key)?;
    if parts == Parts::KeyAndValue {
        out.write_all(b"\t")?;
        out.write_all(&kv.value)?;
    }
    out.write_all(b"\n")
}

#[cfg(test)]
mod tests {
    use super::*;
    use bytes::Bytes;

    fn outcome() -> DeleteOutcome {
        let kv = |key: &'static [u8]| KeyValue {
            key: Bytes::from_static(key),
            value: Bytes::from_static(b"v"),
            create_revision: 1,
            mod_revision: 1,
            version: 1,
            lease: None,
        };
        DeleteOutcome { revision: 5, index: 9, deleted: 2, previous: vec![kv(b"a"), kv(b"b")], endpoint: "n1:1".into() }
    }

    fn printed(prev: bool, format: Option<Format>) -> String {
        let mut out = Vec::new();
        print(&mut out, &outcome(), prev, format).unwrap();
        String::from_utf8(out).unwrap()
    }

    #[test]
    fn prints_the_number_or_what_was_there() {
        assert_eq!(printed(false, None), "2\n");
        assert_eq!(printed(true, Some(Format::Plain)), "a\tv\nb\tv\n");
        assert_eq!(printed(true, Some(Format::Json)).lines().count(), 2);
        assert_eq!(printed(false, Some(Format::Json)), "{\"deleted\":2,\"revision\":5,\"index\":9}\n");
    }
}
