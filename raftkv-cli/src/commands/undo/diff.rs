//! `diff`: shows what has changed since an earlier time.

use super::differences::{Differences, WhenArguments, change};
use crate::commands::revisions::hold::Hold;
use crate::connection::connect;
use crate::connection::globals::{Format, Globals};
use crate::failure::Failure;
use crate::options::KeysArguments;
use crate::output::{Output, print_stderr, printable};
use clap::Args;
use client::KeyValue;
use client::kv::rollback::Difference;
use protocol::formats::{Parts, affects_terminal, key_field, pair_json};
use serde_json::json;
use similar::TextDiff;
use std::io::{self, Write};
use std::time::Duration;

/// After this time, the diff of one value is completed quickly, and may be longer than necessary.
const DIFF_TIMEOUT: Duration = Duration::from_secs(1);

/// Show which keys were added, changed and deleted since a time
///
/// Prints `added<tab>KEY`, `changed<tab>KEY` or `deleted<tab>KEY` for each key whose value differs, in key
/// order, followed by an indented line diff if the values are text. -o json prints one object per line, with
/// the key as it was `before` and as it is `after`. `rollback` undoes these changes.
///
/// A key that has its old value again is not shown.
#[derive(Debug, Args)]
#[command(after_help = r#"Examples:
  raftkv-cli diff --prefix config/ --at 10m
  raftkv-cli diff config/app --at "2026-12-29 14:05"
  raftkv-cli diff --prefix "" --rev 1200 --keys-only"#)]
pub(crate) struct DiffArguments {
    #[command(flatten)]
    keys: KeysArguments,

    #[command(flatten)]
    when: WhenArguments,

    /// Print the keys without their values
    #[arg(long)]
    keys_only: bool,
}

pub(crate) async fn run(arguments: DiffArguments, globals: &Globals) -> Result<(), Failure> {
    let client = connect::client(globals)?;
    let differences = Differences::since(&client, &arguments.keys, &arguments.when).await?;
    Hold::during(&client, differences.range.clone(), differences.revisions().0, print(differences, &arguments, globals))
        .await
}

async fn print(mut differences: Differences, arguments: &DiffArguments, globals: &Globals) -> Result<(), Failure> {
    let (mut output, mut is_empty) = (Output::escaping(), true);
    let parts = if arguments.keys_only { Parts::KeyOnly } else { Parts::KeyAndValue };
    while let Some(difference) = differences.next().await? {
        is_empty = false;
        output.write(|out| match globals.output {
            Some(Format::Json) => write_json(out, &difference, parts),
            Some(Format::Plain | Format::Table) | None => write_text(out, &difference, parts),
        })?;
    }
    if is_empty {
        print_stderr(&format!("no key differs from revision {}", differences.revisions().0));
    }
    output.finish()
}

fn write_json(out: &mut dyn Write, difference: &Difference, parts: Parts) -> io::Result<()> {
    let (name, key) = key_field(&difference.key);
    let [before, after] = [&difference.then, &difference.now].map(|kv| kv.as_ref().map(|kv| pair_json(kv, parts)));
    writeln!(out, "{}", json!({ "change": change(difference), name: key, "before": before, "after": after }))
}

fn write_text(out: &mut dyn Write, difference: &Difference, parts: Parts) -> io::Result<()> {
    let lease = if difference.has_lease() { "\t(has a lease)" } else { "" };
    writeln!(out, "{}\t{}{lease}", change(difference), printable(&difference.key, usize::MAX))?;
    if parts == Parts::KeyOnly {
        return Ok(());
    }
    let Some((then, now)) = text_of(difference.then.as_ref()).zip(text_of(difference.now.as_ref())) else {
        let size =
            |kv: &Option<KeyValue>| kv.as_ref().map_or("nothing".to_owned(), |kv| format!("{} bytes", kv.value.len()));
        return writeln!(out, "  binary: {} before, {} after", size(&difference.then), size(&difference.now));
    };
    let diff = TextDiff::configure().timeout(DIFF_TIMEOUT).diff_lines(then, now);
    let has_many_lines = diff.old_len().max(diff.new_len()) > 1;
    // Most values lack a final newline, so that is mentioned only where it has changed.
    let shows_newline = !then.is_empty() && !now.is_empty() && then.ends_with('\n') != now.ends_with('\n');
    for hunk in diff.unified_diff().iter_hunks() {
        if has_many_lines && !then.is_empty() && !now.is_empty() {
            writeln!(out, "  {}", hunk.header())?;
        }
        for line in hunk.iter_changes() {
            let text = line.value().strip_suffix('\n').unwrap_or(line.value());
            writeln!(out, "  {}{}", line.tag(), text.replace('\r', "\\r"))?;
            if shows_newline && line.missing_newline() {
                writeln!(out, "  \\ no newline at the end")?;
            }
        }
    }
    Ok(())
}

/// A key that does not exist counts as empty text.
fn text_of(kv: Option<&KeyValue>) -> Option<&str> {
    let is_text = |text: &&str| text.chars().all(|it| matches!(it, '\n' | '\r' | '\t') || !affects_terminal(it));
    kv.map_or(Some(""), |kv| str::from_utf8(&kv.value).ok().filter(is_text))
}
