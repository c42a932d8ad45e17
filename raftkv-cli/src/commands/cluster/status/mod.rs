//! `status`: shows the state of every member, as reported by that member.

mod certificates;
mod nodes;
pub(super) mod terminal;
pub(super) mod verdict;

use crate::connection::connect;
use crate::connection::globals::Format;
use crate::connection::globals::Globals;
use crate::failure::{Code, Failure};
use crate::output::{Output, human_bytes, print_stderr};
use certificates::Expiry;
use clap::Args;
use client::{MemberStatus, Status};
use nodes::row;
use protocol::health::{Level, Verdict};
use serde_json::json;
use std::io::{self, Write};
use std::time::Duration;
use terminal::Screen;
use verdict::Requirement;

/// How often `--watch` repeats the query.
const WATCH_INTERVAL: Duration = Duration::from_secs(2);
/// Moves the terminal's cursor to the top left corner and clears the screen.
const CLEAR: &[u8] = b"\x1b[H\x1b[2J";

/// The arguments of `status`.
#[derive(Debug, Args)]
pub(crate) struct StatusArguments {
    /// Refresh every two seconds until Ctrl-C, even if the cluster does not answer
    #[arg(long)]
    pub(crate) watch: bool,
}

/// The arguments of `health`.
#[derive(Debug, Args)]
pub(crate) struct HealthArguments {
    #[command(flatten)]
    status: StatusArguments,
    /// Also exit with code 5 if any voter does not work
    #[arg(long)]
    strict: bool,
}

pub(crate) async fn status(arguments: &StatusArguments, globals: &Globals) -> Result<(), Failure> {
    run(arguments, Requirement::Majority, globals).await
}

pub(crate) async fn health(arguments: &HealthArguments, globals: &Globals) -> Result<(), Failure> {
    run(&arguments.status, if arguments.strict { Requirement::Redundancy } else { Requirement::Writes }, globals).await
}

async fn run(arguments: &StatusArguments, required: Requirement, globals: &Globals) -> Result<(), Failure> {
    let client = connect::client(globals)?;
    let mut output = Output::standard();
    loop {
        let answer = client.cluster_status().await;
        let lines = answer.as_deref().unwrap_or_default();
        let (expiry, verdict) = tokio::join!(Expiry::ask(&client, lines, globals), verdict::ask(&client, lines));
        if arguments.watch && output.is_terminal() {
            output.write(|out| out.write_all(CLEAR))?;
        }
        let healthy = match answer {
            Ok(lines) => {
                let mut cluster = verdict::check(&verdict, required, &lines);
                if output.is_terminal() && output.format(globals) == Format::Table {
                    let screen = Screen::of(&output);
                    output.write(|out| terminal::print(out, &lines, &expiry, &verdict, screen))?;
                    cluster =
                        cluster.map_err(|failure| Failure { code: Code::Reported(failure.code.number()), ..failure });
                } else {
                    show(&mut output, &lines, &expiry, &verdict, globals)?;
                }
                let certificates = if required >= Requirement::Writes { expiry.check(&lines) } else { Ok(()) };
                cluster.and(certificates)
            }
            Err(error) => Err(error.into()),
        };
        output.flush()?;
        if !arguments.watch {
            return healthy;
        }
        if let Some(failure) = healthy.err().filter(|failure| !failure.code.is_quiet()) {
            print_stderr(&failure.to_string());
        }
        tokio::time::sleep(WATCH_INTERVAL).await;
    }
}

fn show(
    output: &mut Output,
    lines: &[MemberStatus],
    expiry: &Expiry,
    verdict: &Verdict,
    globals: &Globals,
) -> Result<(), Failure> {
    let (width, format) = (output.width(), globals.output.unwrap_or(Format::Table));
    // Summaries and warnings are not meant for scripts, so they go to standard error.
    let mut messages = Vec::new();
    if format == Format::Table {
        output.flush()?;
        print_stderr(&verdict::headline(verdict, lines));
        messages.extend(verdict::recovery(verdict).chain(expiry.summary()));
    }
    output.write(|out| print(out, lines, expiry, verdict, format, width))?;
    output.flush()?;
    if format != Format::Json {
        messages.extend(verdict::warnings(verdict, format == Format::Table).chain(expiry.warnings(lines)));
    }
    messages.iter().chain(&expiry.insecure).for_each(|message| print_stderr(message));
    Ok(())
}

