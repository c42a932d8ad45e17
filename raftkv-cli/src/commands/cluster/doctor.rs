//! `doctor`: tests every link of a cluster, and collects the facts for a bug report.

use super::status::terminal::{Screen, print_verdict};
use super::status::{self, verdict};
use crate::connection::connect;
use crate::connection::globals::{Format, Globals};
use crate::failure::{Code, Failure};
use crate::output::{Output, print_stderr, printable, table, write_table};
use clap::Args;
use client::{Client, Error, MemberStatus};
use futures_util::future::join_all;
use pki::atomic_file::AtomicFile;
use protocol::formats::{date, unix_seconds};
use protocol::health::{self, Level, Verdict};
use protocol::proto::operations::request::Kind;
use protocol::proto::operations::{Diagnosis, Empty, Link};
use serde_json::{Value, json};
use std::collections::BTreeMap;
use std::io::{self, Write};
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime};
use transport::check_link;

/// A node may need this long to test its links, if DNS is slow and nothing responds.
pub(crate) const TIMEOUT_MIN: Duration = Duration::from_secs(30);
const LOOKUP_MS_MAX: u64 = 1_000;
const CLOCK_OFFSET_MS_MAX: u64 = 2_000;
/// The last column applies only to links between nodes.
const COLUMNS: [&str; 6] = ["FROM", "TO", "ADDRESS", "RESULT", "ROUND TRIP", "IN USE"];

/// Test the links from this machine to every node, and between all nodes
///
/// Names the cause for each link that fails, such as blocked UDP, a firewall on the sender, or an MTU
/// that is too small. Also reports slow DNS lookups and clocks that differ. Exits with code 5 if it
/// finds a fault, or if the cluster is degraded. While access control is enabled, the tests between nodes
/// need the role `root`.
///
/// If an endpoint is a tunnel or a load balancer, a link from this machine that works only over TCP or
/// through another node is shown as indirect, and is not a fault.
#[derive(Debug, Args)]
#[command(after_help = "Examples:
  raftkv-cli doctor
  raftkv-cli doctor --bundle raftkv-report.json")]
pub(crate) struct DoctorArguments {
    /// Also write the status, metrics and configuration of all nodes to this JSON file. It contains
    /// names and addresses, but no private keys, passwords, tokens or stored data
    #[arg(long, value_name = "FILE")]
    bundle: Option<PathBuf>,
}

/// A link and the machine that has tested it.
struct Tested {
    from: String,
    link: Link,
    /// Whether the link fails, but is not needed because this client uses a tunnel or a load balancer.
    is_indirect: bool,
}

pub(crate) async fn run(arguments: &DoctorArguments, globals: &Globals) -> Result<(), Failure> {
    let client = connect::client(&Globals { timeout: globals.timeout.max(TIMEOUT_MIN), ..globals.clone() })?;
    let (lines, credentials) = (client.cluster_status().await?, connect::credentials(globals)?);
    // An endpoint may be another name for a member, or a load balancer.
    let endpoints = connect::endpoints(globals);
    let others = endpoints.iter().filter(|endpoint| lines.iter().all(|line| line.address != **endpoint));
    let others = join_all(others.map(async |address| (address, client.status_at(address).await.is_ok()))).await;
    let has_entrance = lines.iter().any(responds_elsewhere) || others.iter().any(|(_, responds)| *responds);
    let targets = lines
        .iter()
        .map(|line| (name_of(line), line.member.as_ref().map(|it| it.id), &line.address, line.status.is_ok()))
        .chain(others.into_iter().map(|(address, responds)| ("an endpoint", None, address, responds)));
    let from_here = async |(name, id, address, responds): (&str, Option<u64>, &String, bool)| {
        let link =
            check_link(name, id.filter(|_| !endpoints.contains(address)), address, None, false, &credentials).await;
        let is_indirect = link.round_trip_us.is_none() && has_entrance && responds;
        Tested { from: "this client".to_owned(), link, is_indirect }
    };
    let (mut links, diagnoses, verdict) = tokio::join!(
        join_all(targets.map(from_here)),
        join_all(lines.iter().map(|line| diagnose(&client, line))),
        verdict::ask(&client, &lines)
    );
    let mut output = Output::standard();
    let format = globals.output.unwrap_or(Format::Table);
    let is_for_person = output.is_terminal() && format == Format::Table;
    let mut notes: Vec<String> = links.iter().filter(|it| it.is_indirect).map(Tested::describe_detour).collect();
    for (line, diagnosis) in lines.iter().zip(&diagnoses) {
        let from = name_of(line);
        match diagnosis {
            Ok(it) => links.extend(it.links.iter().map(|link| Tested {
                from: from.to_owned(),
                link: link.clone(),
                is_indirect: false,
            })),
            // The verdict or a fault already says that the node does not respond.
            Err(_) if is_for_person && line.status.is_err() => {}
            Err(error) => notes.push(format!("the links from {from} were not tested: {error}")),
        }
    }
    let faults: Vec<String> = links.iter().flat_map(Tested::describe_faults).collect();
    let mut messages = notes;
    if is_for_person {
        let verdict = without_explained_problems(&verdict, &lines, &links);
        let screen = Screen::of(&output);
        output.write(|out| print_verdict(out, &lines, &verdict, grouped_faults(&links), screen))?;
    } else {
        let problems = verdict.problems.iter().filter(|problem| problem.level != Level::Failed).map(verdict::describe);
        messages = faults.iter().cloned().chain(messages).chain([verdict.headline.clone()]).chain(problems).collect();
    }
    output.write(|out| print(out, &links, format))?;
    output.finish()?;
    messages.iter().for_each(|message| print_stderr(message));
    if let Some(path) = &arguments.bundle {
        let nodes: Vec<Value> = lines.iter().zip(&diagnoses).map(|(line, it)| node_object(line, it)).collect();
        let bundle = json!({
            "created": date(unix_seconds(SystemTime::now())),
            "client_version": env!("CARGO_PKG_VERSION"),
            "health": verdict,
            "links": links.iter().map(Tested::object).collect::<Value>(),
            "nodes": nodes,
        });
        write_bundle(path, &bundle).map_err(|cause| Failure::named_file(path, &cause))?;
        print_stderr(&format!("{} is written", path.display()));
    }
    if faults.is_empty() && verdict.level < Level::Degraded {
        return Ok(());
    }
    let cause = if verdict.is_starting() { "the cluster has not finished starting" } else { "the cluster has faults" };
    Err(Failure::new(Code::Unavailable, cause).with_next("fix the faults above, and run this again"))
}

