//! `raftkv completions`: prints a completion script for a shell.

use crate::commands::Failure;
use anyhow::Context;
use clap_complete::Shell;
use std::io::{self, Write};

#[derive(clap::Args)]
#[command(after_help = "Example:\n  . <(raftkv completions bash)")]
pub(crate) struct Arguments {
    /// The shell to generate the script for
    shell: Shell,
}

pub(crate) fn run(arguments: &Arguments, mut command: clap::Command) -> Result<(), Failure> {
    // The script is buffered in memory, because the generator panics if a write fails.
    let mut script = Vec::new();
    clap_complete::generate(arguments.shell, &mut command, "raftkv", &mut script);
    Ok(io::stdout().write_all(&script).context("cannot write the script")?)
}
