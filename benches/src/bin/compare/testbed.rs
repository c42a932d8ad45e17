//! Runs this program on the test bed.

use crate::supervised::supervised;
use anyhow::{Context, ensure};
use rustix::process::{Pid, Signal, kill_process_group};
use std::path::Path;
use std::process::{ExitCode, Stdio};
use tokio::signal::unix::{SignalKind, signal};

/// A file system in memory that belongs to one run of the test bed.
pub(crate) const MEMORY: &str = "/dev/shm";
/// The size of the largest cluster in any scenario.
const MACHINES: &str = "5";

/// Runs this program with the same arguments on a new test bed.
pub(crate) async fn run_again(delays_syncs: bool) -> anyhow::Result<ExitCode> {
    let mut interrupt = signal(SignalKind::interrupt()).context("cannot listen for SIGINT")?;
    let mut terminate = signal(SignalKind::terminate()).context("cannot listen for SIGTERM")?;
    // An intercepted call is slower even without a fault.
    let command = harness::testbed::enter(&["-machines", MACHINES, "-calls", if delays_syncs { "sync" } else { "" }]);
    let mut child = tokio::process::Command::from(supervised(&command.context("these options need the test bed")?))
        .args(std::env::args_os().skip(1))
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