/// Removes the unreachable members from the problems, if the test of their link has found the cause.
fn without_explained_problems(verdict: &Verdict, lines: &[MemberStatus], links: &[Tested]) -> Verdict {
    let mut verdict = verdict.clone();
    for line in lines {
        if let Some(member) = &line.member
            && links.iter().any(|it| it.link.address == line.address && it.link.round_trip_us.is_none())
        {
            verdict.problems.retain(|it| it.kind != health::Kind::Unreachable || it.node != Some(member.id));
        }
    }
    verdict
}

/// Describes each fault once, with all machines that have found it. The table has the addresses.
fn grouped_faults(links: &[Tested]) -> impl Iterator<Item = String> {
    let mut sources: BTreeMap<_, Vec<&str>> = BTreeMap::new();
    for tested in links {
        for fault in tested.faults() {
            sources.entry((&tested.link.to, fault)).or_default().push(&tested.from);
        }
    }
    sources.into_iter().map(|((to, fault), mut from)| {
        from.dedup();
        describe_fault(&from.join(", "), to, fault)
    })
}

fn describe_fault(from: &str, to: &str, (cause, next): (String, String)) -> String {
    format!("{}\n  try: {next}", printable(format!("from {from} to {to}: {cause}").as_bytes(), usize::MAX))
}

/// Returns whether a member has responded at an address other than its own.
fn responds_elsewhere(line: &MemberStatus) -> bool {
    line.status.is_ok() && line.member.as_ref().is_some_and(|member| member.client_address != line.address)
}

async fn diagnose(client: &Client, line: &MemberStatus) -> Result<Diagnosis, Error> {
    line.status.as_ref().map_err(Error::clone)?;
    client.operate(&line.address, Kind::Diagnose(Empty {})).await
}

fn name_of(line: &MemberStatus) -> &str {
    line.member.as_ref().map_or(&line.address, |member| &member.name)
}

impl Tested {
    /// Returns each fault of the link, with its next step.
    fn faults(&self) -> Vec<(String, String)> {
        let (link, mut faults) = (&self.link, Vec::new());
        if self.is_indirect {
            return faults;
        }
        if link.round_trip_us.is_none() {
            faults.push((link.failure.clone(), link.next.clone()));
        }
        if link.lookup_ms > LOOKUP_MS_MAX {
            let cause = format!("DNS is slow: the lookup took {:.1} s", link.lookup_ms as f64 / 1000.0);
            faults.push((cause, "remove name servers that do not respond from /etc/resolv.conf".to_owned()));
        }
        // The offset is uncertain by half of the round trip.
        let tolerance_ms = CLOCK_OFFSET_MS_MAX + link.round_trip_us.unwrap_or(0) / 2_000;
        if let Some(offset_ms) = link.clock_offset_ms.filter(|offset_ms| offset_ms.unsigned_abs() > tolerance_ms) {
            let (seconds, direction) =
                (offset_ms.unsigned_abs() / 1000, if offset_ms > 0 { "ahead" } else { "behind" });
            let cause = format!("the clocks differ: the clock of {} is {seconds} s {direction}", link.to);
            faults.push((cause, "synchronize the clocks of both machines, for example with NTP".to_owned()));
        }
        faults
    }

