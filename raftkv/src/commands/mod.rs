//! The binary's commands, each in its own module, and the helpers that they share.

pub(crate) mod backup;
pub(crate) mod check;
pub(crate) mod containers;
pub(crate) mod demo;
pub(crate) mod generate;
pub(crate) mod init;
pub(crate) mod inspect;
pub(crate) mod join;
mod node;
pub(crate) mod readdress;
pub(crate) mod recover;
pub(crate) mod repair;
pub(crate) mod restore;
pub(crate) mod start;

use anyhow::Context;
use indicatif::{ProgressBar, ProgressFinish, ProgressStyle};
use protocol::formats::wrapped;
use raftkv::log_output::LogOutput;
use replica::errors::exit::{CORRUPTION, ExitStatus, OTHER, TLS};
use rustix::fs::Mode;
use rustix::process::umask;
use std::io::Write;
use tokio::runtime::Runtime;

/// An error with an exit code, for errors that have none of their own.
#[derive(Debug)]
pub(crate) struct Failure {
    status: ExitStatus,
    error: anyhow::Error,
}

impl<E: Into<anyhow::Error>> From<E> for Failure {
    fn from(error: E) -> Failure {
        let error = error.into();
        let status = if let Some(start) = error.downcast_ref::<raftkv::StartError>() {
            start.exit_status()
        } else if let Some(fatal) = error.downcast_ref::<raftkv::NodeFailure>() {
            fatal.exit_status()
        } else if let Some(refused) = error.downcast_ref::<client::Error>() {
            let status = if refused.is_permission() {
                TLS
            } else if matches!(refused, client::Error::Corrupt { .. }) {
                CORRUPTION
            } else {
                OTHER
            };
            return Failure::new(status, anyhow::anyhow!("{} (endpoint {})", with_causes(&error), refused.endpoint()));
        } else {
            OTHER
        };
        Failure { status, error }
    }
}

impl Failure {
    /// Adds an exit code to an error.
    pub(crate) fn new(status: ExitStatus, error: impl Into<anyhow::Error>) -> Failure {
        Failure { status, error: error.into() }
    }

    /// Whether the reader of the output has closed the pipe.
    pub(crate) fn is_broken_pipe(&self) -> bool {
        self.error.chain().any(|cause| {
            cause.downcast_ref::<std::io::Error>().is_some_and(|cause| cause.kind() == std::io::ErrorKind::BrokenPipe)
        })
    }
}

/// Prints an error with its causes, and returns its exit code.
pub(crate) fn report(failure: &Failure) -> u8 {
    tell(&fit_to_stderr(&format!("error: {}", with_causes(&failure.error))));
    failure.status.0
}

/// Prints help or a usage error. clap fits only its help to the terminal.
pub(crate) fn exit_with_usage(error: &clap::Error) -> ! {
    let text = error.to_string();
    let fitted = fit_to_stderr(&text);
    if !error.use_stderr() || fitted == text {
        error.exit();
    }
    // If stderr is broken, there is nowhere to report it.
    let _ = std::io::stderr().write_all(fitted.as_bytes());
    std::process::exit(error.exit_code());
}

/// Breaks the first line of an error between words if standard error is a terminal.
fn fit_to_stderr(text: &str) -> String {
    let width = terminal_size::terminal_size_of(std::io::stderr()).map(|(width, _)| usize::from(width.0));
    // Further lines are quoted from a file, or are commands to copy.
    let (first, rest) = text.split_at(text.find('\n').unwrap_or(text.len()));
    wrapped(first, width.filter(|width| *width > 0).unwrap_or(usize::MAX), 0, "  ") + rest
}

/// Prints a human-readable line to standard error.
fn tell(text: &str) {
    // If stderr is broken, there is nowhere to report it.
    let _ = LogOutput.write_all(format!("{text}\n").as_bytes());
}

/// Quotes a path for a command that the user may copy into a shell.
fn quoted(path: &std::path::Path) -> String {
    // With `./`, a path that begins with a dash is not taken for an option.
    let path = path.to_string_lossy();
    let prefix = if path.starts_with('-') { "./" } else { "" };
    shell_words::quote(&format!("{prefix}{path}")).into_owned()
}

/// Shows a progress bar if there is a terminal. The bar is cleared when it is dropped.
fn progress_bar(bytes: u64) -> ProgressBar {
    let style = ProgressStyle::with_template("{wide_bar} {bytes} of {total_bytes} {msg}").expect("it is well-formed");
    ProgressBar::new(bytes).with_style(style).with_finish(ProgressFinish::AndClear)
}

fn runtime() -> anyhow::Result<Runtime> {
    Runtime::new().context("cannot start the runtime")
}

/// Formats the error and its causes, omitting repeated text.
fn with_causes(error: &anyhow::Error) -> String {
    let mut text = error.to_string();
    for cause in error.chain().skip(1).map(ToString::to_string) {
        if !text.contains(&cause) {
            text.push_str(": ");
            text.push_str(&cause);
        }
    }
    text
}

/// Closes the files that this process creates from now on to other users. Only the umask reaches the files of
/// RocksDB, which keep their mode when an operator moves them elsewhere.
fn close_new_files() {
    umask(umask(Mode::RWXO) | Mode::RWXO);
}

#[cfg(test)]
mod tests {
    use super::*;
    use anyhow::anyhow;

    #[test]
    fn a_cause_is_said_once() {
        let error = anyhow!("the disk").context("cannot read x: the disk").context("outer");
        assert_eq!(with_causes(&error), "outer: cannot read x: the disk");
    }
}
