//! Runs a command for as long as a lock is held, and terminates the command when the lock is lost.
//!
//! When the lock is lost, the command and all its descendants get SIGTERM, followed by SIGKILL if
//! they are still running after a grace period.
//!
//! If another process sends SIGINT, SIGQUIT, SIGTERM or SIGHUP to this program, the signal is
//! forwarded to the command and its descendants. SIGINT and SIGQUIT from a terminal are not
//! forwarded, because the terminal already sends them to every foreground process. After SIGTERM or
//! SIGHUP, this program releases the lock only when the command and all its descendants have
//! exited. It sends SIGKILL to those that are still running after the grace period. SIGINT and
//! SIGQUIT have no such deadline, because an interactive command responds to these signals by just
//! showing its prompt again. A command that exits by itself may leave descendants running.
//!
//! If this program is killed with SIGKILL, the kernel sends SIGTERM to the command, but not to its
//! descendants, and nothing waits for them to exit. The fencing token in their environment is then
//! the only protection against their actions.
//!
//! Orphans become children of this program (`PR_SET_CHILD_SUBREAPER`), so every descendant of this
//! program belongs to the command, except for the processes that existed before the command
//! started. The descendants cannot be tracked with a separate process group, because the command
//! would lose the terminal. [`super::system`] says what other systems than Linux lack.

use crate::failure::Failure;
use crate::output::print_stderr;
use crate::process::sent_signals::SentSignals;
use crate::process::system::{Process, adopt_orphans, processes, terminate_with_this_thread};
use crate::process::{input, interrupt};
use client::hang_up::HangUps;
use client::routing::clock::Clock;
use protocol::formats::format_duration;
use rustix::io::Errno;
use rustix::process::{Pid, Signal, WaitOptions, kill_process};
use std::ffi::OsString;
use std::io;
use std::os::unix::process::ExitStatusExt;
use std::process::ExitStatus;
use std::time::{Duration, Instant};
use tokio::process::{Child, Command};
use tokio::signal::unix::{SignalKind, signal};

/// How the command ended.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Ended<L> {
    /// The command exited by itself, or was terminated by a signal from another process.
    Exited(u8),
    /// This program terminated the command because the lock was lost.
    Lost(L),
}

/// Runs a command with the given environment variables until it exits or `lost` completes. Call
/// this on the main thread, because the kernel terminates the command when the thread that started
/// it exits.
pub(crate) async fn run<L>(
    command: &[OsString],
    environment: &[(&str, OsString)],
    lost: impl Future<Output = L>,
    grace: Duration,
) -> Result<Ended<L>, Failure> {
    run_with_clock(&Clock::default(), command, environment, lost, grace).await
}

/// Runs a command like `run`, but measures the grace period with the given clock.
async fn run_with_clock<L>(
    clock: &Clock,
    command: &[OsString],
    environment: &[(&str, OsString)],
    lost: impl Future<Output = L>,
    grace: Duration,
) -> Result<Ended<L>, Failure> {
    let (program, arguments) = command.split_first().expect("clap requires a command of at least one word");
    let failed = |cause: &io::Error| Failure::io(&program.to_string_lossy(), cause);
    let signal_failure = |cause| Failure::other(format!("cannot install signal handlers: {cause}"));
    let grace = grace.min(GRACE_MAX);
    // From here on, SIGINT neither terminates this program nor cancels a command of the shell. The
    // child decides how to react.
    interrupt::handle();
    let mut sent = SentSignals::listen(&[Signal::INT, Signal::QUIT]).map_err(signal_failure)?;
    let mut terminate = signal(SignalKind::terminate()).map_err(signal_failure)?;
    let mut hang_ups = HangUps::listen().map_err(signal_failure)?;
    adopt_orphans().map_err(|cause| Failure::other(format!("cannot adopt orphaned child processes: {cause}")))?;
    let environment = environment.iter().map(|(name, value)| (*name, value));
    let before = descendants(&processes().map_err(|cause| Failure::io("the list of processes", &cause))?, &[]);
    let mut command = Command::new(program);
    command.args(arguments).envs(environment).stdin(input::for_child()).kill_on_drop(true);
    terminate_with_this_thread(&mut command);
    let child = command.spawn().map_err(|cause| Failure::cannot_run(program, &cause))?;
    let mut tree = ProcessTree { child, before, clock };
    let mut lost = std::pin::pin!(lost);
    // The deadline for the command to exit. It is set when termination is first requested.
    let mut exit_deadline: Option<Instant> = None;
    let mut tick = tokio::time::interval(REAP_INTERVAL);
    loop {
        tokio::select! {
            biased;
            status = tree.child.wait() => {
                let status = status.map_err(|cause| failed(&cause))?;
                if let Some(deadline) = exit_deadline {
                    // The descendants have already received SIGTERM.
                    tree.wait(deadline).await.map_err(|cause| failed(&cause))?;
                }
                return Ok(Ended::Exited(code_of(status)));
            }
            loss = &mut lost => {
                let deadline = exit_deadline.unwrap_or_else(|| clock.now() + grace);
                tree.end(deadline).await.map_err(|cause| failed(&cause))?;
                return Ok(Ended::Lost(loss));
            }
            _ = terminate.recv() => {
                exit_deadline.get_or_insert_with(|| clock.now() + grace);
                forward_signal(&tree, Signal::TERM);
            }
            () = hang_ups.next() => {
                exit_deadline.get_or_insert_with(|| clock.now() + grace);
                forward_signal(&tree, Signal::HUP);
            }
            deadline = wait_for_deadline(clock, exit_deadline) => {
                print_stderr(&format!("the command did not exit within {} (--grace), so it is being killed", format_duration(grace)));
                tree.wait(deadline).await.map_err(|cause| failed(&cause))?;
            }
            // Reaps orphans that have exited.
            _ = tick.tick() => { tree.members().map_err(|cause| failed(&cause))?; }
            Some(signal) = sent.next() => forward_signal(&tree, signal),
        }
    }
}

