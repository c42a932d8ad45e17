//! The client of the test bed (`docs/decisions/0039-test-bed.md`). `tests/testbed/bed/protocol.go`
//! defines its messages and describes the faults.

use crate::programs::tool;
use anyhow::{Context, bail, ensure};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use std::ffi::OsStr;
use std::io::{BufRead, BufReader, Write};
use std::net::Ipv4Addr;
use std::os::unix::net::UnixStream;
use std::path::Path;
use std::process::Command;
use std::time::Duration;

/// The test bed's program, as the programs inside it see it.
pub const TESTBED: &str = "/run/testbed/testbed";
/// The machine on which the test or the benchmark runs.
pub const CLIENT: Machine = Machine(254);
/// Matches the threads that write the log.
pub const LOG_THREADS: &str = "^raftkv-(log|driver)$";
const SOCKET: &str = "/run/testbed/control";
const NO_EFFECT: &str = "the fault had no effect";

/// Whether this process runs on a test bed.
pub fn is_inside() -> bool {
    Path::new(SOCKET).exists()
}

/// Returns a command that runs this program on a new test bed, with options for `testbed run`.
pub fn enter(options: &[&str]) -> anyhow::Result<Command> {
    let mut command = Command::new(tool("testbed", "testbed")?);
    command.arg("run").args(options).arg(std::env::current_exe().context("cannot find this binary")?);
    Ok(command)
}

/// The number of a machine. All machines see the same files and mounts.
#[derive(Clone, Copy, Serialize)]
pub struct Machine(pub u8);

impl Machine {
    /// Returns the machine's IP address.
    pub fn address(self) -> Ipv4Addr {
        Ipv4Addr::new(10, 0, 0, self.0)
    }

    /// Returns the mount point of the machine's disk.
    pub fn disk(self) -> String {
        format!("/run/testbed/disk{}", self.0)
    }

    /// Returns a command that becomes the program on this machine.
    pub fn command(self, program: impl AsRef<OsStr>) -> Command {
        let mut command = Command::new(TESTBED);
        command.args(["exec", &self.0.to_string()]).arg(program);
        command
    }

    /// Like [`command`](Self::command), for a command line in a script.
    pub fn line(self, command: &str) -> String {
        format!("{TESTBED} exec {} {command}", self.0)
    }

    /// Runs a script, and panics if it fails.
    #[track_caller]
    pub fn run(self, script: &str) {
        let output = self.command("sh").args(["-ec", script]).output().expect("this runs on a test bed");
        assert!(output.status.success(), "{script}: {}", String::from_utf8_lossy(&output.stderr));
    }

    /// Changes the system calls on this machine.
    pub fn disk_fault(self, disk: &Value) -> Fault {
        Fault::start(&json!({"machine": self, "disk": disk}))
    }

    /// Delays each sync of the log.
    pub fn slow_down_log(self, delay: Duration) -> Fault {
        self.disk_fault(&json!({"call": "sync", "thread": LOG_THREADS, "delay_ns": delay.as_nanos()}))
    }

    /// Blocks the syncs of the threads that match a regular expression.
    pub fn hang_syncs(self, threads: &str) -> Fault {
        self.disk_fault(&json!({"call": "sync", "thread": threads, "hang": true}))
    }

    /// Uses up all free disk space.
    pub fn fill_disk(self) -> Fault {
        Fault::start(&json!({"machine": self, "fill": {"leave_mib": 0}}))
    }

    /// Shifts the clock of the programs that start while the fault lasts, until they exit.
    pub fn shift_clock(self, minutes: i64) -> Fault {
        Fault::start(&json!({"machine": self, "clock_ns": minutes * 60_000_000_000}))
    }
}

/// An [`Injection`] for tests. Dropping it fails the test if the fault has had no effect.
#[must_use]
pub struct Fault(Injection);

impl Fault {
    /// Changes the packets between machines.
    pub fn link(link: &Value) -> Fault {
        Fault::start(&json!({"link": link}))
    }

    fn start(fault: &Value) -> Fault {
        Fault(Injection::start(&fault.to_string(), fault).expect("the test runs on a test bed"))
    }
}

impl Drop for Fault {
    fn drop(&mut self) {
        if !std::thread::panicking() {
            self.0.end().expect("a test needs each of its faults");
        }
    }
}

/// A fault that lasts until it is ended or dropped.
pub struct Injection {
    /// What error messages call the fault.
    name: String,
    connection: BufReader<UnixStream>,
}

#[derive(Deserialize)]
struct Reply {
    kills: u64,
    error: Option<String>,
}

impl Injection {
    /// Starts a fault.
    pub fn start(name: &str, fault: &Value) -> anyhow::Result<Injection> {
        let connection = UnixStream::connect(SOCKET).context("cannot connect to the test bed")?;
        let mut injection = Injection { name: name.to_owned(), connection: BufReader::new(connection) };
        ensure!(injection.ask(fault)?.error.is_none(), "{name} had no effect");
        Ok(injection)
    }

    /// Returns the number of processes that the kernel has killed at this fault's memory limit.
    pub fn kills(&mut self) -> anyhow::Result<u64> {
        Ok(self.ask(&json!({}))?.kills)
    }

    /// Ends the fault, and fails if it has had no effect.
    pub fn end(&mut self) -> anyhow::Result<()> {
        ensure!(self.ask(&json!({"end": true}))?.error.is_none(), "{} had no effect", self.name);
        Ok(())
    }

    /// Ends a fault that is allowed to have had no effect.
    pub fn end_unchecked(&mut self) -> anyhow::Result<()> {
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
            bail!("the test bed cannot provide {}: {error}", self.name);
        }
        Ok(reply)
    }
}
