//! `watch`: prints changes of keys as they happen.

use crate::commands::revisions::times::revision_at;
use crate::connection::connect;
use crate::connection::globals::Format;
use crate::connection::globals::Globals;
use crate::failure::Failure;
use crate::options::KeysArguments;
use crate::output::{Output, PADDING, columns_of, print_stderr, printable};
use crate::quoting::quoted;
use clap::{Args, ValueEnum};
use client::{Client, Error, Level, Scan, Watch, WatchEvent};
use protocol::formats;
use serde_json::json;
use std::ffi::{OsStr, OsString};
use std::io::{self, Write};
use std::os::unix::ffi::OsStrExt;
use std::process::Stdio;
use tokio::io::AsyncWriteExt;
use tokio::process::Command;

/// The maximum display width of a key or a value in a table.
const DISPLAY_WIDTH_MAX: usize = 72;
const DISPLAY_WIDTH_MIN: usize = 8;
/// The longest key or value that is passed in an environment variable. Linux limits a variable to
/// 128 KiB, name included, and all variables share their space.
const VARIABLE_BYTES_MAX: usize = 64 << 10;

const AGAIN: &str = "the same watch again, which delivers all current values again";

/// Watch keys and print every change
///
/// Prints changes in order until interrupted. If a connection or a node fails, the watch resumes
/// automatically, without missing or repeating a change. Without --from-rev, it starts after all
/// writes that were acknowledged before the watch began.
///
/// With --initial, each key that exists is first delivered as a put, in key order. The changes follow
/// from the next revision on, so that none is missed or repeated. For --count, these puts are changes of
/// one revision.
///
/// -o plain writes `put<tab>KEY<tab>VALUE` and `delete<tab>KEY` lines with the exact bytes, except
/// that control characters are escaped on a terminal. -o json writes one object per line, with `type` put or delete, and is exact for any bytes. -o table, the
/// default on a terminal, is like plain, but shows keys and values shortened and escaped.
///
/// With --exec nothing is printed. Instead, a shell runs the command for each change, one after the
/// other. The command gets the new value on standard input, and the environment variables
/// RAFTKV_EVENT_TYPE, RAFTKV_EVENT_KEY, RAFTKV_EVENT_VALUE and RAFTKV_EVENT_REVISION. The variable
/// for a key or value is not set if it contains a zero byte or is larger than 64 KiB. If the
/// command fails, the watch ends, and the message says how to continue.
///
/// With --count N the watch ends after the Nth change and all other changes of the same revision,
/// so a later watch with --from-rev set to the next revision neither misses nor repeats a change. A
/// key changes at most once per revision, so for a single KEY there are exactly N changes.
///
/// With --progress, while there are no changes, a line is printed about once a second with the
/// revision up to which all changes have been printed: `progress<tab>REVISION`, or
/// `{"type":"progress","revision":REVISION}` with -o json. A later watch can continue with
/// --from-rev set to the next revision.
///
/// If the starting revision has been compacted, the watch exits with code 1, and the message names
/// the oldest revision that is still available.
#[derive(Debug, Args)]
#[command(after_help = "Examples:
  raftkv-cli watch color
  raftkv-cli watch --prefix service/ -o json
  raftkv-cli watch --prefix service/ --from-rev 120 --prev
  raftkv-cli watch --prefix service/ --only delete
  raftkv-cli watch config --initial --only put \\
      --exec 'cat > app.conf && systemctl reload app'
  raftkv-cli watch --prefix service/ --progress -o json
  raftkv-cli watch ready --initial --count 1")]
pub(crate) struct WatchArguments {
    #[command(flatten)]
    pub(crate) keys: KeysArguments,
    /// Start with the changes of this revision
    #[arg(long, value_name = "REVISION", value_parser = clap::value_parser!(u64).range(1..))]
    pub(crate) from_rev: Option<u64>,

    /// Start with the changes after this time: 10m, "2 hours ago", 14:05, "2026-12-29 14:05", or RFC 3339
    #[arg(long, value_name = "TIME", allow_hyphen_values = true, conflicts_with = "from_rev")]
    pub(crate) at: Option<String>,
    /// First deliver the current values
    #[arg(long, conflicts_with_all = ["from_rev", "at"])]
    pub(crate) initial: bool,
    /// Watch only this kind of change
    #[arg(long, value_name = "KIND")]
    pub(crate) only: Option<Kind>,
    /// Include the previous value of the key
    #[arg(long)]
    pub(crate) prev: bool,
    /// Run this command for each change
    #[arg(long, value_name = "COMMAND", conflicts_with = "prev")]
    pub(crate) exec: Option<OsString>,
    /// Exit after N changes, and any further changes at the same revision as the Nth
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u64).range(1..))]
    pub(crate) count: Option<u64>,
    /// Report the current revision regularly while there are no changes
    #[arg(long, conflicts_with = "exec")]
    pub(crate) progress: bool,
}

