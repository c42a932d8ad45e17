//! `log-level`: shows the log level of running nodes, or changes it for a limited time.

use crate::commands::cluster::member::find;
use crate::connection::connect;
use crate::connection::globals::{Format, Globals};
use crate::failure::Failure;
use crate::output::{Output, print_stderr, table, write_table};
use clap::Args;
use client::{Error, Member};
use futures_util::future::join_all;
use protocol::formats::{format_duration, parse_duration};
use protocol::proto::operations::request::Kind;
use protocol::proto::operations::{LogLevel, LogLevelChange};
use serde_json::json;
use std::io::{self, Write};
use std::time::Duration;

/// Show the log level of the nodes, or change it for a limited time
///
/// Afterwards, and after a restart, `logging.level` applies again. This command needs the role root,
/// but no leader.
#[derive(Debug, Args)]
#[command(after_help = "Examples:
  raftkv-cli log-level debug --node n2 --for 5m
  raftkv-cli log-level info,raftkv_replica=debug
  raftkv-cli log-level --reset")]
pub(crate) struct LogLevelArguments {
    /// error, warn, info, debug, trace, or a filter as in logging.level
    level: Option<String>,
    /// How long the level applies, up to 24h
    #[arg(long = "for", value_name = "DURATION", default_value = "10m", value_parser = duration, requires = "level")]
    duration: Duration,
    /// The name or ID of the node. The default is all members
    #[arg(long, value_name = "MEMBER")]
    node: Option<String>,
    /// Return to the configured level now
    #[arg(long, conflicts_with_all = ["level", "duration"])]
    reset: bool,
}

pub(crate) async fn run(arguments: LogLevelArguments, globals: &Globals) -> Result<(), Failure> {
    let client = connect::client(globals)?;
    let members = match &arguments.node {
        Some(node) => vec![find(&client, node, globals).await?],
        None => connect::all_members(&client).await?,
    };
    let change = if arguments.reset {
        LogLevelChange { filter: Some(String::new()), duration_ms: 0 }
    } else {
        LogLevelChange {
            filter: arguments.level,
            duration_ms: u64::try_from(arguments.duration.as_millis()).unwrap_or(u64::MAX),
        }
    };
    let results = join_all(members.iter().map(|it| client.operate(&it.client_address, Kind::LogLevel(change.clone()))));
    let (mut levels, mut failure) = (Vec::new(), None);
    let mut results: Vec<_> = members.iter().zip(results.await).collect();
    // The first error decides the exit code, so an unknown outcome goes first.
    results.sort_by_key(|(_, result)| !matches!(result, Err(Error::OutcomeUnknown { .. })));
    for (member, result) in results {
        match result {
            Ok(level) => levels.push((member, level)),
            Err(Error::Invalid { cause, .. }) => return Err(Failure::usage(cause)),
            Err(error) if failure.is_none() => failure = Some(error),
            Err(error) => print_stderr(&format!("warning: {}: {error}", member.name)),
        }
    }
    if !levels.is_empty() {
        let mut output = Output::escaping();
        output.write(|out| print(out, &levels, globals.output.unwrap_or(Format::Table)))?;
        output.finish()?;
    }
    failure.map_or(Ok(()), |error| Err(Failure::of_repeatable(error)))
}

fn duration(text: &str) -> Result<Duration, String> {
    let duration = parse_duration(text, None)?;
    if duration < Duration::from_secs(1) { Err("the shortest time is 1s".to_owned()) } else { Ok(duration) }
}

fn print(out: &mut dyn Write, levels: &[(&Member, LogLevel)], format: Format) -> io::Result<()> {
    let fields = |(member, level): &(&Member, LogLevel)| {
        let remaining = level.remaining_ms.map(|ms| format_duration(Duration::from_secs(ms.div_ceil(1000))));
        [member.name.clone(), level.filter.clone(), remaining.map_or_else(|| "-".to_owned(), |it| it.to_string())]
    };
    match format {
        Format::Table => write_table(out, table(&["NAME", "LEVEL", "ENDS IN"]).add_rows(levels.iter().map(fields))),
        Format::Plain => levels.iter().try_for_each(|row| writeln!(out, "{}", fields(row).join("\t"))),
        Format::Json => levels.iter().try_for_each(|(member, LogLevel { filter, remaining_ms })| {
            writeln!(
                out,
                "{}",
                json!({ "id": member.id, "name": member.name, "level": filter, "remaining_ms": remaining_ms })
            )
        }),
    }
}
