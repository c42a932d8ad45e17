//! `history`: prints the changes of one key that have not been compacted.
//!
//! The first change is the key's value at the oldest readable revision. The later changes come from
//! a watch, because reads at earlier revisions cannot find the values from before a delete.

use crate::connection::connect;
use crate::connection::globals::{Format, Globals};
use crate::failure::{Code, Failure};
use crate::options::{self, bytes_of};
use crate::output::{Output, print_stderr, printable, table, write_table};
use bytes::Bytes;
use clap::Args;
use client::{Client, Error, Get, KeyValue, Watch, WatchEvent};
use comfy_table::Table;
use protocol::formats::{self, Zone};
use protocol::proto::operations::TimesRequest;
use serde_json::Value;
use std::ffi::OsString;
use std::time::Duration;

/// The maximum display width of a value in the table.
const DISPLAY_WIDTH_MAX: usize = 40;
const DISPLAY_WIDTH_MIN: usize = 8;
/// The width of a row without its value.
const OTHER_COLUMNS_WIDTH: usize = 46;
/// The most revisions whose times a node returns at once.
const TIMES_AT_ONCE: usize = 1000;
/// The history of a key that does not exist ends with a progress report, so this is how long the
/// command takes for such a key.
const PROGRESS_INTERVAL: Duration = Duration::from_millis(250);

/// Show the earlier values of a key
///
/// Prints every put and delete of the key, oldest first, as far back as the history has not been
/// compacted. If the output is not a terminal, each line is `REVISION<tab>put<tab>VALUE` or
/// `REVISION<tab>delete`. The table also shows when each change was written, and --times adds
/// that as the second field of a line. -o json prints the same objects as `watch`, with the field `time`.
/// Exits with code 3 if the key has no history.
///
/// The node examines the changes of all keys since the last compaction, so the command takes longer
/// in a store with many revisions.
#[derive(Debug, Args)]
#[command(after_help = "Examples:
  raftkv-cli history color
  raftkv-cli get color --rev 12    # the whole value at one revision")]
pub(crate) struct HistoryArguments {
    /// The key, which may contain any bytes
    #[arg(value_parser = options::key())]
    key: OsString,

    /// With -o plain: add the time of each change, in RFC 3339, or - if it is not known
    #[arg(long)]
    times: bool,
}

pub(crate) async fn run(arguments: HistoryArguments, globals: &Globals) -> Result<(), Failure> {
    let (client, key) = (connect::client(globals)?, bytes_of(arguments.key.clone()));
    let (oldest, first) = oldest_value(&client, &key).await?;
    let current = client.get(Get::new(key.clone())).await?;
    let last = current.kv.map_or(current.revision, |kv| kv.mod_revision);
    if oldest > 1 {
        print_stderr(&format!("the history before revision {oldest} has been compacted"));
    }
    let mut changes = Changes::new(&client, globals, arguments.times);
    if let Some(kv) = first {
        changes.add_all(&[WatchEvent::Put { kv, previous: None }]).await?;
    }
    if oldest < last {
        let watch = Watch::key(key).from_revision(oldest + 1).with_progress().progress_every(PROGRESS_INTERVAL);
        replay(&client, watch, last, &mut changes, globals).await?;
    }
    if changes.is_empty {
        return Err(Failure::key_not_found(&arguments.key, &current.endpoint));
    }
    changes.finish()
}

/// Returns the oldest readable revision, and the key as it was at that revision.
async fn oldest_value(client: &Client, key: &Bytes) -> Result<(u64, Option<KeyValue>), Error> {
    let mut revision = 1;
    loop {
        match client.get(Get::new(key.clone()).at_revision(revision)).await {
            Err(Error::CompactedRevision { compacted: Some(oldest), .. }) if oldest > revision => revision = oldest,
            found => return Ok((revision, found?.kv)),
        }
    }
}

