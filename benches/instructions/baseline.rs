//! Measures the commit that recorded the accepted counts, with the toolchain of this machine.

use crate::{COUNTS_FILE, Counts, output_of, parse};
use anyhow::ensure;
use std::fs;
use std::path::Path;
use std::process::Command;

/// Builds that commit in a temporary directory, and returns its counts.
pub(crate) fn measure() -> anyhow::Result<Counts> {
    let git = |arguments: &[&str]| output_of(Command::new("git").args(arguments));
    // In a shallow clone, the oldest commit seems to have changed every file.
    ensure!(
        git(&["rev-parse", "--is-shallow-repository"])? == "false",
        "the comparison needs the history of the repository; run `git fetch --unshallow`"
    );
    let commit = git(&["log", "-1", "--format=%H", "--", COUNTS_FILE])?;
    ensure!(!commit.is_empty(), "{COUNTS_FILE} is not committed");

    let checkout = tempfile::tempdir_in(Path::new(env!("CARGO_TARGET_TMPDIR")))?;
    output_of(
        Command::new("git").args(["clone", "--quiet", "--shared", "--no-checkout", "../.."]).arg(checkout.path()),
    )?;
    output_of(Command::new("git").args(["checkout", "--quiet", &commit]).current_dir(checkout.path()))?;
    // Cargo tells two checkouts apart only by the age of their files, so they must not share a
    // target directory.
    output_of(
        Command::new(env!("CARGO"))
            .args(["bench", "--locked", "--workspace", "--bench", "instructions", "--", "--record"])
            .env("CARGO_TARGET_DIR", checkout.path().join("target"))
            .current_dir(checkout.path()),
    )?;
    parse(&fs::read_to_string(checkout.path().join("benches/instructions").join(COUNTS_FILE))?)
}
