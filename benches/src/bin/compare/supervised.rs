//! Child processes that exit when this process exits, even if it is killed with SIGKILL.
//!
//! The kernel sends the signal when the *thread* that spawned the child exits, so all children are
//! spawned on the main thread.

use std::os::unix::process::CommandExt;
use std::process::Command;

/// Returns a command with the same program and arguments, whose process cannot outlive this process.
pub(crate) fn supervised(command: &Command) -> Command {
    let mut supervised = Command::new("setpriv");
    supervised.args(["--pdeathsig", "KILL", "--"]).arg(command.get_program()).args(command.get_args());
    // Ctrl-C in a terminal reaches only this program, which then stops its children.
    supervised.process_group(0);
    supervised
}