/// A kind of change.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub(crate) enum Kind {
    /// Writes
    Put,
    /// Deletes
    Delete,
}

pub(crate) async fn run(mut arguments: WatchArguments, globals: &Globals) -> Result<(), Failure> {
    let client = connect::client(globals)?;
    if let Some(key) = arguments.keys.key.as_deref().filter(|key| key.as_bytes().ends_with(b"/")) {
        let key = quoted(key);
        print_stderr(&format!(
            "watching only the key {key}; to watch every key with this prefix: raftkv-cli watch --prefix {key}"
        ));
    }
    arguments.keys.warn_if_pattern();
    if let Some(time) = &arguments.at {
        arguments.from_rev = Some(revision_at(&client, time, Level::Linearizable).await? + 1);
    }
    let failed = |error| match Failure::of_watch(&error) {
        failure if arguments.initial && matches!(error, Error::CompactedRevision { .. }) => failure.with_next(AGAIN),
        failure => failure,
    };
    let mut request = request(&arguments)?;
    let mut output = Output::escaping();
    let format = output.format(globals);
    let mut left = arguments.count;
    if arguments.initial {
        let (count, revision) = deliver_current(&client, &arguments, &mut output, format).await?;
        left = left.map(|left| left.saturating_sub(count));
        if left == Some(0) {
            return output.finish();
        }
        request = request.from_revision(revision + 1);
    }
    let mut watch = client.watch(request).await.map_err(failed)?;
    loop {
        let batch = watch.next().await.map_err(failed)?;
        for (index, event) in batch.events.iter().enumerate() {
            match &arguments.exec {
                Some(command) => {
                    let rest = batch.events[index + 1..].iter();
                    let left = rest.take_while(|later| later.revision() == event.revision()).count();
                    let executed = execute(command, event, left).await;
                    // `--from-rev`, which the failure suggests, conflicts with `--initial`.
                    executed.map_err(|failure| if arguments.initial { failure.with_next(AGAIN) } else { failure })?;
                }
                None => show(&mut output, format, event)?,
            }
            if let Some(left) = &mut left {
                *left = left.saturating_sub(1);
                let next = batch.events.get(index + 1);
                // A later watch can only begin at a revision boundary, so this watch must not end
                // in the middle of a revision.
                if *left == 0 && next.is_none_or(|next| next.revision() > event.revision()) {
                    return output.finish();
                }
            }
        }
        // A watch that begins at a future revision has nothing to report before it.
        let has_begun = arguments.from_rev.is_none_or(|from| batch.revision >= from);
        if arguments.progress && batch.events.is_empty() && has_begun {
            output.write(|out| print_progress(out, format, batch.revision))?;
        }
        // Flush, because readers expect each change immediately.
        output.flush()?;
    }
}

/// Delivers the keys that exist. Returns their number, and the revision at which they were read.
async fn deliver_current(
    client: &Client,
    arguments: &WatchArguments,
    output: &mut Output,
    format: Format,
) -> Result<(u64, u64), Failure> {
    if arguments.only == Some(Kind::Delete) {
        return Err(Failure::usage("--initial delivers puts, which --only delete excludes")
            .with_next("omit one of the two options"));
    }
    let mut scan = client.scan(Scan::new(arguments.keys.range()?)).await?;
    let mut count = 0;
    while let Some(kv) = scan.next().await.map_err(|error| Failure::of_aborted_scan(&error))? {
        let event = WatchEvent::Put { kv, previous: None };
        match &arguments.exec {
            // The revision of a current value may be compacted, so a watch cannot resume from it.
            Some(command) => execute(command, &event, 0).await.map_err(|failure| failure.with_next(AGAIN))?,
            None => show(output, format, &event)?,
        }
        count += 1;
    }
    if arguments.progress {
        output.write(|out| print_progress(out, format, scan.revision()))?;
    }
    output.flush()?;
    Ok((count, scan.revision()))
}

fn request(arguments: &WatchArguments) -> Result<Watch, Failure> {
    let mut watch = Watch::range(arguments.keys.range()?);
    if arguments.prev {
        watch = watch.with_previous();
    }
    watch = match arguments.only {
        Some(Kind::Put) => watch.no_deletes(),
        Some(Kind::Delete) => watch.no_puts(),
        None => watch,
    };
    if arguments.progress {
        watch = watch.with_progress();
    }
    Ok(match arguments.from_rev {
        Some(revision) => watch.from_revision(revision),
        None => watch,
    })
}