/// Waits until `moment`, or forever if it is `None`.
async fn wait_for_deadline(clock: &Clock, moment: Option<Instant>) -> Instant {
    let Some(moment) = moment else { return std::future::pending().await };
    clock.sleep_until(moment).await;
    moment
}

fn forward_signal(tree: &ProcessTree<'_>, signal: Signal) {
    if let Err(error) = tree.send(signal) {
        print_stderr(&error.to_string());
    }
}

/// How often to check whether all processes have exited.
const POLL_INTERVAL: Duration = Duration::from_millis(20);
/// How often to reap orphans while the command runs.
const REAP_INTERVAL: Duration = Duration::from_secs(10);
/// The maximum grace period. A longer period could overflow the clock.
const GRACE_MAX: Duration = Duration::from_secs(100 * 365 * 86_400);

/// A command and its descendants.
struct ProcessTree<'a> {
    child: Child,
    /// The descendants that this program had before the command started, such as jobs of the shell
    /// that this program replaced, or leftovers of an earlier command. Orphans that they leave
    /// later cannot be distinguished from the command's orphans.
    before: Vec<Process>,
    /// Time in suspend counts toward the grace period, because another client may acquire the lock
    /// meanwhile.
    clock: &'a Clock,
}

impl ProcessTree<'_> {
    /// Sends SIGTERM to all processes, and SIGKILL to the processes that are still running at
    /// `deadline`.
    async fn end(&mut self, deadline: Instant) -> io::Result<()> {
        // A process that this program is not permitted to signal can still exit for another reason,
        // such as the end of its input.
        let _sent = self.send(Signal::TERM);
        self.wait(deadline).await
    }

    /// Waits until all processes have exited. Sends them SIGKILL once `deadline` has passed.
    async fn wait(&mut self, deadline: Instant) -> io::Result<()> {
        while self.is_running()? && self.clock.now() < deadline {
            tokio::time::sleep(POLL_INTERVAL).await;
        }
        let mut is_reported = false;
        // SIGKILL is sent repeatedly, because the processes may start new processes meanwhile. A
        // process that this program is not permitted to kill keeps running, so the loop waits for
        // it.
        while self.is_running()? {
            if let Err(error) = self.send(Signal::KILL)
                && !std::mem::replace(&mut is_reported, true)
            {
                print_stderr(&format!("{error}; waiting for the process to exit"));
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
        Ok(())
    }

    fn is_running(&mut self) -> io::Result<bool> {
        // Checked twice, because a process that is just being reparented is easily missed.
        Ok(self.child.try_wait()?.is_none() || !self.members()?.is_empty() || !self.members()?.is_empty())
    }

    /// Sends a signal to all processes. An error names the first process that this program is not
    /// permitted to signal, such as a process of another user.
    fn send(&self, signal: Signal) -> io::Result<()> {
        let mut outcome = Ok(());
        for pid in self.members()? {
            match kill_process(pid, signal) {
                // `SRCH` means that the process has just exited, which is the goal.
                Ok(()) | Err(Errno::SRCH) => {}
                Err(error) => {
                    let text = format!("cannot send a signal to process {pid}: {error}");
                    outcome = outcome.and(Err(io::Error::new(io::Error::from(error).kind(), text)));
                }
            }
        }
        outcome
    }

    /// Returns the running processes, and reaps orphans that have exited.
    fn members(&self) -> io::Result<Vec<Pid>> {
        let found = descendants(&processes()?, &self.before);
        let pid = |id: u32| Pid::from_raw(i32::try_from(id).ok()?);
        let own = std::process::id();
        for ended in found.iter().filter(|it| it.has_exited && it.parent == own && self.child.id() != Some(it.id)) {
            // The exit status is not needed, and a process that is already reaped needs nothing.
            let _status = rustix::process::waitpid(pid(ended.id), WaitOptions::NOHANG);
        }
        let running = found.iter().filter(|process| !process.has_exited).map(|process| process.id);
        // The command's main thread may have exited while its other threads keep running.
        let first = self.child.id().filter(|first| running.clone().all(|id| id != *first));
        Ok(running.chain(first).filter_map(pid).collect())
    }
}

/// Returns all descendants of this program, except for the processes in `excluded`.
fn descendants(all: &[Process], excluded: &[Process]) -> Vec<Process> {
    let is_included = |it: &&Process| !excluded.iter().any(|other| (other.id, other.started) == (it.id, it.started));
    let mut parents = vec![std::process::id()];
    let mut found = Vec::new();
    while let Some(parent) = parents.pop() {
        for child in all.iter().filter(|process| process.parent == parent).filter(is_included) {
            parents.push(child.id);
            found.push(child.clone());
        }
    }
    found
}

/// Returns the exit code as a shell reports it: 128 plus the signal number if a signal terminated
/// the command.
fn code_of(status: ExitStatus) -> u8 {
    let code = status.code().or_else(|| status.signal().map(|signal| 128 + signal));
    u8::try_from(code.unwrap_or(1)).unwrap_or(1)
}

/// Held by every test that starts a process. Supervision signals and reaps all children of this
/// process, so it would interfere with the children of a concurrent test.
#[cfg(test)]
pub(crate) static CHILDREN: tokio::sync::Mutex<()> = tokio::sync::Mutex::const_new(());

#[cfg(test)]
mod tests {
    use super::*;
    use crate::failure::Code;
    use std::ffi::OsStr;
    use std::fs;
    use std::os::unix::fs::PermissionsExt;

    /// Longer than any step of these tests takes.
    const DEADLINE: Duration = Duration::from_secs(20);

    fn shell(script: &str) -> Vec<OsString> {
        ["sh", "-c", script].map(Into::into).to_vec()
    }

    #[tokio::test]
    async fn the_exit_code_is_passed_on_and_the_environment_is_there() {
        let _children = CHILDREN.lock().await;
        let never = std::future::pending::<()>();
        let environment = [("RAFTKV_FENCING_TOKEN", "7".into())];
        let ended = run(&shell("exit $RAFTKV_FENCING_TOKEN"), &environment, never, DEADLINE).await.unwrap();
        assert_eq!(ended, Ended::Exited(7));
        let never = std::future::pending::<()>();
        assert_eq!(run(&shell("kill -9 $$"), &[], never, DEADLINE).await.unwrap(), Ended::Exited(137));
    }

    #[tokio::test]
    async fn a_command_gets_sigterm_when_what_it_needs_is_lost() {
        let _children = CHILDREN.lock().await;
        let folder = tempfile::tempdir().unwrap();
        let (ready, goodbye) = (folder.path().join("ready"), folder.path().join("goodbye"));
        let script = format!(
            "trap 'touch {}; exit 0' TERM; touch {}; while true; do sleep 0.01; done",
            goodbye.display(),
            ready.display()
        );
        let began = Instant::now();
        let lost = async {
            while !ready.exists() {
                tokio::time::sleep(Duration::from_millis(5)).await;
            }
            "gone"
        };
        assert_eq!(run(&shell(&script), &[], lost, DEADLINE).await.unwrap(), Ended::Lost("gone"));
        assert!(goodbye.exists(), "the command was killed before it could shut down gracefully");
        assert!(began.elapsed() < DEADLINE, "the supervisor waited for the whole grace period");
    }

    /// Returns whether the process whose ID a shell wrote to `file` is running.
    fn runs(file: &std::path::Path) -> bool {
        let id: u32 = fs::read_to_string(file).unwrap().trim().parse().unwrap();
        processes().unwrap().iter().any(|process| process.id == id && !process.has_exited)
    }

    #[tokio::test]
    async fn what_the_command_has_started_ends_with_it() {
        let _children = CHILDREN.lock().await;
        for script in [
            "sleep 600 & echo $! >PIDS; wait",
            "trap '' TERM; sh -c 'trap \"\" TERM; echo $$ >PIDS; sleep 600; :'; :",
            // It has nothing of its parent's environment and outlives it.
            "env -i sh -c 'trap \"\" TERM; echo $$ >PIDS; while true; do /bin/sleep 0.1; done' & wait",
        ] {
            let folder = tempfile::tempdir().unwrap();
            let pids = folder.path().join("pids");
            let lost = async {
                while fs::read_to_string(&pids).map_or(true, |text| text.trim().is_empty()) {
                    tokio::time::sleep(Duration::from_millis(5)).await;
                }
            };
            let script = script.replace("PIDS", &pids.display().to_string());
            let ended = run(&shell(&script), &[], lost, Duration::from_millis(200)).await.unwrap();
            assert_eq!(ended, Ended::Lost(()));
            assert!(!runs(&pids), "{script}");
        }
    }

    #[tokio::test]
    async fn a_command_that_does_not_listen_is_killed() {
        let _children = CHILDREN.lock().await;
        let folder = tempfile::tempdir().unwrap();
        let ready = folder.path().join("ready");
        let script = format!("trap '' TERM; touch {}; while true; do sleep 0.01; done", ready.display());
        let lost = async {
            while !ready.exists() {
                tokio::time::sleep(Duration::from_millis(5)).await;
            }
        };
        let ended = run(&shell(&script), &[], lost, Duration::from_millis(50)).await.unwrap();
        assert_eq!(ended, Ended::Lost(()));
    }

    #[tokio::test]
    async fn the_grace_ends_while_the_machine_is_suspended() {
        let _children = CHILDREN.lock().await;
        let folder = tempfile::tempdir().unwrap();
        let (ready, terminated) = (folder.path().join("ready"), folder.path().join("terminated"));
        let script = format!(
            "trap 'touch {}' TERM; touch {}; while true; do sleep 0.01; done",
            terminated.display(),
            ready.display()
        );
        // An hour passes as soon as the command has had the signal, so it has no time to end by
        // itself.
        let clock = Clock::new(move || if terminated.exists() { Duration::from_secs(3600) } else { Duration::ZERO });
        let lost = async {
            while !ready.exists() {
                tokio::time::sleep(Duration::from_millis(5)).await;
            }
        };
        let grace = Duration::from_secs(1800);
        let ended = tokio::time::timeout(DEADLINE, run_with_clock(&clock, &shell(&script), &[], lost, grace)).await;
        assert_eq!(ended.unwrap().unwrap(), Ended::Lost(()));
    }

    #[tokio::test]
    async fn a_command_that_does_not_exist_is_named() {
        let _children = CHILDREN.lock().await;
        let missing = ["/nonexistent/program".into()];
        let failure = run(&missing, &[], std::future::pending::<()>(), DEADLINE).await.unwrap_err();
        assert!(failure.cause.contains("/nonexistent/program"), "{failure}");
        assert_eq!(failure.code, Code::CommandNotFound);
    }

    #[tokio::test]
    async fn what_is_there_and_no_command_is_told_apart_from_what_is_not() {
        let _children = CHILDREN.lock().await;
        let folder = tempfile::tempdir().unwrap();
        let (text, script) = (folder.path().join("text"), folder.path().join("script"));
        fs::write(&text, "exit 3\n").unwrap();
        fs::write(&script, "#!/nonexistent/interpreter\n").unwrap();
        fs::set_permissions(&script, fs::Permissions::from_mode(0o700)).unwrap();
        let never = std::future::pending::<()>;
        for (program, code) in [
            (text.as_os_str(), Code::CommandNotExecutable),
            (folder.path().as_os_str(), Code::CommandNotExecutable),
            (script.as_os_str(), Code::CommandNotFound),
            (OsStr::new("no-command-of-this-name"), Code::CommandNotFound),
        ] {
            let failure = run(&[program.to_owned()], &[], never(), DEADLINE).await.unwrap_err();
            assert_eq!(failure.code, code, "{failure}");
            assert!(failure.next.is_some(), "{failure}");
        }
    }
}