    fn describe_faults(&self) -> Vec<String> {
        let to = format!("{} ({})", self.link.to, self.link.address);
        self.faults().into_iter().map(|fault| describe_fault(&self.from, &to, fault)).collect()
    }

    fn describe_detour(&self) -> String {
        let Link { to, address, failure, .. } = &self.link;
        let text = format!("{to} ({address}) responds only over TCP or through another node; directly: {failure}");
        printable(text.as_bytes(), usize::MAX)
    }

    /// Describes the connection that carries the messages between two nodes.
    fn describe_use(&self) -> String {
        let Some(link) = &self.link.in_use else { return "-".to_owned() };
        let Some(micros) = link.round_trip_us else { return "not connected".to_owned() };
        let path = if link.is_tcp { "TCP" } else { "UDP" };
        let loss = if link.loss_per_mille > 0 {
            format!(", {:.1} % lost", link.loss_per_mille as f64 / 10.0)
        } else {
            String::new()
        };
        format!("{path}, {:.1} ms{loss}", micros as f64 / 1000.0)
    }

    fn object(&self) -> Value {
        let faults = self.faults().into_iter().map(|(cause, next)| json!({ "cause": cause, "next": next }));
        json!({
            "from": self.from,
            "to": self.link.to,
            "address": self.link.address,
            "lookup_ms": self.link.lookup_ms,
            "round_trip_us": self.link.round_trip_us,
            "clock_offset_ms": self.link.clock_offset_ms,
            "is_indirect": self.is_indirect,
            "in_use": self.link.in_use.filter(|it| it.round_trip_us.is_some()).map(|it| json!({
                "path": if it.is_tcp { "tcp" } else { "udp" },
                "round_trip_us": it.round_trip_us,
                "loss": it.loss_per_mille as f64 / 1000.0,
            })),
            "faults": faults.collect::<Value>(),
        })
    }

    fn row(&self) -> [String; 5] {
        let round_trip = self.link.round_trip_us.map(|micros| format!("{:.1} ms", micros as f64 / 1000.0));
        let result = match round_trip {
            None if self.is_indirect => "indirect",
            None => "fails",
            Some(_)
                if self.faults().is_empty() && !self.link.in_use.is_some_and(|it| it.is_lossy || it.is_congested) =>
            {
                "ok"
            }
            Some(_) => "warning",
        };
        [&self.from, &self.link.to, &self.link.address, result, round_trip.as_deref().unwrap_or("-")]
            .map(|text| printable(text.as_bytes(), usize::MAX))
    }
}

fn print(out: &mut dyn Write, links: &[Tested], format: Format) -> io::Result<()> {
    match format {
        Format::Json => links.iter().try_for_each(|link| writeln!(out, "{}", link.object())),
        Format::Plain => links.iter().try_for_each(|link| writeln!(out, "{}", link.row().join("\t"))),
        Format::Table if links.iter().all(|it| it.link.in_use.is_none()) => {
            write_table(out, table(&COLUMNS[..5]).add_rows(links.iter().map(Tested::row)))
        }
        Format::Table => write_table(
            out,
            table(&COLUMNS)
                .add_rows(links.iter().map(|it| it.row().into_iter().chain([it.describe_use()]).collect::<Vec<_>>())),
        ),
    }
}

fn node_object(line: &MemberStatus, diagnosis: &Result<Diagnosis, Error>) -> Value {
    let lines = |text: &str| text.lines().collect::<Value>();
    json!({
        "status": status::object(line),
        "configuration": diagnosis.as_ref().ok().map(|it| lines(&it.configuration)),
        "metrics": diagnosis.as_ref().ok().map(|it| lines(&it.metrics)),
        "error": diagnosis.as_ref().err().map(ToString::to_string),
    })
}

fn write_bundle(path: &Path, bundle: &Value) -> io::Result<()> {
    let mut file = AtomicFile::create(path)?;
    file.write_all(format!("{bundle:#}\n").as_bytes())?;
    file.publish()
}
