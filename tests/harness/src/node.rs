//! Creates and starts the nodes of raftkv as an operator would.

use crate::Process;
use anyhow::{Context, ensure};
use std::net::{Ipv4Addr, SocketAddr};
use std::path::Path;
use std::process::Command;

/// Returns client addresses on loopback. The two ports after each of them are free as well.
pub fn free_addresses(count: u16) -> anyhow::Result<Vec<SocketAddr>> {
    let ports = raftkv::launch::ports::free_runs_of_three(count)?;
    Ok(ports.into_iter().map(|port| (Ipv4Addr::LOCALHOST, port).into()).collect())
}

/// Runs `raftkv init` for the nodes `n1`, `n2` and so on, whose directories are then in `out`.
pub fn init(program: &Path, out: &Path, addresses: &[SocketAddr], arguments: &[&str]) -> anyhow::Result<()> {
    let nodes = addresses.iter().zip(1..).map(|(address, number)| format!("--node=n{number}={address}"));
    let output = Command::new(program).args(["init", "--dir"]).arg(out).args(arguments).args(nodes).output();
    let output = output.with_context(|| format!("cannot run {}", program.display()))?;
    ensure!(output.status.success(), "raftkv init failed: {}", String::from_utf8_lossy(&output.stderr));
    Ok(())
}

/// Starts the node in `folder`, with a command that accepts the server's arguments. The node
/// writes to the file `log` in that directory.
pub fn start(mut command: Command, folder: &Path) -> anyhow::Result<Process> {
    command.args(["start", "--dir"]).arg(folder);
    Process::start(command, &folder.join("log"))
}
