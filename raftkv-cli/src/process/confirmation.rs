//! Asks the person at the terminal before a command destroys data.

use crate::failure::Failure;
use crate::output::{fit_to_stderr, print_prompt};
use rustix::process::getpgrp;
use rustix::termios::tcgetpgrp;
use std::io::{self, IsTerminal};
use tokio::task::block_in_place;

/// Returns whether a person can see a question and answer it. A background job cannot ask, because
/// reading from the terminal would suspend it.
pub(crate) fn can_ask() -> bool {
    io::stderr().is_terminal() && tcgetpgrp(io::stdin()).is_ok_and(|foreground| foreground == getpgrp())
}

/// Asks a question, and returns whether the answer is `y` or `yes`.
pub(crate) fn ask(question: &str) -> Result<bool, Failure> {
    print_prompt(&(fit_to_stderr(&format!("{question} [y/N]")) + " "));
    // A separate thread would outlive Ctrl-C in `raftkv-cli shell`, and consume the next command.
    let answer = block_in_place(|| pki::small_file::read_line(io::stdin().lock()));
    let answer = answer.map_err(|cause| Failure::io("standard input", &cause))?;
    Ok(matches!(answer.trim().to_lowercase().as_str(), "y" | "yes"))
}
