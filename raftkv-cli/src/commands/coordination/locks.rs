//! `locks`: lists locks and elections with their holders and waiters.

use crate::commands::access::readable::{self, intersection};
use crate::connection::connect;
use crate::connection::globals::{Format, Globals};
use crate::failure::Failure;
use crate::options::{bytes_of, warn_if_pattern};
use crate::output::{Output, print_stderr, printable, printable_key, table, text_column_widths, write_table};
use crate::quoting::quoted;
use bytes::Bytes;
use clap::Args;
use client::{Client, Error, Get, KeyValue, Range, Scan};
use futures_util::{StreamExt, stream};
use protocol::formats;
use serde_json::json;
use std::ffi::OsString;
use std::io::{self, Write};

/// The maximum display width of a name or a description in the table.
const DISPLAY_WIDTH_MAX: usize = 200;
const HEADERS: [&str; 5] = ["NAME", "STATE", "TOKEN", "LEASE", "CLIENT"];
/// The number of values that are read at the same time.
const READS_IN_FLIGHT: usize = 16;

/// List locks and elections with their holders and waiters
///
/// Finds the locks and elections of raftkv's clients and of etcd's clients. Each holder or leader is
/// followed by its waiters, in the order in which they will get their turn. `lease revoke LEASE` removes
/// a client from the queue. Any key that is named NAME/LEASE, with its own lease in hexadecimal, looks like
/// an entry of such a queue, even if a program uses it to register a service.
///
/// The command reads the names of all keys with the prefix that you may read. In a
/// large store, a prefix makes it faster.
///
/// If the output is not a terminal, each line is `NAME<tab>POSITION<tab>TOKEN<tab>LEASE<tab>CLIENT`. The
/// holder has the position 0, and TOKEN is the fencing token.
#[derive(Debug, Args)]
#[command(after_help = "Examples:
  raftkv-cli locks
  raftkv-cli locks jobs/ -o json")]
pub(crate) struct LocksArguments {
    /// List only the names with this prefix
    prefix: Option<OsString>,
}

/// A client in the queue of a lock or an election.
struct Entry {
    name: Bytes,
    key: Bytes,
    lease: u64,
    token: u64,
    /// The number of clients before this one.
    position: usize,
}

pub(crate) async fn run(arguments: LocksArguments, globals: &Globals) -> Result<(), Failure> {
    let client = &connect::client(globals)?;
    let prefix = arguments.prefix.unwrap_or_default();
    warn_if_pattern(&prefix);
    let failed = |error| Failure::of_aborted_scan(&error);
    let parts = readable::parts(client, Range::prefix(bytes_of(prefix.clone()))).await?;
    let (mut entries, revision) = find(client, parts).await.map_err(failed)?;
    entries.retain(|entry| entry.name.starts_with(&bytes_of(prefix.clone())));
    let mut output = Output::escaping();
    let format = output.format(globals);
    if entries.is_empty() {
        if format == Format::Table {
            print_stderr(&if prefix.is_empty() {
                "no lock is held, and no election has a candidate".to_owned()
            } else {
                format!("no lock or election has a name that begins with {}", quoted(&prefix))
            });
        }
        return Ok(());
    }
    let with_value = |entry: Entry| async move {
        let kv = client.get(Get::new(entry.key.clone()).at_revision(revision)).await?.kv;
        Ok::<_, Error>((entry, kv.map(|kv| kv.value).unwrap_or_default()))
    };
    let mut described = stream::iter(entries).map(with_value).buffered(READS_IN_FLIGHT);
    let mut rows = Vec::new();
    while let Some((entry, value)) = described.next().await.transpose().map_err(failed)? {
        match format {
            Format::Table => rows.push(entry.row(&value)),
            Format::Plain => output.write(|out| entry.write_plain(out, &value))?,
            Format::Json => output.write(|out| entry.write_json(out, &value))?,
        }
    }
    if format == Format::Table {
        let fitted = fit(rows, output.width());
        output.write(|out| write_table(out, table(&HEADERS).add_rows(fitted)))?;
    }
    output.finish()
}

/// Shortens names and descriptions, so that each client takes one line of the terminal.
fn fit(mut rows: Vec<[String; 5]>, width: Option<usize>) -> Vec<[String; 5]> {
    let longest: [usize; 5] =
        std::array::from_fn(|column| rows.iter().map(|row| row[column].len()).fold(HEADERS[column].len(), usize::max));
    let [name_width, client_width] = text_column_widths(width, &longest[1..4], [longest[0], longest[4]]);
    for [name, .., client] in rows.iter_mut().filter(|_| width.is_some()) {
        *name = printable_key(name.as_bytes(), name_width);
        *client = printable(client.as_bytes(), client_width);
    }
    rows
}

/// Returns the entries in the order of their names and positions, and the revision that was read.
async fn find(client: &Client, parts: Vec<Range>) -> Result<(Vec<Entry>, u64), Error> {
    let mut entries = Vec::new();
    let mut revision = None;
    for part in parts {
        let mut scan = Scan::new(part.clone()).keys_only();
        scan.revision = revision;
        let mut scan = client.scan(scan).await?;
        revision = Some(scan.revision());
        // If only a part of a queue was read, a waiter could look like the holder.
        let is_whole = |entry: &Entry| {
            let queue = Range::prefix([&entry.name[..], b"/"].concat());
            intersection(&queue, &part) == queue
        };
        while let Some(kv) = scan.next().await? {
            entries.extend(Entry::of(&kv).filter(is_whole));
        }
    }
    entries.sort_by(|a, b| (&a.name, a.token).cmp(&(&b.name, b.token)));
    for queue in entries.chunk_by_mut(|a, b| a.name == b.name) {
        queue.iter_mut().enumerate().for_each(|(position, entry)| entry.position = position);
    }
    Ok((entries, revision.expect("there is at least one part")))
}

impl Entry {
    /// raftkv's clients wait with the key `NAME/@LEASE`, and etcd's clients with `NAME/LEASE`.
    fn of(kv: &KeyValue) -> Option<Entry> {
        let lease = kv.lease?;
        let endings = [format!("/@{lease:016x}"), format!("/{lease:x}")];
        let name_bytes = endings.iter().find_map(|ending| kv.key.strip_suffix(ending.as_bytes()))?.len();
        // A slice would keep the whole response in memory.
        let key = Bytes::copy_from_slice(&kv.key);
        Some(Entry { name: key.slice(..name_bytes), key, lease, token: kv.create_revision, position: 0 })
    }

    fn row(&self, value: &[u8]) -> [String; 5] {
        let state = if self.position == 0 { "holds" } else { "waits" };
        let [name, client] = [&self.name[..], value].map(|text| printable(text, DISPLAY_WIDTH_MAX));
        [name, state.to_owned(), self.token.to_string(), self.lease.to_string(), client]
    }

    fn write_plain(&self, out: &mut dyn Write, value: &[u8]) -> io::Result<()> {
        let [name, client] = [&self.name[..], value].map(|text| printable(text, usize::MAX));
        writeln!(out, "{name}\t{}\t{}\t{}\t{client}", self.position, self.token, self.lease)
    }

    fn write_json(&self, out: &mut dyn Write, value: &[u8]) -> io::Result<()> {
        let (key_field, key) = formats::key_field(&self.key);
        let (value_field, value) = formats::value_field(value);
        let object = json!({
            "name": String::from_utf8_lossy(&self.name),
            "position": self.position,
            "token": self.token,
            "lease": self.lease,
            key_field: key,
            value_field: value,
        });
        writeln!(out, "{object}")
    }
}
