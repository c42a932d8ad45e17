//! The client of the test bed. `tests/testbed/bed/protocol.go` defines its messages.

use crate::supervised;
use anyhow::{Context, bail, ensure};
use rustix::process::{Pid, Signal, kill_process_group};
use serde::Deserialize;
use serde_json::{Value, json};
use std::io::{BufRead, BufReader, Write};
use std::net::Ipv4Addr;
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};
use std::process::{Command, ExitCode, Stdio};
use tokio::signal::unix::{SignalKind, signal};

/// The machine on which this program and its clients run.
pub(crate) const CLIENT: u8 = 254;
/// A file system in memory that belongs to one run of the test bed.
pub(crate) const MEMORY: &str = "/dev/shm";
/// The size of the largest cluster in any scenario.
const MACHINES: &str = "5";
const SOCKET: &str = "/run/testbed/control";
const PROGRAM: &str = "/run/testbed/testbed";
const NO_EFFECT: &str = "the fault had no effect";
/// This variable is set in the copy of this program that runs on the test bed.
const INSIDE: &str = "COMPARE_ON_TESTBED";

pub(crate) fn is_inside() -> bool {
    std::env::var_os(INSIDE).is_some()
}

/// Runs this program with the same arguments on a new test bed.
pub(crate) async fn run_again(delays_syncs: bool) -> anyhow::Result<ExitCode> {
    let mut interrupt = signal(SignalKind::interrupt()).context("cannot listen for SIGINT")?;
    let mut terminate = signal(SignalKind::terminate()).context("cannot listen for SIGTERM")?;
    let mut child = tokio::process::Command::from(supervised::command(&find()?)?)
        // An intercepted call is slower even without a fault.
        .args(["run", "-machines", MACHINES, "-calls", if delays_syncs { "sync" } else { "" }])
        .arg(std::env::current_exe().context("cannot find this binary")?)
        .args(std::env::args_os().skip(1))
        .env(INSIDE, "1")
        .stdin(Stdio::null())
        .spawn()
        .context("cannot start the test bed")?;
    let group = child.id().and_then(|id| Pid::from_raw(id.cast_signed())).context("the test bed has exited")?;
    loop {
        tokio::select! {
            status = child.wait() => return Ok(if status?.success() { ExitCode::SUCCESS } else { ExitCode::FAILURE }),
            _ = interrupt.recv() => {}
            _ = terminate.recv() => {}
        }
        // The test bed survives SIGINT, so the copy of this program can remove its files.
        kill_process_group(group, Signal::INT).context("cannot interrupt the test bed")?;
    }
}

/// Fails for a file that would disappear together with the test bed.
pub(crate) fn check_output(file: &Path) -> anyhow::Result<()> {
    let is_hidden = [MEMORY, "/run"].iter().any(|mount| file.starts_with(mount));
    ensure!(!is_hidden, "the test bed has its own {MEMORY} and /run; choose another directory for {}", file.display());
    Ok(())
}

pub(crate) fn address(machine: u8) -> Ipv4Addr {
    Ipv4Addr::new(10, 0, 0, machine)
}

/// Returns a command that becomes `program` on a machine.
pub(crate) fn command(machine: u8, program: &Path) -> anyhow::Result<Command> {
    let mut command = supervised::command(Path::new(PROGRAM))?;
    command.arg("exec").arg(machine.to_string()).arg(program);
    Ok(command)
}

/// A fault that lasts until it is ended or dropped.
pub(crate) struct Fault {
    /// The option that has asked for the fault.
    option: &'static str,
    connection: BufReader<UnixStream>,
}

#[derive(Deserialize)]
struct Reply {
    kills: u64,
    error: Option<String>,
}

impl Fault {
    pub(crate) fn start(option: &'static str, message: &Value) -> anyhow::Result<Fault> {
        let connection = UnixStream::connect(SOCKET).context("cannot connect to the test bed")?;
        let mut fault = Fault { option, connection: BufReader::new(connection) };
        fault.ask(message)?;
        Ok(fault)
    }

    /// Returns the number of processes that the kernel has killed at this fault's memory limit.
    pub(crate) fn kills(&mut self) -> anyhow::Result<u64> {
        Ok(self.ask(&json!({}))?.kills)
    }

    /// Ends the fault, and fails if it has had no effect.
    pub(crate) fn end(mut self) -> anyhow::Result<()> {
        let reply = self.ask(&json!({"end": true}))?;
        ensure!(
            reply.error.is_none(),
            "{} had no effect, so the results would be misleading; choose a larger value or a longer run",
            self.option
        );
        Ok(())
    }

    /// Ends a fault that is allowed to have had no effect.
    pub(crate) fn end_unchecked(mut self) -> anyhow::Result<()> {
        self.ask(&json!({"end": true})).map(drop)
    }

    /// The only error that the returned reply can contain is [`NO_EFFECT`].
    fn ask(&mut self, message: &Value) -> anyhow::Result<Reply> {
        let mut line = String::new();
        let sent = self.connection.get_mut().write_all(format!("{message}\n").as_bytes());
        sent.and_then(|()| self.connection.read_line(&mut line)).context("lost the connection to the test bed")?;
        let reply: Reply = serde_json::from_str(&line)
            .with_context(|| format!("the test bed sent {line:?}; build it again with `scripts/setup testbed`"))?;
        if let Some(error) = reply.error.as_ref().filter(|error| *error != NO_EFFECT) {
            bail!("the test bed cannot provide {}: {error}", self.option);
        }
        Ok(reply)
    }
}

fn find() -> anyhow::Result<PathBuf> {
    let cache = std::env::var_os("XDG_CACHE_HOME").filter(|path| !path.is_empty()).map(PathBuf::from);
    let cache = cache.or_else(|| Some(std::env::home_dir()?.join(".cache"))).context("HOME is not set")?;
    let program = cache.join("raftkv/tools/testbed/testbed");
    ensure!(
        program.is_file(),
        "these options need the test bed, but {} is missing; build it with `scripts/setup testbed`",
        program.display()
    );
    Ok(program)
}
