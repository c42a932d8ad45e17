//! The steps of launching a cluster on loopback, which the demo, the tests and the benchmarks
//! share. Each of these callers manages its own processes, because each stops and restarts nodes in
//! a different way.

pub mod ports;
pub mod preflight;

use crate::api::status_page::fetch_status;
use std::ffi::OsStr;
use std::fs::File;
use std::io::{self, Read, Seek, SeekFrom};
use std::net::SocketAddr;
use std::path::Path;
use std::process::Command;

/// The number of lines that [`log_tail`] returns.
const LOG_LINES: usize = 15;
/// How much of the end of a log is read for those lines.
const LOG_BYTES_MAX: u64 = 64 << 10;

/// Runs `raftkv init` for the nodes `n1`, `n2` and so on, and returns their client ports.
///
/// # Errors
/// Fails if there are no free ports, or if the command fails.
pub fn init<A: AsRef<OsStr>>(program: &Path, directory: &Path, nodes: u16, arguments: &[A]) -> io::Result<Vec<u16>> {
    let client_ports = ports::free_runs_of_three(nodes)?;
    let mut command = Command::new(program);
    command.args(["init", "--dir"]).arg(directory).args(arguments);
    for (number, port) in (1..).zip(&client_ports) {
        command.arg("--node").arg(format!("n{number}=127.0.0.1:{port}"));
    }
    let output = command.output()?;
    if !output.status.success() {
        let stderr = String::from_utf8_lossy(&output.stderr);
        return Err(io::Error::other(format!("raftkv init failed ({}):\n{stderr}", output.status)));
    }
    Ok(client_ports)
}

/// Returns the leader's position in `status_pages`, if all of these nodes follow it in one term.
pub async fn agreed_leader(status_pages: &[SocketAddr]) -> Option<usize> {
    let mut statuses = Vec::new();
    for address in status_pages {
        statuses.push(fetch_status(*address).await?);
    }
    let (leader, term) = (statuses.first()?.leader?, statuses.first()?.term);
    let is_agreed = statuses.iter().all(|status| status.leader == Some(leader) && status.term == term);
    statuses.iter().position(|status| is_agreed && status.node == leader && status.role == "leader")
}

/// Returns the last lines of a log file, indented, for an error message.
#[must_use]
pub fn log_tail(file: &Path) -> String {
    let bytes = read_end(file).unwrap_or_default();
    let text = String::from_utf8_lossy(&bytes);
    let lines: Vec<&str> = text.lines().collect();
    lines[lines.len().saturating_sub(LOG_LINES)..].iter().map(|line| format!("  {line}\n")).collect()
}

fn read_end(path: &Path) -> io::Result<Vec<u8>> {
    let mut file = File::open(path)?;
    file.seek(SeekFrom::Start(file.metadata()?.len().saturating_sub(LOG_BYTES_MAX)))?;
    let mut bytes = Vec::new();
    file.take(LOG_BYTES_MAX).read_to_end(&mut bytes).map(|_| bytes)
}
