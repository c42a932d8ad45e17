//! The table of the nodes.

use super::is_under_repair;
use crate::output::{PADDING, columns_of, human_bytes, printable, table, write_table};
use client::MemberStatus;
use protocol::health::Verdict;
use std::io::{self, Write};

// The hash is the last column, because scripts that read `-o plain` count fields.
pub(super) const HEADERS: [&str; 13] = [
    "NODE", "NAME", "ADDRESS", "ROLE", "TERM", "LEADER", "APPLIED", "COMMIT", "REVISION", "LOG", "STATE", "VERSION",
    "HASH",
];
const ADDRESS: usize = 2;
const LEADER: usize = 5;
/// The columns that are omitted first on a narrow terminal. The other columns show whether the
/// cluster works.
const OPTIONAL_COLUMNS: [&str; 8] = ["VERSION", "STATE", "LOG", "HASH", "COMMIT", "REVISION", "LEADER", "NAME"];
/// The minimum terminal width at which the table includes the hash.
pub(super) const WIDTH_WITH_HASH: usize = 120;
/// The number of digits of the state hash that a table shows, which is enough to compare nodes.
const HASH_DIGITS: usize = 12;
/// The minimum width of a shortened address.
const ADDRESS_MIN: usize = 12;

/// Writes the columns that fit into `width`.
pub(super) fn write(out: &mut dyn Write, mut rows: Vec<Vec<String>>, width: Option<usize>) -> io::Result<()> {
    let shown = fit(&mut rows, width);
    let pick = |row: &[String]| shown.iter().map(|column| row[*column].clone()).collect::<Vec<_>>();
    let mut fitting = table(&shown.iter().map(|column| HEADERS[*column]).collect::<Vec<_>>());
    fitting.add_rows(rows.iter().map(|row| pick(row)));
    write_table(out, &fitting)
}

/// Returns a row for a terminal.
pub(super) fn row_with_leader_name(line: &MemberStatus, all: &[MemberStatus], verdict: &Verdict) -> Vec<String> {
    let mut row = row(line, verdict.is_starting(), human_bytes);
    let leader = line.status.as_ref().ok().and_then(|status| status.leader);
    if let Some(member) = all.iter().filter_map(|it| it.member.as_ref()).find(|member| Some(member.id) == leader) {
        row[LEADER].clone_from(&member.name);
    }
    row.iter().map(|cell| printable(cell.as_bytes(), usize::MAX)).collect()
}

/// Returns the columns to show, so that each node fits on one line of the terminal. Also shortens
/// the addresses if omitting columns is not enough.
fn fit(rows: &mut [Vec<String>], width: Option<usize>) -> Vec<usize> {
    let mut shown: Vec<usize> = (0..HEADERS.len()).collect();
    let Some(width) = width else { return shown };
    let widths: Vec<usize> = HEADERS
        .iter()
        .enumerate()
        .map(|(column, header)| rows.iter().map(|row| columns_of(&row[column])).fold(header.len(), usize::max))
        .collect();
    let taken = |shown: &[usize]| shown.iter().map(|column| widths[*column] + PADDING).sum::<usize>();
    if width < WIDTH_WITH_HASH {
        shown.retain(|column| HEADERS[*column] != "HASH");
    }
    for left_out in OPTIONAL_COLUMNS {
        // The last column needs no padding.
        if taken(&shown) - 1 <= width {
            return shown;
        }
        shown.retain(|column| HEADERS[*column] != left_out);
    }
    let excess = (taken(&shown) - 1).saturating_sub(width);
    let address_max = widths[ADDRESS].saturating_sub(excess).max(ADDRESS_MIN);
    for row in rows {
        row[ADDRESS] = printable(row[ADDRESS].as_bytes(), address_max);
    }
    shown
}

/// Returns the role that Raft gives the node, or the reason why it has none yet.
fn role<'a>(line: &MemberStatus, of_raft: &'a str, is_starting: bool) -> &'a str {
    if !is_under_repair(line) {
        of_raft
    } else if line.member.as_ref().map_or(is_starting, |member| member.kind == "learner" && !member.under_repair) {
        "joining"
    } else if is_starting {
        "starting"
    } else {
        "under-repair"
    }
}

pub(super) fn row(line: &MemberStatus, is_starting: bool, size: impl Fn(u64) -> String) -> Vec<String> {
    let dash = || "-".to_owned();
    let id = line.member.as_ref().map(|member| member.id.to_string());
    let name = line.member.as_ref().map(|member| member.name.clone());
    let mut row = vec![id.unwrap_or_else(dash), name.unwrap_or_else(dash), line.address.clone()];
    match &line.status {
        Ok(status) => row.extend([
            role(line, &status.role, is_starting).to_owned(),
            status.term.to_string(),
            status.leader.map_or_else(dash, |leader| leader.to_string()),
            status.applied.to_string(),
            status.commit.to_string(),
            status.revision.to_string(),
            size(status.log_bytes),
            size(status.state_bytes),
            status.version.clone(),
            hex::encode(&status.state_hash).chars().take(HASH_DIGITS).collect(),
        ]),
        Err(_) => {
            row.push("unreachable".to_owned());
            row.extend((row.len()..HEADERS.len()).map(|_| dash()));
        }
    }
    row
}