fn is_under_repair(line: &MemberStatus) -> bool {
    line.status.as_ref().is_ok_and(|status| status.under_repair)
        || line.member.as_ref().is_some_and(|member| member.under_repair)
}

fn title(line: &MemberStatus) -> String {
    match &line.member {
        Some(member) => format!("node {} {}", member.id, member.name),
        None => "unknown node".to_owned(),
    }
}

fn print(
    out: &mut dyn Write,
    lines: &[MemberStatus],
    expiry: &Expiry,
    verdict: &Verdict,
    format: Format,
    width: Option<usize>,
) -> io::Result<()> {
    let is_starting = verdict.is_starting();
    match format {
        Format::Table => {
            nodes::write(out, lines.iter().map(|line| row(line, is_starting, human_bytes)).collect(), width)
        }
        Format::Plain => lines
            .iter()
            .try_for_each(|line| writeln!(out, "{}", row(line, is_starting, |bytes| bytes.to_string()).join("\t"))),
        Format::Json => lines.iter().try_for_each(|line| {
            let mut object = object(line);
            if let Some(expires) = expiry.of(line) {
                object["certificate_expires"] = expires.into();
            }
            let id = line.member.as_ref().map(|member| member.id);
            let own = || verdict.problems.iter().filter(|problem| id.is_some() && problem.node == id);
            object["working"] = (line.status.is_ok() && own().all(|problem| problem.level < Level::Degraded)).into();
            object["problems"] = json!(own().collect::<Vec<_>>());
            object["cluster_health"] = json!(verdict.level);
            object["undo"] = json!(verdict.undo);
            writeln!(out, "{object}")
        }),
    }
}

pub(super) fn object(line: &MemberStatus) -> serde_json::Value {
    let member = line.member.as_ref();
    let mut object = json!({
        "name": member.map(|member| member.name.as_str()),
        "id": member.map(|member| member.id),
        "address": line.address,
        "reachable": line.status.is_ok(),
        "error": line.status.as_ref().err().map(ToString::to_string),
    });
    if let Ok(status) = &line.status {
        let Status { role, term, leader, applied, commit, flushed, revision, .. } = status;
        let more = json!({
            "cluster": status.cluster,
            "role": role,
            "term": term,
            "leader": leader,
            "applied": applied,
            "commit": commit,
            "flushed": flushed,
            "revision": revision,
            "state_hash": hex::encode(&status.state_hash),
            "log_first": status.log_first,
            "log_last": status.log_last,
            "log_bytes": status.log_bytes,
            "state_bytes": status.state_bytes,
            "quota_bytes": status.quota_bytes,
            "full": status.full,
            "background_errors": status.background_errors,
            "version": status.version,
            "under_repair": is_under_repair(line),
            "uptime_ms": u64::try_from(status.uptime.as_millis()).unwrap_or(u64::MAX),
        });
        let (Some(all), serde_json::Value::Object(more)) = (object.as_object_mut(), more) else {
            unreachable!("both JSON values are objects")
        };
        all.extend(more);
    }
    object
}

#[cfg(test)]
mod tests {
    use super::nodes::{HEADERS, WIDTH_WITH_HASH};
    use super::*;
    use crate::output::columns_of;
    use client::{Error, Member};
    use std::time::Duration;

    fn line(id: u64, status: Result<Status, Error>) -> MemberStatus {
        let address = format!("n{id}:7420");
        let member = Member {
            id,
            name: format!("n{id}"),
            peer_address: format!("n{id}:7421"),
            client_address: address.clone(),
            kind: "voter".into(),
            under_repair: false,
        };
        MemberStatus { member: Some(member), address, status }
    }

    fn up(term: u64, leader: Option<u64>) -> Result<Status, Error> {
        Ok(Status {
            cluster: "main".into(),
            node: 1,
            name: "n1".into(),
            version: "0.1.0".into(),
            role: "follower".into(),
            term,
            leader,
            log_first: 1,
            log_last: 9,
            commit: 8,
            applied: 7,
            flushed: 6,
            revision: 5,
            state_hash: vec![0x0a, 0xff, 1, 2, 3, 4, 5, 6],
            members: Vec::new(),
            uptime: Duration::from_millis(1234),
            state_bytes: 2048,
            quota_bytes: None,
            full: false,
            background_errors: 0,
            log_bytes: 4096,
            under_repair: false,
        })
    }

