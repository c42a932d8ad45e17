//! `ttl`: shows how long a key has left before it expires.

use crate::connection::connect;
use crate::connection::globals::{Format, Globals};
use crate::failure::Failure;
use crate::options::{self, bytes_of};
use crate::output::Output;
use clap::Args;
use client::{Client, Error, Get, LeaseInfo};
use protocol::formats;
use protocol::formats::format_duration;
use serde_json::json;
use std::ffi::OsString;
use std::io::{self, Write};
use std::time::Duration;

/// Show the remaining time to live of a key
///
/// If the output is not a terminal, prints the remaining seconds, rounded up, or `none` if the key
/// does not expire. Exits with code 3 if the key does not exist.
#[derive(Debug, Args)]
#[command(after_help = "Examples:
  raftkv-cli put session/7 ann --ttl 60s
  raftkv-cli ttl session/7")]
pub(crate) struct TtlArguments {
    /// The key, which may contain any bytes
    #[arg(value_parser = options::key())]
    key: OsString,
}

pub(crate) async fn run(arguments: TtlArguments, globals: &Globals) -> Result<(), Failure> {
    let lease = lease_of(&connect::client(globals)?, &arguments.key).await?;
    let mut output = Output::escaping();
    let format = output.format(globals);
    output.write(|out| print(out, &bytes_of(arguments.key), lease, format))?;
    output.finish()
}

async fn lease_of(client: &Client, key: &OsString) -> Result<Option<LeaseInfo>, Failure> {
    let mut expired = None;
    loop {
        let found = client.get(Get::new(bytes_of(key.clone()))).await?;
        let kv = found.kv.filter(|kv| Some(kv.mod_revision) != expired);
        let kv = kv.ok_or_else(|| Failure::key_not_found(key, &found.endpoint))?;
        let Some(id) = kv.lease else { return Ok(None) };
        match client.show_lease(id, false).await {
            // Between the two requests, the key has expired or was written with another lease.
            Err(Error::LeaseUnknown { .. }) => expired = Some(kv.mod_revision),
            shown => return Ok(Some(shown?.0)),
        }
    }
}

fn print(out: &mut dyn Write, key: &[u8], lease: Option<LeaseInfo>, format: Format) -> io::Result<()> {
    let seconds = |time: Duration| time.as_secs() + u64::from(time.subsec_nanos() > 0);
    match (format, lease) {
        (Format::Json, _) => {
            let (name, key) = formats::key_field(key);
            let (ttl, remaining) = lease.map(|lease| (lease.ttl.as_millis(), lease.remaining.as_millis())).unzip();
            let id = lease.map(|lease| lease.id);
            writeln!(out, "{}", json!({ name: key, "lease": id, "ttl_ms": ttl, "remaining_ms": remaining }))
        }
        (Format::Plain, None) => writeln!(out, "none"),
        (Format::Plain, Some(lease)) => writeln!(out, "{}", seconds(lease.remaining)),
        (Format::Table, None) => writeln!(out, "the key does not expire"),
        (Format::Table, Some(LeaseInfo { id, ttl, remaining, .. })) => {
            let remaining = format_duration(Duration::from_secs(seconds(remaining)).min(ttl));
            writeln!(out, "{remaining} left of {} (lease {id})", format_duration(ttl))
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_remaining_time_is_rounded_up_except_in_json() {
        let (ttl, remaining) = (Duration::from_secs(90), Duration::from_millis(61_200));
        let lease = LeaseInfo { id: 7, ttl, remaining, key_count: 1, of_one_key: true };
        for (format, wanted) in [
            (Format::Plain, "62\n"),
            (Format::Table, "1m 2s left of 1m 30s (lease 7)\n"),
            (Format::Json, "{\"key\":\"k\",\"lease\":7,\"ttl_ms\":90000,\"remaining_ms\":61200}\n"),
        ] {
            let mut out = Vec::new();
            print(&mut out, b"k", Some(lease), format).unwrap();
            assert_eq!(String::from_utf8(out).unwrap(), wanted);
        }
    }

    #[test]
    fn rounding_does_not_leave_more_time_than_the_ttl() {
        let (ttl, remaining) = (Duration::from_millis(1_500), Duration::from_millis(1_400));
        let lease = LeaseInfo { id: 7, ttl, remaining, key_count: 1, of_one_key: true };
        let mut out = Vec::new();
        print(&mut out, b"k", Some(lease), Format::Table).unwrap();
        assert_eq!(String::from_utf8(out).unwrap(), "1s 500ms left of 1s 500ms (lease 7)\n");
    }
}
