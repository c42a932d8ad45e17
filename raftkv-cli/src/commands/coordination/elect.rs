//! `elect`: campaigns in an election, or observes its leader.

use crate::connection::connect;
use crate::connection::globals::Format;
use crate::connection::globals::Globals;
use crate::failure::{Code, Failure};
use crate::options::bytes_of;
use crate::options::{self};
use crate::output::{Output, print_stderr, printable};
use crate::process::interrupt;
use crate::quoting::quoted;
use bytes::Bytes;
use clap::Args;
use client::{Client, Elected, Election, ElectionError, Error, Leadership, describe_holder};
use protocol::formats;
use serde_json::{Value, json};
use std::ffi::OsString;
use std::io::{self, Write};
use std::time::{Duration, Instant};

/// The maximum display width of a leader's value on a terminal, in columns.
const DISPLAY_WIDTH_MAX: usize = 200;
/// A leader without a VALUE updates the time in its description if it waited at least this long to
/// be elected.
const DESCRIPTION_UPDATE_AFTER: Duration = Duration::from_secs(1);

/// Campaign in an election, or observe its leader
///
/// Waits until the election is won, prints the fencing token, and remains the leader until Ctrl-C.
/// Exits with code 5 if the cluster was unreachable or this program was suspended for the duration
/// of --ttl, and with code 3 if the cluster has revoked the leadership. Another candidate may then
/// be the leader.
///
/// With --observe, does not campaign and takes no VALUE. Prints the current leader as
/// `TOKEN<tab>VALUE`, and again after each change; an empty line means that there is no leader. A
/// candidate prints only its own token, so that its output is unambiguous for scripts. To campaign
/// and observe, run both commands.
///
/// Without VALUE, the leader publishes its user, host and process, and the time when it was
/// elected.
#[derive(Debug, Args)]
#[command(after_help = "Examples:
  raftkv-cli elect scheduler 10.0.0.7:9000
  raftkv-cli elect nightly-report
  raftkv-cli elect scheduler --observe -o json")]
pub(crate) struct ElectArguments {
    /// The name of the election; its keys begin with NAME/@
    #[arg(value_name = "NAME", value_parser = options::name())]
    pub(crate) name: OsString,
    /// The value to publish as the leader, usually its address. The default is its user, host and
    /// process
    #[arg(value_name = "VALUE")]
    pub(crate) value: Option<OsString>,
    /// Observe the leader without campaigning
    #[arg(long, conflicts_with = "ttl")]
    pub(crate) observe: bool,
    /// How long leadership lasts after this program is killed, such as 10s
    #[arg(long, value_name = "DURATION", default_value = "10s", value_parser = options::ttl)]
    pub(crate) ttl: Duration,
}

pub(crate) async fn run(arguments: ElectArguments, globals: &Globals) -> Result<(), Failure> {
    if arguments.observe && arguments.value.is_some() {
        let name = quoted(&arguments.name);
        return Err(Failure::usage("--observe watches an election without campaigning, so it takes no VALUE")
            .with_next(format!(
                "raftkv-cli elect {name} --observe to watch, or raftkv-cli elect {name} VALUE to campaign"
            )));
    }
    let client = connect::client(globals)?;
    let outcome = if arguments.observe {
        observe(&client, &arguments, globals).await
    } else {
        campaign(&client, &arguments, globals).await
    };
    connect::close_session(&client, globals).await;
    outcome
}

async fn campaign(client: &Client, arguments: &ElectArguments, globals: &Globals) -> Result<(), Failure> {
    let election = Election::new(bytes_of(arguments.name.clone())).ttl(arguments.ttl);
    let value = arguments.value.clone().map_or_else(|| describe_holder().into(), bytes_of);
    let began = Instant::now();
    let won = client.campaign_unless(election, value.clone(), interrupt::interrupted()).await;
    let won = won.map_err(|error| match error {
        ElectionError::Request(error) => error.into(),
        ElectionError::Lost(loss) => {
            Failure::of_lost_queue_position("the candidacy", &loss, connect::endpoints_text(globals))
        }
    })?;
    let interrupted = || Failure::new(Code::Interrupted, "interrupted before the election was won");
    let leadership = won.ok_or_else(interrupted)?;
    // The initial description contains the time when the campaign began, not when it was won.
    let description = (arguments.value.is_none() && began.elapsed() >= DESCRIPTION_UPDATE_AFTER).then(describe_holder);
    let published = description.clone().map_or(value, Bytes::from);
    let outcome = tokio::select! {
        outcome = lead(&leadership, published, arguments, globals) => outcome,
        never = proclaim(&leadership, description) => never,
    };
    if !leadership.is_lost() {
        match leadership.resign().await {
            // It is not an error if the lease has already expired.
            Ok(_) | Err(Error::LeaseUnknown { .. }) => {}
            Err(error) => {
                print_stderr(&format!(
                    "the leadership could not be released, and will expire within {:?}: {error}",
                    arguments.ttl
                ));
            }
        }
    }
    outcome
}