/// Adds the events of the watch up to revision `last`.
async fn replay(
    client: &Client,
    watch: Watch,
    last: u64,
    changes: &mut Changes,
    globals: &Globals,
) -> Result<(), Failure> {
    let failed = |error: Error| {
        let is_overtaken = matches!(error, Error::CompactedRevision { .. });
        let failure = Failure::from(error);
        if is_overtaken { failure.with_next("retry; the history was compacted while it was read") } else { failure }
    };
    let mut stream = client.watch(watch).await.map_err(failed)?;
    loop {
        // A watch waits forever for a cluster that is unreachable.
        let Ok(batch) = tokio::time::timeout(globals.timeout, stream.next()).await else {
            return Err(Failure::new(Code::Unavailable, "no node sent the rest of the history in time")
                .at(connect::endpoints_text(globals))
                .with_next("raftkv-cli status, to see which nodes respond; --timeout 30s, to wait longer"));
        };
        let batch = batch.map_err(failed)?;
        changes.add_all(&batch.events[..batch.events.partition_point(|event| event.revision() <= last)]).await?;
        if batch.revision >= last {
            return Ok(());
        }
    }
}

/// Prints changes as they arrive. A table is printed at the end, when its widths are known.
struct Changes {
    output: Output,
    format: Format,
    rows: Table,
    is_empty: bool,
    client: Client,
    zone: Zone,
    shows_times: bool,
    /// Why a change has no time.
    undated: Option<&'static str>,
}

impl Changes {
    fn new(client: &Client, globals: &Globals, with_times: bool) -> Changes {
        let output = Output::escaping();
        let format = output.format(globals);
        Changes {
            output,
            format,
            rows: table(&["REVISION", "TIME", "CHANGE", "VALUE"]),
            is_empty: true,
            client: client.clone(),
            zone: Zone::local().unwrap_or(Zone::UTC),
            shows_times: with_times || format != Format::Plain,
            undated: None,
        }
    }

    async fn add_all(&mut self, events: &[WatchEvent]) -> Result<(), Failure> {
        for events in events.chunks(TIMES_AT_ONCE) {
            let times_ms = if self.shows_times { self.times_of(events).await? } else { Vec::new() };
            for (position, event) in events.iter().enumerate() {
                self.add(event, times_ms.get(position).copied().filter(|time_ms| *time_ms > 0))?;
            }
        }
        Ok(())
    }

    async fn times_of(&mut self, events: &[WatchEvent]) -> Result<Vec<u64>, Failure> {
        let revisions: Vec<u64> = events.iter().map(WatchEvent::revision).collect();
        let times = self.client.times(TimesRequest { revisions, ..TimesRequest::default() }).await?;
        if times.times_ms.contains(&0) {
            self.undated = Some(if times.is_compacted {
                "a change without a time is older than the compacted history"
            } else {
                "a change without a time was written before the upgrade that added times, or by etcd"
            });
        }
        Ok(times.times_ms)
    }

    fn add(&mut self, event: &WatchEvent, time_ms: Option<u64>) -> Result<(), Failure> {
        self.is_empty = false;
        let revision = event.revision();
        let (change, value) = match event {
            WatchEvent::Put { kv, .. } => ("put", Some(&kv.value[..])),
            WatchEvent::Delete { .. } => ("delete", None),
        };
        match self.format {
            Format::Json => {
                let mut object: Value = serde_json::from_str(&formats::event_json(event)).expect("an event is JSON");
                object["time"] = time_ms.map(formats::exact_date).into();
                self.output.write(|out| writeln!(out, "{object}"))
            }
            Format::Plain => self.output.write(|out| {
                write!(out, "{revision}\t")?;
                if self.shows_times {
                    write!(out, "{}\t", time_ms.map_or("-".to_owned(), |time_ms| self.zone.show_exactly(time_ms)))?;
                }
                write!(out, "{change}")?;
                if let Some(value) = value {
                    out.write_all(b"\t")?;
                    out.write_all(value)?;
                }
                writeln!(out)
            }),
            Format::Table => {
                let available = self.output.width().map_or(usize::MAX, |it| it.saturating_sub(OTHER_COLUMNS_WIDTH));
                let value = printable(value.unwrap_or_default(), available.clamp(DISPLAY_WIDTH_MIN, DISPLAY_WIDTH_MAX));
                let time = time_ms.map_or("-".to_owned(), |time_ms| self.zone.show(time_ms));
                self.rows.add_row([revision.to_string(), time, change.to_owned(), value]);
                Ok(())
            }
        }
    }

    fn finish(mut self) -> Result<(), Failure> {
        if self.format == Format::Table {
            self.output.write(|out| write_table(out, &self.rows))?;
        }
        self.output.finish()?;
        self.undated.inspect(|cause| print_stderr(cause));
        Ok(())
    }
}
