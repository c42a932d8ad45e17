//! Runs the command of `--stop-etcd`.

use crate::failure::{Code, Failure};
use crate::output::print_stderr;
use crate::process::interrupt;
use crate::process::system::processes;
use protocol::migration::cut_over::StopCommand;
use rustix::process::{Pid, Signal, kill_process};
use std::process::Stdio;
use std::time::Duration;
use tokio::process::{Child, Command};
use tokio::time::{Instant, sleep, timeout};

/// The interval between observations of etcd while writes are paused, and afterwards.
const POLL_INTERVAL: Duration = Duration::from_millis(10);
const SLOW_POLL_INTERVAL: Duration = Duration::from_millis(200);
/// After these times, the command counts as slow while writes are paused, and afterwards.
const PAUSE_MAX: Duration = Duration::from_secs(1);
const RUN_TIME_MAX: Duration = Duration::from_secs(4);
/// How long etcd must stay stopped after the command. A service manager restarts a process sooner.
const RESTART_TIME: Duration = Duration::from_secs(1);

/// The command, once it has been started.
pub(super) struct Stopper {
    child: Child,
    began: Instant,
    has_warned: bool,
    /// The result, once the command has exited.
    pub(super) result: Option<Result<(), Failure>>,
}

impl Stopper {
    pub(super) fn start(command: &str) -> Result<Stopper, Failure> {
        let child = Command::new("sh").args(["-c", command]).stdin(Stdio::null()).stdout(std::io::stderr()).spawn();
        let child = child.map_err(|cause| Failure::io("cannot run the command of --stop-etcd", &cause))?;
        Ok(Stopper { child, began: Instant::now(), has_warned: false, result: None })
    }

    /// Waits until etcd should be observed again, and returns the state of the command.
    pub(super) async fn poll(&mut self, is_open: bool) -> StopCommand {
        if self.result.is_none() {
            self.result = self.wait(if is_open { SLOW_POLL_INTERVAL } else { POLL_INTERVAL }).await;
        }
        match self.result {
            Some(Ok(())) if is_open => sleep(RESTART_TIME).await,
            None => self.warn_if_slow(is_open),
            Some(_) => {}
        }
        self.result
            .as_ref()
            .map_or(StopCommand::Running, |it| if it.is_ok() { StopCommand::Succeeded } else { StopCommand::Failed })
    }

    /// Ends the command with all its descendants, so that it does not stop an etcd that is in use again.
    /// A process group of its own would keep `ssh` from asking for a passphrase.
    pub(super) fn cancel(&self) {
        let mut remaining: Vec<u32> = self.child.id().into_iter().collect();
        while let Some(id) = remaining.pop() {
            // Each call fails only if the process has exited. A suspended process starts no more children.
            let signal = |signal| Pid::from_raw(id.cast_signed()).map(|pid| kill_process(pid, signal));
            signal(Signal::STOP);
            remaining.extend(processes().into_iter().flatten().filter(|it| it.parent == id).map(|child| child.id));
            signal(Signal::TERM);
            signal(Signal::CONT);
        }
    }

    async fn wait(&mut self, limit: Duration) -> Option<Result<(), Failure>> {
        if interrupt::is_interrupted() {
            self.cancel();
            return Some(Err(Failure::new(Code::Interrupted, "the command of --stop-etcd was interrupted")));
        }
        Some(match timeout(limit, self.child.wait()).await.ok()? {
            Ok(status) if status.success() => Ok(()),
            Ok(status) => Err(Failure::other(format!("the command of --stop-etcd has failed ({status})"))),
            Err(cause) => Err(Failure::io("cannot wait for the command of --stop-etcd", &cause)),
        })
    }

    fn warn_if_slow(&mut self, is_open: bool) {
        let (limit, effect) = match is_open {
            false => (PAUSE_MAX, "writes fail until etcd stops responding"),
            true => (RUN_TIME_MAX, "watches miss new changes until etcd has closed their connections"),
        };
        if self.began.elapsed() > limit && !std::mem::replace(&mut self.has_warned, true) {
            print_stderr(&format!(
                "warning: the command of --stop-etcd is slow, and {effect}; docs/migration.md has a faster command"
            ));
        }
    }
}
