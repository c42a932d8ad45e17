//! `lease`: grants, revokes, keeps alive and shows leases.

use crate::connection::connect;
use crate::connection::globals::Format;
use crate::connection::globals::Globals;
use crate::failure::Failure;
use crate::options::{self};
use crate::output::{Output, print_result, print_stderr, printable, rough_duration, table, write_table};
use crate::process::interrupt;
use bytes::Bytes;
use clap::Subcommand;
use client::{Client, LeaseInfo, NewLease, RevokedLease};
use protocol::formats;
use protocol::formats::format_duration;
use serde_json::{Value, json};
use std::io::{self, Write};
use std::time::Duration;

/// The maximum display width of a key on a terminal, in columns.
const DISPLAY_WIDTH_MAX: usize = 72;

/// The subcommands of `lease`.
#[derive(Debug, Subcommand)]
pub(crate) enum LeaseCommand {
    /// Create a lease and print its ID
    ///
    /// The lease expires after TTL unless it is kept alive. Each keep-alive restarts the TTL. When
    /// the lease expires, the keys that were put with --lease are deleted.
    #[command(after_help = "Examples:
  lease=$(raftkv-cli lease grant 60s)
  raftkv-cli put services/web 10.0.0.7:80 --lease \"$lease\"
  raftkv-cli lease keep-alive \"$lease\"")]
    Grant {
        /// Time to live without a keep-alive, such as 60s
        #[arg(value_name = "TTL", value_parser = options::ttl)]
        ttl: Duration,
        /// The ID of the lease, from 1 to 9223372036854775807. By default, the cluster chooses an
        /// unused ID. Exits with code 4 if the ID is in use
        #[arg(long, value_parser = options::lease_id)]
        id: Option<u64>,
    },
    /// Revoke a lease and delete its keys
    ///
    /// Prints the number of deleted keys. Exits with code 3 if the lease does not exist.
    Revoke {
        /// The ID of the lease
        #[arg(value_parser = options::lease_id)]
        id: u64,
    },
    /// Keep a lease alive until Ctrl-C
    ///
    /// Exits with code 3 if the lease does not exist, has expired or was revoked. Exits with code 5
    /// if the cluster was unreachable or this program was suspended for the lease's whole time to
    /// live.
    KeepAlive {
        /// The ID of the lease
        #[arg(value_parser = options::lease_id)]
        id: u64,
        /// Send only one keep-alive, and print the new time to live
        #[arg(long)]
        once: bool,
    },
    /// Show the remaining time and the keys of a lease
    ///
    /// Exits with code 3 if the lease does not exist.
    Show {
        /// The ID of the lease
        #[arg(value_parser = options::lease_id)]
        id: u64,
    },
    /// List all leases
    ///
    /// The REMARK column marks leases that `put --ttl` created for a single key. If the output is
    /// not a terminal, each line is `ID<tab>TTL<tab>LEFT<tab>KEYS`, with times in milliseconds.
    List,
}

pub(crate) async fn run(command: LeaseCommand, globals: &Globals) -> Result<(), Failure> {
    let client = connect::client(globals)?;
    match command {
        LeaseCommand::Grant { ttl, id } => grant(&client, ttl, id, globals).await,
        LeaseCommand::Revoke { id } => revoke(&client, id, globals).await,
        LeaseCommand::KeepAlive { id, once: true } => {
            let ttl = client.keep_lease_alive(id).await?;
            let object = json!({ "id": id, "ttl_ms": milliseconds(ttl) });
            print_result(globals, format_duration(ttl), &object)
        }
        LeaseCommand::KeepAlive { id, once: false } => keep_alive(&client, id, globals).await,
        LeaseCommand::Show { id } => show(&client, id, globals).await,
        LeaseCommand::List => list(&client, globals).await,
    }
}

async fn grant(client: &Client, ttl: Duration, id: Option<u64>, globals: &Globals) -> Result<(), Failure> {
    let lease = NewLease::new(ttl);
    let lease = id.map_or(lease, |id| lease.with_id(id));
    let granted = client.create_lease(lease).await;
    connect::close_session(client, globals).await;
    let granted = granted?;
    print_result(globals, granted.id, &json!({ "id": granted.id, "ttl_ms": milliseconds(granted.ttl) }))
}

async fn revoke(client: &Client, id: u64, globals: &Globals) -> Result<(), Failure> {
    let revoked = client.revoke_lease(id).await;
    connect::close_session(client, globals).await;
    let RevokedLease { deleted, revision, .. } = revoked?;
    print_result(globals, deleted, &json!({ "id": id, "deleted": deleted, "revision": revision }))
}

async fn keep_alive(client: &Client, id: u64, globals: &Globals) -> Result<(), Failure> {
    let lease = client.hold_lease(id).await?;
    print_stderr(&format!(
        "lease {id} is kept alive with a TTL of {}; press Ctrl-C to stop",
        format_duration(lease.ttl())
    ));
    tokio::select! {
        loss = lease.lost() => Err(Failure::of_lease_loss(&format!("lease {id}"), &loss, connect::endpoints_text(globals))),
        ended = interrupt::interrupted() => ended,
    }
}

async fn show(client: &Client, id: u64, globals: &Globals) -> Result<(), Failure> {
    let (lease, keys) = client.show_lease(id, true).await?;
    let mut output = Output::escaping();
    let show = durations_for(&output);
    output.write(|out| print_one(out, &lease, &keys, globals.output.unwrap_or(Format::Table), show))?;
    output.finish()
}

