//! Child processes that exit when this process exits.
//!
//! A store's node is started through this same binary, as `compare --supervised PARENT PROGRAM …`.
//! That process asks the kernel to kill it when its parent exits (`PR_SET_PDEATHSIG`, which survives
//! `exec`). It checks that the parent is still running, and then executes the program. As a result,
//! no node outlives `compare`, even if `compare` is killed with SIGKILL. Normally, a node is stopped
//! when its [`Supervised`] is dropped.
//!
//! The kernel sends the signal when the *thread* that spawned the child exits, so all children are
//! spawned on the main thread.

use anyhow::{Context, bail};
use rustix::process::{Pid, Signal, getppid, kill_process, set_parent_process_death_signal};
use std::ffi::OsString;
use std::fs;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

/// The first argument that makes this binary execute another program.
pub(crate) const FLAG: &str = "--supervised";
/// How long a node may take to stop after SIGTERM.
const STOP_TIMEOUT: Duration = Duration::from_secs(20);
/// The interval between checks of whether a child has stopped.
const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// Replaces this process with a program. `arguments` are the parent's process ID, the program, and
/// its arguments. Returns only if the program cannot be executed.
pub(crate) fn become_program(mut arguments: impl Iterator<Item = OsString>) -> anyhow::Error {
    let parent = arguments.next().and_then(|text| text.to_str()?.parse().ok()).and_then(Pid::from_raw);
    let (Some(parent), Some(program)) = (parent, arguments.next()) else {
        return anyhow::anyhow!("{FLAG} is for internal use only; expected arguments: PARENT PROGRAM [ARGUMENT…]");
    };
    if let Err(error) = set_parent_process_death_signal(Some(Signal::KILL)) {
        return anyhow::Error::new(error).context("cannot ask the kernel to kill this process when its parent exits");
    }
    if getppid() != Some(parent) {
        return anyhow::anyhow!("the parent process {parent} has already exited");
    }
    let error = Command::new(&program).args(arguments).exec();
    anyhow::Error::new(error).context(format!("cannot run {}", Path::new(&program).display()))
}

/// Returns a command for `program` whose process cannot outlive this process.
pub(crate) fn command(program: &Path) -> anyhow::Result<Command> {
    let mut command = Command::new(std::env::current_exe().context("cannot find the path of this executable")?);
    command.arg(FLAG).arg(std::process::id().to_string()).arg(program);
    // Ctrl-C in a terminal reaches only this program, which then stops its children.
    command.process_group(0);
    Ok(command)
}

/// A child process with its log.
pub(crate) struct Supervised {
    name: String,
    log: PathBuf,
    command: Command,
    child: Child,
}

impl Supervised {
    /// Starts a [`command`] and writes its output to `log`.
    pub(crate) fn start(name: &str, mut command: Command, log: PathBuf) -> anyhow::Result<Supervised> {
        let output = fs::File::create(&log).with_context(|| format!("cannot create {}", log.display()))?;
        let errors =
            output.try_clone().with_context(|| format!("cannot duplicate the file descriptor of {}", log.display()))?;
        let child = command
            .stdin(Stdio::null())
            .stdout(output)
            .stderr(errors)
            .spawn()
            .with_context(|| format!("cannot start {name}"))?;
        Ok(Supervised { name: name.to_owned(), log, command, child })
    }

    /// Kills the process with SIGKILL, and waits for it to exit.
    pub(crate) fn kill(&mut self) {
        // This fails only if the process has already exited.
        let _ = self.child.kill();
        let _ = self.child.wait();
    }

    pub(crate) fn start_again(&mut self) -> anyhow::Result<()> {
        self.kill();
        self.child = self.command.spawn().with_context(|| format!("cannot start {}", self.name))?;
        Ok(())
    }

    pub(crate) fn id(&self) -> u32 {
        self.child.id()
    }

    /// Returns an error with the last lines of the log if the process has exited.
    pub(crate) fn check_running(&mut self) -> anyhow::Result<()> {
        if let Some(status) =
            self.child.try_wait().with_context(|| format!("cannot check whether {} is running", self.name))?
        {
            bail!("{} exited unexpectedly ({status}); the last lines of its log:\n{}", self.name, self.log_tail());
        }
        Ok(())
    }

    /// Returns the last lines of the log, indented.
    pub(crate) fn log_tail(&self) -> String {
        raftkv::launch::log_tail(&self.log)
    }

    fn terminate(&mut self) {
        if matches!(self.child.try_wait(), Ok(None)) {
            // This fails if the process has just exited, in which case there is nothing to stop.
            let _ = kill_process(Pid::from_child(&self.child), Signal::TERM);
        }
    }
}

impl Drop for Supervised {
    fn drop(&mut self) {
        self.kill();
    }
}

/// Asks all processes to stop, and waits for them. A process that takes longer than
/// [`STOP_TIMEOUT`] is killed, and an error is returned.
pub(crate) async fn stop_all(mut processes: Vec<Supervised>) -> anyhow::Result<()> {
    for process in &mut processes {
        process.terminate();
    }
    let deadline = Instant::now() + STOP_TIMEOUT;
    for process in &mut processes {
        while process.child.try_wait().with_context(|| format!("cannot wait for {}", process.name))?.is_none() {
            if Instant::now() > deadline {
                bail!(
                    "{} did not stop within {} s and was killed; the last lines of its log:\n{}",
                    process.name,
                    STOP_TIMEOUT.as_secs(),
                    process.log_tail()
                );
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }
    Ok(())
}
