//! `quota`: limits the data under a prefix, and what a user may do.

use super::{align_numbers, ask_all};
use crate::commands::cluster::settings;
use crate::connection::connect;
use crate::connection::globals::{Format, Globals};
use crate::failure::{Code, Failure};
use crate::options::{bytes_of, warn_if_pattern};
use crate::output::{Output, print_stderr, printable, printable_key, table, write_table};
use bytes::Bytes;
use clap::{ArgGroup, Args, Subcommand};
use client::{AccessError, Client};
use protocol::formats::{parse_count, parse_size};
use protocol::health::usage::prefix_field;
use protocol::proto::control::request::Kind as Control;
use protocol::proto::control::{Quota, QuotaKind, Quotas};
use protocol::proto::operations::Empty;
use protocol::proto::operations::request::Kind;
use serde_json::{Value, json};
use std::collections::BTreeMap;
use std::ffi::OsString;
use std::io::{self, Write};

/// The maximum display width of a prefix or a name in a table, in columns.
const SUBJECT_WIDTH_MAX: usize = 32;

/// The subcommands of `quota`.
#[derive(Debug, Subcommand)]
pub(crate) enum QuotaCommand {
    /// List the quotas, and how much of each is used
    ///
    /// For watches and connections, the use is that on the node where it is highest. If the output is
    /// not a terminal, each line is `prefix|user<tab>NAME<tab>QUOTA<tab>USED<tab>MAX`.
    List,
    /// Set quotas for a prefix or a user
    ///
    /// Other quotas of the prefix or the user stay as they are. A quota below the current use removes
    /// nothing, and a quota on a prefix never blocks a delete.
    #[command(after_help = "Examples:
  raftkv-cli quota set --prefix team-a/ --bytes 1GiB --keys 100000
  raftkv-cli quota set --user ci --rate 500 --leases 100")]
    Set {
        #[command(flatten)]
        subject: Subject,
        #[command(flatten)]
        amounts: Amounts,
    },
    /// Remove quotas of a prefix or a user
    ///
    /// Exits with code 3 if there is no such quota.
    #[command(after_help = "Examples:
  raftkv-cli quota unset --prefix team-a/
  raftkv-cli quota unset --user ci rate")]
    Unset {
        #[command(flatten)]
        subject: Subject,
        /// The quotas to remove. The default is all
        #[arg(value_name = "QUOTA", value_parser = ["bytes", "keys", "rate", "leases", "watches", "connections"])]
        kinds: Vec<String>,
    },
}

/// What a quota applies to.
#[derive(Debug, Args)]
#[group(required = true, multiple = false)]
pub(crate) struct Subject {
    /// The keys with this prefix
    #[arg(long)]
    prefix: Option<OsString>,
    /// The clients with this name in their certificate, token or login
    #[arg(long, value_name = "NAME")]
    user: Option<String>,
}

/// The new maximums.
#[derive(Debug, Args)]
#[group(skip)]
#[command(group = ArgGroup::new("amounts").required(true).multiple(true))]
pub(crate) struct Amounts {
    /// The most bytes in the keys and current values under the prefix, such as 1GiB
    #[arg(long, value_name = "SIZE", value_parser = size, group = "amounts", conflicts_with = "user")]
    bytes: Option<u64>,
    /// The most keys under the prefix
    #[arg(long, value_name = "N", value_parser = parse_count, group = "amounts", conflicts_with = "user")]
    keys: Option<u64>,
    /// The most requests per second that the user may send to each node
    #[arg(long, value_name = "N", value_parser = parse_count, group = "amounts", conflicts_with = "prefix")]
    rate: Option<u64>,
    /// The most leases of the user
    #[arg(long, value_name = "N", value_parser = parse_count, group = "amounts", conflicts_with = "prefix")]
    leases: Option<u64>,
    /// The most watches of the user on each node
    #[arg(long, value_name = "N", value_parser = parse_count, group = "amounts", conflicts_with = "prefix")]
    watches: Option<u64>,
    /// The most connections of the user to each node
    #[arg(long, value_name = "N", value_parser = parse_count, group = "amounts", conflicts_with = "prefix")]
    connections: Option<u64>,
}

impl Subject {
    fn name(&self) -> Bytes {
        self.prefix.clone().map_or_else(|| self.user.clone().unwrap_or_default().into(), bytes_of)
    }

    fn has(&self, quota: &Quota) -> bool {
        quota.kind().is_of_prefix() == self.prefix.is_some() && quota.subject == self.name()
    }
}