async fn list(client: &Client, globals: &Globals) -> Result<(), Failure> {
    let mut output = Output::escaping();
    let format = output.format(globals);
    let show = durations_for(&output);
    let mut after = 0;
    let mut headed = false;
    loop {
        let page = client.list_leases(after).await?;
        // Column widths are computed for each page. Only the first page has a header.
        output.write(|out| print_list(out, &page.leases, format, !headed, show))?;
        headed = true;
        match page.leases.last() {
            Some(last) if page.more => after = last.id,
            Some(_) | None => return output.finish(),
        }
    }
}

fn milliseconds(duration: Duration) -> u64 {
    u64::try_from(duration.as_millis()).unwrap_or(u64::MAX)
}

fn json_of(lease: &LeaseInfo) -> Value {
    json!({
        "id": lease.id,
        "ttl_ms": milliseconds(lease.ttl),
        "remaining_ms": milliseconds(lease.remaining),
        "keys": lease.key_count,
        "of_one_key": lease.of_one_key,
    })
}

/// How a table shows a duration.
type Show = fn(Duration) -> String;

fn durations_for(output: &Output) -> Show {
    if output.is_terminal() { rough_duration } else { in_tenths }
}

fn in_tenths(duration: Duration) -> String {
    format_duration(Duration::from_millis(milliseconds(duration) / 100 * 100))
}

fn print_one(out: &mut dyn Write, lease: &LeaseInfo, keys: &[Bytes], format: Format, show: Show) -> io::Result<()> {
    match format {
        Format::Json => {
            let mut object = json_of(lease);
            object["key_names"] = keys
                .iter()
                .map(|key| {
                    let (name, key) = formats::key_field(key);
                    json!({ name: key })
                })
                .collect();
            writeln!(out, "{object}")
        }
        Format::Plain => {
            for key in keys {
                out.write_all(key)?;
                out.write_all(b"\n")?;
            }
            Ok(())
        }
        Format::Table => {
            print_list(out, std::slice::from_ref(lease), Format::Table, true, show)?;
            keys.iter().try_for_each(|key| writeln!(out, "  {}", printable(key, DISPLAY_WIDTH_MAX)))
        }
    }
}

fn print_list(out: &mut dyn Write, leases: &[LeaseInfo], format: Format, headed: bool, show: Show) -> io::Result<()> {
    match format {
        Format::Json => leases.iter().try_for_each(|lease| writeln!(out, "{}", json_of(lease))),
        Format::Plain => leases.iter().try_for_each(|lease| {
            let (ttl, remaining) = (milliseconds(lease.ttl), milliseconds(lease.remaining));
            writeln!(out, "{}\t{ttl}\t{remaining}\t{}", lease.id, lease.key_count)
        }),
        Format::Table => {
            let mut rows = table(if headed { &["LEASE", "TTL", "LEFT", "KEYS", "REMARK"] } else { &[] });
            for lease in leases {
                let remark = if lease.of_one_key { "of its key" } else { "" };
                let (ttl, left) = (show(lease.ttl), show(lease.remaining));
                rows.add_row([lease.id.to_string(), ttl, left, lease.key_count.to_string(), remark.to_owned()]);
            }
            write_table(out, &rows)
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn lease() -> LeaseInfo {
        let (ttl, remaining) = (Duration::from_secs(60), Duration::from_millis(12_345));
        LeaseInfo { id: 7, ttl, remaining, key_count: 2, of_one_key: false }
    }

    fn text(print: impl FnOnce(&mut Vec<u8>) -> io::Result<()>) -> String {
        let mut out = Vec::new();
        print(&mut out).unwrap();
        String::from_utf8(out).unwrap()
    }

    #[test]
    fn a_lease_is_shown_with_its_keys() {
        let keys = [Bytes::from_static(b"a"), Bytes::from_static(b"\xff")];
        let shown = text(|out| print_one(out, &lease(), &keys, Format::Table, in_tenths));
        assert!(shown.contains("12s 300ms") && shown.ends_with("\n  a\n  \\xff\n"), "{shown}");
        let on_terminal = text(|out| print_one(out, &lease(), &[], Format::Table, rough_duration));
        assert!(on_terminal.contains(" 12s ") && !on_terminal.contains("ms"), "{on_terminal}");
        let object: Value =
            serde_json::from_str(&text(|out| print_one(out, &lease(), &keys, Format::Json, in_tenths))).unwrap();
        assert_eq!((&object["remaining_ms"], &object["key_names"][1]["key_base64"]), (&json!(12_345), &json!("/w==")));
        assert_eq!(text(|out| print_one(out, &lease(), &keys[..1], Format::Plain, in_tenths)), "a\n");
    }

    #[test]
    fn a_list_has_one_line_for_each() {
        let leases = [lease(), LeaseInfo { id: 8, of_one_key: true, ..lease() }];
        assert_eq!(
            text(|out| print_list(out, &leases, Format::Plain, true, in_tenths)),
            "7\t60000\t12345\t2\n8\t60000\t12345\t2\n"
        );
        let table = text(|out| print_list(out, &leases, Format::Table, true, in_tenths));
        assert!(table.starts_with("  LEASE") || table.starts_with(" LEASE") || table.starts_with("LEASE"), "{table}");
        assert!(table.contains("of its key"), "{table}");
        assert_eq!(text(|out| print_list(out, &leases, Format::Json, true, in_tenths)).lines().count(), 2);
    }
}