    fn down() -> Result<Status, Error> {
        Err(crate::failure::tests::unreachable("n3:7420"))
    }

    #[test]
    fn voters_under_repair_are_shown_as_such() {
        let repaired = |id| line(id, Ok(Status { under_repair: true, ..up(2, None).unwrap() }));
        assert_eq!(row(&repaired(2), false, human_bytes)[3], "under-repair");
        assert_eq!(object(&repaired(2))["role"], "follower");
        let mut learner = line(3, up(2, Some(1)));
        learner.member.as_mut().unwrap().under_repair = true;
        assert_eq!(
            row(&learner, false, human_bytes)[3],
            "under-repair",
            "the membership marks the node as under repair until it may vote again"
        );
    }

    fn rendered(lines: &[MemberStatus], width: Option<usize>) -> String {
        let mut out = Vec::new();
        print(&mut out, lines, &Expiry::default(), &protocol::health::assess(&[], 0), Format::Table, width).unwrap();
        String::from_utf8(out).unwrap()
    }

    #[test]
    fn each_node_is_one_line_of_the_terminal() {
        let busy = || {
            let status = Status {
                term: 12,
                applied: 1_234_567,
                commit: 1_234_567,
                revision: 1_234_560,
                ..up(2, Some(1)).unwrap()
            };
            Ok(Status { log_bytes: 123 << 20, state_bytes: 1000 << 30, ..status })
        };
        let long = MemberStatus { address: format!("{}.example.com:7420", "node".repeat(12)), ..line(2, busy()) };
        for lines in [vec![line(1, busy()), line(2, busy()), line(3, down())], vec![line(1, busy()), long]] {
            for width in [60, 80, 100, 120, 200] {
                let text = rendered(&lines, Some(width));
                assert!(text.lines().all(|line| columns_of(line) <= width), "{width}: {text}");
                assert_eq!(text.lines().count(), lines.len() + 1, "{text}");
                for column in ["NODE", "ADDRESS", "ROLE", "TERM", "APPLIED"] {
                    assert!(text.contains(column), "{width} columns lack {column}: {text}");
                }
            }
        }
    }

    #[test]
    fn columns_go_when_there_is_no_room_and_the_hash_stays_where_there_is() {
        let local = |id| MemberStatus { address: "127.0.0.1:7420".into(), ..line(id, up(2, Some(1))) };
        let lines = [1, 2, 3].map(local);
        let headers =
            |width| rendered(&lines, width).lines().next().unwrap().split_whitespace().collect::<Vec<_>>().join(" ");
        assert_eq!(headers(Some(80)), "NODE NAME ADDRESS ROLE TERM LEADER APPLIED COMMIT REVISION");
        let with_hash = headers(Some(WIDTH_WITH_HASH));
        assert!(with_hash.contains("HASH"), "{with_hash}");
        assert!(!headers(Some(WIDTH_WITH_HASH - 1)).contains("HASH"));
        for all in [Some(200), None] {
            assert_eq!(headers(all), HEADERS.join(" "));
            assert!(rendered(&lines, all).contains(" 0aff01020304\n"), "twelve digits of the hash");
        }
    }

    #[test]
    fn json_has_the_promised_fields() {
        let object = object(&line(1, up(2, Some(1))));
        for field in [
            "name",
            "id",
            "address",
            "reachable",
            "error",
            "role",
            "term",
            "leader",
            "applied",
            "commit",
            "flushed",
            "revision",
            "state_hash",
            "log_first",
            "log_last",
            "log_bytes",
            "state_bytes",
            "version",
            "uptime_ms",
            "under_repair",
        ] {
            assert!(object.get(field).is_some(), "{field} is missing: {object}");
        }
        assert_eq!(object["state_hash"], "0aff010203040506");
        assert_eq!(object["uptime_ms"], 1234);
        assert!(object["error"].is_null());
    }

    #[test]
    fn a_node_that_is_down_is_shown_as_such() {
        let down = line(3, down());
        let object = object(&down);
        assert_eq!((object["reachable"].as_bool(), object["id"].as_u64()), (Some(false), Some(3)));
        assert!(object["error"].as_str().is_some_and(|error| error.contains("unreachable")));
        let row = row(&down, false, human_bytes);
        assert_eq!((row.len(), row[3].as_str()), (HEADERS.len(), "unreachable"));
    }
}
