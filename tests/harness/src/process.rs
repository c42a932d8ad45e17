//! A child process that does not outlive its owner.

use anyhow::{Context, bail, ensure};
use rustix::process::{Pid, Signal, kill_process};
use std::fs::File;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitStatus, Stdio};
use std::time::{Duration, Instant};

/// Long enough for a graceful shutdown on a busy machine.
const EXIT_TIMEOUT: Duration = Duration::from_secs(60);
const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// A child process, which is killed with SIGKILL when it is dropped.
pub struct Process {
    child: Child,
    /// The command and the log, unless the caller has spawned the child.
    origin: Option<(Command, PathBuf)>,
}

impl Process {
    /// Starts a command, and appends its output to the file `log`.
    pub fn start(mut command: Command, log: &Path) -> anyhow::Result<Process> {
        let output = File::options().create(true).append(true).open(log);
        let output = output.with_context(|| format!("cannot create {}", log.display()))?;
        command.stdin(Stdio::null()).stdout(output.try_clone()?).stderr(output);
        let child = command.spawn().with_context(|| format!("cannot start {}", command.get_program().display()))?;
        Ok(Process { child, origin: Some((command, log.to_owned())) })
    }

    /// Kills the process, and runs its command again.
    pub fn start_again(&mut self) -> anyhow::Result<()> {
        self.kill();
        let (command, log) = self.origin.take().context("the command of this process is not known")?;
        Process::start(command, &log).map(|process| *self = process)
    }

    /// Returns the process ID.
    pub fn id(&self) -> u32 {
        self.child.id()
    }

    /// Sends a signal to a process that has not been seen to exit.
    pub fn signal(&self, signal: Signal) -> anyhow::Result<()> {
        Ok(kill_process(Pid::from_child(&self.child), signal)?)
    }

    /// Sends SIGKILL if the process is still running, and waits until it has exited.
    pub fn kill(&mut self) -> ExitStatus {
        self.child.kill().and_then(|()| self.child.wait()).expect("a process may kill and reap its child")
    }

    /// Returns the exit status if the process has exited.
    pub fn status(&mut self) -> Option<ExitStatus> {
        self.child.try_wait().expect("a process may reap its child")
    }

    /// Waits until the process exits, and fails after a minute.
    pub fn wait(&mut self) -> anyhow::Result<ExitStatus> {
        let deadline = Instant::now() + EXIT_TIMEOUT;
        loop {
            if let Some(status) = self.status() {
                return Ok(status);
            }
            ensure!(Instant::now() < deadline, "process {} does not exit\n{}", self.id(), self.log_tail());
            std::thread::sleep(POLL_INTERVAL);
        }
    }

    /// Fails with the last lines of the log if the process has exited.
    pub fn check_running(&mut self) -> anyhow::Result<()> {
        let Some(status) = self.status() else { return Ok(()) };
        bail!("process {} exited unexpectedly ({status})\n{}", self.id(), self.log_tail())
    }

    /// Returns the path and the last lines of the log.
    pub fn log_tail(&self) -> String {
        let tail = |(_, log): &(_, PathBuf)| format!("--- {}\n{}", log.display(), raftkv::launch::log_tail(log));
        self.origin.as_ref().map(tail).unwrap_or_default()
    }
}

impl From<Child> for Process {
    fn from(child: Child) -> Process {
        Process { child, origin: None }
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        self.kill();
    }
}
