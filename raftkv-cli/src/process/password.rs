//! Reads passwords from standard input.

use crate::failure::Failure;
use crate::output::{print_prompt, print_stderr};
use crate::process::input;
use rustix::termios::{LocalModes, OptionalActions, Termios, isatty, tcgetattr, tcsetattr};
use std::fs::File;
use std::io::BufReader;

/// Reads a password, without echoing it on a terminal. `command` names the calling command in error
/// messages.
pub(crate) fn read_password(question: &str, command: &str) -> Result<String, Failure> {
    let input = input::explicit().map_err(|failure| {
        failure.with_next(format!("run {command} as a separate command, outside the raftkv-cli shell"))
    })?;
    let terminal = isatty(&input).then(|| EchoGuard::start(&input)).flatten();
    if terminal.is_some() {
        print_prompt(question);
    }
    let read = pki::small_file::read_line(BufReader::new(&input));
    if terminal.is_some() {
        // The newline that the user typed was not echoed either.
        print_stderr("");
    }
    let line = read.map_err(|cause| Failure::io("standard input", &cause))?;
    let password = line.trim_end_matches(['\r', '\n']);
    if password.is_empty() {
        return Err(Failure::usage("the password is empty").with_next(format!("{command} < FILE")));
    }
    Ok(password.to_owned())
}

/// A guard that turns off terminal echo, and restores it when dropped.
struct EchoGuard<'a> {
    terminal: &'a File,
    before: Termios,
}

impl EchoGuard<'_> {
    fn start(terminal: &File) -> Option<EchoGuard<'_>> {
        let before = tcgetattr(terminal).ok()?;
        let mut silent = before.clone();
        silent.local_modes.remove(LocalModes::ECHO);
        tcsetattr(terminal, OptionalActions::Now, &silent).ok()?;
        Some(EchoGuard { terminal, before })
    }
}

impl Drop for EchoGuard<'_> {
    fn drop(&mut self) {
        // If this fails, the terminal is gone.
        let _restored = tcsetattr(self.terminal, OptionalActions::Now, &self.before);
    }
}