fn show(output: &mut Output, format: Format, event: &WatchEvent) -> Result<(), Failure> {
    let width = output.width().unwrap_or(usize::MAX);
    output.write(|out| print(out, format, event, width))
}

fn print(out: &mut dyn Write, format: Format, event: &WatchEvent, width: usize) -> io::Result<()> {
    let previous = event.previous().map(|kv| &kv.value[..]);
    let mut columns: Vec<&[u8]> = vec![kind(event).as_bytes(), event.key()];
    if let WatchEvent::Put { kv, .. } = event {
        columns.push(&kv.value);
    }
    columns.extend(previous);
    match format {
        Format::Json => formats::write_event(out, event),
        Format::Plain => {
            out.write_all(&columns.join(&b'\t'))?;
            out.write_all(b"\n")
        }
        Format::Table => {
            let mut shown: Vec<String> = Vec::new();
            let mut available = width;
            for (index, column) in columns.iter().enumerate() {
                // A column may use what the later columns do not need of their equal shares.
                let share = available / (columns.len() - index);
                let needed = |later: &&[u8]| (columns_of(&printable(later, DISPLAY_WIDTH_MAX)) + PADDING).min(share);
                let own = available - columns[index + 1..].iter().map(needed).sum::<usize>();
                let text = printable(column, own.clamp(DISPLAY_WIDTH_MIN, DISPLAY_WIDTH_MAX));
                available = available.saturating_sub(columns_of(&text) + PADDING);
                shown.push(text);
            }
            writeln!(out, "{}", shown.join("  "))
        }
    }
}

/// Reports that all changes up to this revision have been printed.
fn print_progress(out: &mut dyn Write, format: Format, revision: u64) -> io::Result<()> {
    match format {
        Format::Json => writeln!(out, "{}", json!({ "type": "progress", "revision": revision })),
        Format::Plain => writeln!(out, "progress\t{revision}"),
        Format::Table => writeln!(out, "progress  {revision}"),
    }
}

/// Returns the name of the change, for all outputs and for the command's environment.
fn kind(event: &WatchEvent) -> &'static str {
    match event {
        WatchEvent::Put { .. } => "put",
        WatchEvent::Delete { .. } => "delete",
    }
}