/// Prints the fencing token, and holds the leadership until Ctrl-C or until it is lost.
async fn lead(
    leadership: &Leadership,
    value: Bytes,
    arguments: &ElectArguments,
    globals: &Globals,
) -> Result<(), Failure> {
    let elected = Elected { value, key: leadership.key().clone(), token: leadership.token() };
    let mut output = Output::escaping();
    output.write(|out| match globals.output {
        Some(Format::Json) => print(out, Some(&elected), Format::Json),
        Some(Format::Table | Format::Plain) | None => writeln!(out, "{}", elected.token),
    })?;
    output.finish()?;
    print_stderr("elected; Ctrl-C resigns");
    tokio::select! {
        loss = leadership.lost() => {
            let what = format!("election {}", quoted(&arguments.name));
            Err(Failure::of_lost_queue_position(&what, &loss, connect::endpoints_text(globals)))
        }
        ended = interrupt::interrupted() => ended,
    }
}

/// Publishes the updated value, if one is given, and never returns.
async fn proclaim(leadership: &Leadership, value: Option<String>) -> Result<(), Failure> {
    if let Some(value) = value {
        // If this fails, observers keep the old value. A loss of leadership is reported elsewhere.
        let _proclaimed = leadership.proclaim(value).await;
    }
    std::future::pending().await
}

async fn observe(client: &Client, arguments: &ElectArguments, globals: &Globals) -> Result<(), Failure> {
    let mut observer = client.observe(bytes_of(arguments.name.clone()))?;
    let mut output = Output::escaping();
    let format = output.format(globals);
    loop {
        let elected = tokio::select! {
            elected = observer.next() => elected?,
            ended = interrupt::interrupted() => return ended,
        };
        output.write(|out| print(out, elected.as_ref(), format))?;
        output.flush()?;
    }
}

fn print(out: &mut dyn Write, elected: Option<&Elected>, format: Format) -> io::Result<()> {
    match (format, elected) {
        (Format::Json, elected) => writeln!(out, "{}", elected.map_or(Value::Null, to_json)),
        (Format::Plain, None) => writeln!(out),
        (Format::Plain, Some(elected)) => {
            write!(out, "{}\t", elected.token)?;
            out.write_all(&elected.value)?;
            writeln!(out)
        }
        (Format::Table, None) => writeln!(out, "nobody leads"),
        (Format::Table, Some(elected)) => {
            writeln!(out, "{}  {}", elected.token, printable(&elected.value, DISPLAY_WIDTH_MAX))
        }
    }
}

fn to_json(elected: &Elected) -> Value {
    let (key_name, key) = formats::key_field(&elected.key);
    let (value_name, value) = formats::value_field(&elected.value);
    json!({ key_name: key, value_name: value, "token": elected.token })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_leader_is_shown_in_every_form_and_so_is_none() {
        let elected = Elected { value: Bytes::from_static(b"\xff"), key: Bytes::from_static(b"s/@07"), token: 12 };
        let shown = |elected: Option<&Elected>, format| {
            let mut out = Vec::new();
            print(&mut out, elected, format).unwrap();
            out
        };
        assert_eq!(shown(Some(&elected), Format::Plain), b"12\t\xff\n");
        assert_eq!(shown(Some(&elected), Format::Table), b"12  \\xff\n");
        assert_eq!(
            shown(Some(&elected), Format::Json),
            b"{\"key\":\"s/@07\",\"value_base64\":\"/w==\",\"token\":12}\n"
        );
        assert_eq!(shown(None, Format::Plain), b"\n");
        assert_eq!(shown(None, Format::Json), b"null\n");
    }
}
