//! Ctrl-C, SIGTERM and a closed terminal (SIGHUP), for commands that have to clean up.
//!
//! Such a command waits for [`interrupted`]. For any other command, the signal terminates the
//! process. In an interactive shell, Ctrl-C cancels only the running command, and a command that
//! cleans up may continue until the second Ctrl-C.
//!
//! Once a signal handler is installed, it stays installed. After a shell has run its first command
//! that cleans up, the signals therefore no longer have their default action. The shell then has to
//! terminate itself whenever the default action would have terminated it.

use crate::failure::Failure;
use client::hang_up::HangUps;
use rustix::process::Signal;
use signal_hook::low_level::emulate_default_handler;
use std::sync::OnceLock;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use tokio::signal::unix::{SignalKind, signal};
use tokio::sync::watch;

/// Whether the running command cleans up by itself. A process runs one command at a time.
static IS_HANDLED: AtomicBool = AtomicBool::new(false);
/// Whether a shell handles Ctrl-C when no command does.
static HAS_SHELL: AtomicBool = AtomicBool::new(false);
/// How many signals have arrived since the first wait.
static SIGNALS: OnceLock<watch::Receiver<u64>> = OnceLock::new();
/// How many signals had arrived when the command started.
static SIGNALS_AT_START: AtomicU64 = AtomicU64::new(0);
/// The number of the last signal that was not Ctrl-C.
static LAST_TERMINATION: AtomicU64 = AtomicU64::new(0);

/// Records that the running command cleans up by itself, so that signals do not terminate it.
pub(crate) fn handle() {
    IS_HANDLED.store(true, Ordering::Relaxed);
}

/// Waits for Ctrl-C (SIGINT), SIGTERM or SIGHUP. After the first call, these signals do not
/// terminate the process and are never missed: a signal between two calls makes the second call
/// return immediately. If `nohup` ignores SIGHUP, it stays ignored.
pub(crate) async fn interrupted() -> Result<(), Failure> {
    handle();
    let is_interrupted = |count: &u64| *count > SIGNALS_AT_START.load(Ordering::Relaxed);
    let mut signals = signals()?;
    let waited = signals.wait_for(is_interrupted).await.map(|_| ());
    waited.map_err(|_| Failure::other("signals cannot be received any more"))
}

/// Like [`handle`], for a command that polls [`is_interrupted`].
pub(crate) fn listen() -> Result<(), Failure> {
    handle();
    signals().map(|_| ())
}

/// Returns whether a signal has arrived since the running command called [`listen`].
pub(crate) fn is_interrupted() -> bool {
    SIGNALS.get().is_some_and(|signals| *signals.borrow() > SIGNALS_AT_START.load(Ordering::Relaxed))
}

/// Forgets the signals that have arrived if all of them were Ctrl-C, and returns whether they were.
pub(crate) fn dismiss_ctrl_c() -> bool {
    let signals = SIGNALS.get().map_or(0, |signals| *signals.borrow());
    let is_only_ctrl_c = LAST_TERMINATION.load(Ordering::Relaxed) <= SIGNALS_AT_START.load(Ordering::Relaxed);
    if is_only_ctrl_c {
        SIGNALS_AT_START.store(signals, Ordering::Relaxed);
    }
    is_only_ctrl_c
}

/// Counts signals from now on, in a task that lives as long as the runtime.
fn signals() -> Result<watch::Receiver<u64>, Failure> {
    if let Some(signals) = SIGNALS.get() {
        return Ok(signals.clone());
    }
    let signal_failure = |cause| Failure::other(format!("cannot install signal handlers: {cause}"));
    let mut interrupt = signal(SignalKind::interrupt()).map_err(signal_failure)?;
    let mut terminate = signal(SignalKind::terminate()).map_err(signal_failure)?;
    let mut hang_ups = HangUps::listen().map_err(signal_failure)?;
    let (sender, receiver) = watch::channel(0);
    tokio::spawn(async move {
        loop {
            let received = tokio::select! {
                _ = interrupt.recv() => Signal::INT,
                _ = terminate.recv() => Signal::TERM,
                () = hang_ups.next() => Signal::HUP,
            };
            // This is read before the command is notified, because the notification may make it
            // finish.
            let has_handler = is_handled() || received == Signal::INT && HAS_SHELL.load(Ordering::Relaxed);
            sender.send_modify(|count| {
                *count += 1;
                if received != Signal::INT {
                    LAST_TERMINATION.store(*count, Ordering::Relaxed);
                }
            });
            if !has_handler {
                // This fails only for signals without a default action. All three signals terminate
                // the process by default.
                let _ended = emulate_default_handler(received.as_raw());
            }
        }
    });
    Ok(SIGNALS.get_or_init(|| receiver).clone())
}

/// Leaves Ctrl-C to the shell, so that it never terminates the process.
pub(crate) fn leave_to_shell() {
    HAS_SHELL.store(true, Ordering::Relaxed);
}

/// A guard that exists while a command of the shell runs.
pub(crate) struct ShellCommand(());

impl ShellCommand {
    /// Starts a command. Earlier signals were not meant for it.
    pub(crate) fn begin() -> ShellCommand {
        IS_HANDLED.store(false, Ordering::Relaxed);
        let signals = SIGNALS.get().map_or(0, |signals| *signals.borrow());
        SIGNALS_AT_START.store(signals, Ordering::Relaxed);
        ShellCommand(())
    }
}

impl Drop for ShellCommand {
    fn drop(&mut self) {
        IS_HANDLED.store(false, Ordering::Relaxed);
    }
}

/// Whether the running command cleans up by itself.
pub(crate) fn is_handled() -> bool {
    IS_HANDLED.load(Ordering::Relaxed)
}

#[cfg(test)]
mod tests {
    use super::*;
    use rustix::process::{Signal, getpid, kill_process};
    use std::time::Duration;

    #[tokio::test]
    async fn a_signal_between_two_waits_is_not_missed_and_is_of_its_command() {
        // A supervisor in another test would receive the signal too.
        let _children = crate::process::supervise::CHILDREN.lock().await;
        let soon = Duration::from_millis(1);
        assert!(tokio::time::timeout(soon, interrupted()).await.is_err(), "no signal has arrived yet");
        kill_process(getpid(), Signal::INT).unwrap();
        let deadline = Duration::from_secs(20);
        tokio::time::timeout(deadline, signals().unwrap().wait_for(|count| *count == 1)).await.unwrap().unwrap();
        tokio::time::timeout(deadline, interrupted()).await.unwrap().unwrap();
        assert!(is_interrupted());
        let _next = ShellCommand::begin();
        assert!(!is_interrupted());
        assert!(!is_handled());
        assert!(
            tokio::time::timeout(soon, interrupted()).await.is_err(),
            "the signal was meant for the previous command"
        );
    }
}