/// Runs the command for one event and waits until it exits. `left` is the number of later events of
/// the same revision, for the error message.
async fn execute(command: &OsStr, event: &WatchEvent, left: usize) -> Result<(), Failure> {
    let value = match event {
        WatchEvent::Put { kv, .. } => Some(&kv.value[..]),
        WatchEvent::Delete { .. } => None,
    };
    let mut shell = Command::new("/bin/sh");
    shell.arg("-c").arg(command).stdin(Stdio::piped()).kill_on_drop(true);
    shell.env("RAFTKV_EVENT_TYPE", kind(event)).env("RAFTKV_EVENT_REVISION", event.revision().to_string());
    for (name, bytes) in [("RAFTKV_EVENT_KEY", Some(&event.key()[..])), ("RAFTKV_EVENT_VALUE", value)] {
        match bytes.filter(|bytes| bytes.len() <= VARIABLE_BYTES_MAX && !bytes.contains(&0)) {
            Some(bytes) => shell.env(name, OsStr::from_bytes(bytes)),
            None => shell.env_remove(name),
        };
    }
    let failed = |cause: String| {
        let revision = event.revision();
        Failure::other(format!(
            "the command for the change of {} at revision {revision} {cause}",
            printable(event.key(), DISPLAY_WIDTH_MAX)
        ))
        .with_next(match left {
            0 => format!(
                "the same watch with --from-rev {revision} to repeat the change, or {} to continue after it",
                revision + 1
            ),
            // A watch can only begin at a revision boundary, so it cannot resume in the middle of a
            // revision.
            _ => format!(
                "the same watch with --from-rev {revision} to repeat the change; changes of the same revision still to be processed: {left}"
            ),
        })
    };
    let mut child = shell.spawn().map_err(|cause| failed(format!("cannot be run: {cause}")))?;
    let mut input = child.stdin.take().expect("the child's standard input is a pipe");
    let feed = async move {
        // The command may ignore its input, so a failed write is not an error.
        let _read = input.write_all(value.unwrap_or_default()).await;
    };
    let ((), ended) = tokio::join!(feed, child.wait());
    match ended {
        Ok(status) if status.success() => Ok(()),
        Ok(status) => Err(failed(format!("failed: {status}"))),
        Err(cause) => Err(failed(format!("was started, but waiting for its exit failed: {cause}"))),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use bytes::Bytes;
    use client::KeyValue;

    fn put(key: &'static str, value: &'static [u8]) -> WatchEvent {
        let (key, value) = (Bytes::from(key), Bytes::from_static(value));
        let kv = KeyValue { key, value, create_revision: 2, mod_revision: 7, version: 3, lease: None };
        WatchEvent::Put { previous: None, kv }
    }

    fn delete(key: &'static str) -> WatchEvent {
        WatchEvent::Delete { key: key.into(), revision: 8, previous: None }
    }

    fn printed(format: Format, event: &WatchEvent) -> Vec<u8> {
        let mut out = Vec::new();
        print(&mut out, format, event, 80).unwrap();
        out
    }

    #[test]
    fn a_change_is_one_line_in_each_form() {
        assert_eq!(printed(Format::Plain, &put("a", b"\xff")), b"put\ta\t\xff\n");
        assert_eq!(printed(Format::Plain, &delete("a")), b"delete\ta\n");
        assert_eq!(printed(Format::Table, &put("a", b"\x1b[31m")), b"put  a  \\u{1b}[31m\n");
        assert_eq!(
            String::from_utf8(printed(Format::Json, &put("a", b"1"))).unwrap(),
            "{\"type\":\"put\",\"key\":\"a\",\"value\":\"1\",\"create_revision\":2,\"mod_revision\":7,\"version\":3,\"lease\":null}\n"
        );
        assert_eq!(
            String::from_utf8(printed(Format::Json, &delete("a"))).unwrap(),
            "{\"type\":\"delete\",\"key\":\"a\",\"mod_revision\":8}\n"
        );
    }

    #[test]
    fn a_change_fits_the_terminal() {
        let key = "key/".repeat(20).leak();
        for event in [put(key, &[b'v'; 100]), put(key, b"v"), put("k", &[b'v'; 100])] {
            let line = String::from_utf8(printed(Format::Table, &event)).unwrap();
            assert!((78..=80).contains(&columns_of(line.trim_end())), "{line}");
        }
    }

    #[test]
    fn progress_is_one_line_in_each_form() {
        for (format, wanted) in [
            (Format::Plain, "progress\t7\n"),
            (Format::Table, "progress  7\n"),
            (Format::Json, "{\"type\":\"progress\",\"revision\":7}\n"),
        ] {
            let mut out = Vec::new();
            print_progress(&mut out, format, 7).unwrap();
            assert_eq!(String::from_utf8(out).unwrap(), wanted);
        }
    }

    #[test]
    fn what_was_there_before_is_the_last_column() {
        let WatchEvent::Put { kv, .. } = put("a", b"old") else { panic!("expected a put event") };
        let WatchEvent::Put { kv: new, .. } = put("a", b"new") else { panic!("expected a put event") };
        let event = WatchEvent::Put { kv: new, previous: Some(kv) };
        assert_eq!(printed(Format::Plain, &event), b"put\ta\tnew\told\n");
        let line: serde_json::Value = serde_json::from_slice(&printed(Format::Json, &event)).unwrap();
        assert_eq!((&line["value"], &line["previous"]["value"]), (&"new".into(), &"old".into()));
    }

    #[tokio::test]
    async fn a_command_gets_the_change_and_its_failure_says_how_to_go_on() {
        let _children = crate::process::supervise::CHILDREN.lock().await;
        let folder = tempfile::tempdir().unwrap();
        let file = folder.path().join("out");
        let script = format!(
            "{{ cat; printf ' %s %s %s %s' \"$RAFTKV_EVENT_TYPE\" \"$RAFTKV_EVENT_KEY\" \"$RAFTKV_EVENT_VALUE\" \"$RAFTKV_EVENT_REVISION\"; }} > {}",
            file.display()
        );
        execute(OsStr::new(&script), &put("color", b"green"), 0).await.unwrap();
        assert_eq!(std::fs::read_to_string(&file).unwrap(), "green put color green 7");
        execute(OsStr::new(&script), &delete("color"), 0).await.unwrap();
        assert_eq!(std::fs::read_to_string(&file).unwrap(), " delete color  8");
        execute(OsStr::new(&script), &put("color", b"a\0b"), 0).await.unwrap();
        assert_eq!(std::fs::read(&file).unwrap(), b"a\0b put color  7");
        let amid = execute(OsStr::new("exit 3"), &delete("color"), 2).await.unwrap_err();
        assert_eq!(
            amid.next.as_deref(),
            Some(
                "the same watch with --from-rev 8 to repeat the change; changes of the same revision still to be processed: 2"
            )
        );
        let failure = execute(OsStr::new("exit 3"), &delete("color"), 0).await.unwrap_err().to_string();
        assert!(
            failure.contains("revision 8") && failure.contains("--from-rev 8") && failure.contains('9'),
            "{failure}"
        );
    }
}