pub(crate) async fn run(command: QuotaCommand, globals: &Globals) -> Result<(), Failure> {
    let client = connect::client(globals)?;
    match command {
        QuotaCommand::List => print(&list(&client, globals).await?, globals),
        QuotaCommand::Set { subject, amounts } => set(&client, &subject, &amounts, globals).await,
        QuotaCommand::Unset { subject, kinds } => {
            let mut quotas = list(&client, globals).await?;
            quotas.retain(|it| {
                subject.has(it) && (kinds.is_empty() || kinds.iter().any(|kind| kind == it.kind().name()))
            });
            if quotas.is_empty() {
                return Err(Failure::new(Code::NotFound, "there is no such quota").with_next("raftkv-cli quota list"));
            }
            let quotas = quotas.into_iter().map(|quota| Quota { max: None, used: None, ..quota }).collect();
            settings::send(&client, Control::ChangeQuotas(Quotas { quotas })).await
        }
    }
}

async fn set(client: &Client, subject: &Subject, amounts: &Amounts, globals: &Globals) -> Result<(), Failure> {
    let wanted = [
        (QuotaKind::Bytes, amounts.bytes),
        (QuotaKind::Keys, amounts.keys),
        (QuotaKind::Rate, amounts.rate),
        (QuotaKind::Leases, amounts.leases),
        (QuotaKind::Watches, amounts.watches),
        (QuotaKind::Connections, amounts.connections),
    ];
    let quota = |(kind, max): (QuotaKind, Option<u64>)| {
        Some(Quota { kind: kind.into(), subject: subject.name(), max: Some(max?), used: None })
    };
    let quotas = wanted.into_iter().filter_map(quota).collect();
    let sent = settings::send(client, Control::ChangeQuotas(Quotas { quotas })).await;
    sent.map_err(|it| if it.code == Code::Usage { it.with_next("raftkv-cli quota set --help") } else { it })?;

    if let Some(prefix) = &subject.prefix {
        warn_if_pattern(prefix);
    }
    if let Some(name) = &subject.user
        && client.access_status().await.is_ok_and(|status| status.enabled)
        && matches!(client.user(name).await, Err(AccessError::Unknown { .. }))
    {
        print_stderr(&format!("warning: there is no user `{name}` yet; to see the users: raftkv-cli user list"));
    }
    let mut quotas = list(client, globals).await?;
    quotas.retain(|quota| subject.has(quota));
    for quota in quotas.iter().filter(|quota| quota.used > quota.max) {
        print_stderr(&format!(
            "warning: the quota of {} is already exceeded; nothing is removed, but the use cannot grow",
            quota.kind().name()
        ));
    }
    print(&quotas, globals)
}

/// Returns the quotas of the prefixes, and then those of the users.
async fn list(client: &Client, globals: &Globals) -> Result<Vec<Quota>, Failure> {
    let replies = ask_all::<Quotas>(client, &Kind::Quotas(Empty {}), globals.timeout).await?;
    for name in replies.missing {
        print_stderr(&format!("warning: {name} does not respond, so its watches and connections are not counted"));
    }
    let mut highest = BTreeMap::new();
    for quota in replies.received.into_iter().flat_map(|reply| reply.quotas) {
        let (position, used) = ((!quota.kind().is_of_prefix(), quota.subject.clone(), quota.kind), quota.used);
        let known: &mut Quota = highest.entry(position).or_insert(quota);
        known.used = known.used.max(used);
    }
    Ok(highest.into_values().collect())
}

fn size(text: &str) -> Result<u64, String> {
    parse_size(text, "B")
}

fn print(quotas: &[Quota], globals: &Globals) -> Result<(), Failure> {
    let mut output = Output::escaping();
    let format = output.format(globals);
    output.write(|out| write(out, quotas, format))?;
    output.finish()
}

fn write(out: &mut dyn Write, quotas: &[Quota], format: Format) -> io::Result<()> {
    let mut rows = table(&["FOR", "NAME", "QUOTA", "USED", "MAX"]);
    for quota in quotas {
        let kind = quota.kind();
        let scope = if kind.is_of_prefix() { "prefix" } else { "user" };
        let amounts = |show: &dyn Fn(u64) -> String| [quota.used, quota.max].map(|it| it.map_or("-".to_owned(), show));
        match format {
            Format::Json => writeln!(out, "{}", to_json(quota))?,
            Format::Plain => {
                let (name, [used, max]) = (printable(&quota.subject, usize::MAX), amounts(&|it| it.to_string()));
                writeln!(out, "{scope}\t{name}\t{}\t{used}\t{max}", kind.name())?;
            }
            Format::Table => {
                let (name, [used, max]) =
                    (printable_key(&quota.subject, SUBJECT_WIDTH_MAX), amounts(&|it| kind.show(it)));
                rows.add_row([scope, &name, kind.name(), &used, &max]);
            }
        }
    }
    align_numbers(&mut rows, 3);
    if format == Format::Table { write_table(out, &rows) } else { Ok(()) }
}

fn to_json(quota: &Quota) -> Value {
    let (field, name) = prefix_field(&quota.subject);
    let field = if quota.kind().is_of_prefix() { field } else { "user" };
    json!({ field: name, "quota": quota.kind().name(), "used": quota.used, "max": quota.max })
}
