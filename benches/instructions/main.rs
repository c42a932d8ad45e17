//! Counts the instructions of the hot paths with Callgrind, and fails if a path has become slower.
//! Unlike times, the counts are the same on a busy machine. `make check` runs this benchmark.
//!
//! `counts.txt` has the accepted counts. Counts also depend on the compiler, the C library and the
//! processor, so a higher count does not prove a regression. The benchmark then builds the commit
//! that last changed `counts.txt` on this machine, and fails only if the path is also slower than
//! at that commit.
//!
//! To accept new counts, run `make record-instructions` and commit the file.

#![expect(clippy::unwrap_used, clippy::print_stdout, reason = "a benchmark stops on an error and prints its results")]

mod baseline;
mod paths;

use anyhow::{Context, bail, ensure};
use paths::PATHS;
use std::collections::BTreeMap;
use std::process::Command;
use std::{env, fs};

/// The allocator that the server uses.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

/// The number of instructions per operation, keyed by the name of the path.
type Counts = BTreeMap<String, u64>;

/// The accepted counts, relative to this package, which is the working directory of a benchmark.
const COUNTS_FILE: &str = "counts.txt";
const TOLERANCE_PERCENT: u64 = 10;
/// The environment variable that names the path that a child process runs.
const CHILD: &str = "RAFTKV_HOT_PATH";

fn main() -> anyhow::Result<()> {
    if let Ok(wanted) = env::var(CHILD) {
        let (_, path) = PATHS.iter().find(|(name, _)| *name == wanted).context("no such path")?;
        print!("{}", path(tempfile::tempdir()?.path()));
        return Ok(());
    }
    // `cargo test --all-targets` runs benchmarks too, without this argument.
    if !env::args().any(|argument| argument == "--bench") {
        return Ok(());
    }
    ensure!(
        !cfg!(debug_assertions),
        "a development build has different instruction counts; run this with `cargo bench`"
    );
    let measured =
        PATHS.iter().map(|(name, _)| Ok(((*name).to_owned(), measure(name)?))).collect::<anyhow::Result<Counts>>()?;
    if env::args().any(|argument| argument == "--record") {
        let lines: String = measured.iter().map(|(name, count)| format!("{count:>8} {name}\n")).collect();
        return fs::write(COUNTS_FILE, lines).with_context(|| format!("cannot write {COUNTS_FILE}"));
    }

    let accepted = parse(&fs::read_to_string(COUNTS_FILE).with_context(|| format!("cannot read {COUNTS_FILE}"))?)?;
    let suspects = compare(&measured, &accepted)?;
    if suspects.is_empty() {
        return Ok(());
    }
    println!("Measuring the commit that recorded the counts, to rule out the toolchain. This takes some minutes.");
    let mut slower = compare(&measured, &baseline::measure()?)?;
    slower.retain(|name| suspects.contains(name));
    if !slower.is_empty() {
        bail!(
            "more than {TOLERANCE_PERCENT} % slower: {}. If that is intended, run `make record-instructions`",
            slower.join(", ")
        );
    }
    println!("The difference comes from the toolchain or the machine, not from the code.");
    Ok(())
}

/// Prints the change of each path, and returns the paths that are too slow.
fn compare<'a>(measured: &'a Counts, reference: &Counts) -> anyhow::Result<Vec<&'a str>> {
    let mut slower = Vec::new();
    for (name, count) in measured {
        let before = reference.get(name).with_context(|| format!("`{name}` is new; run `make record-instructions`"))?;
        println!("{name:<28} {count:>8} instructions {:>+6.1} %", 100.0 * (*count as f64 / *before as f64 - 1.0));
        if count * 100 > before * (100 + TOLERANCE_PERCENT) {
            slower.push(name.as_str());
        }
    }
    Ok(slower)
}

fn parse(text: &str) -> anyhow::Result<Counts> {
    let entry = |line: &str| {
        let (count, name) = line.trim().split_once(' ')?;
        Some((name.to_owned(), count.parse().ok()?))
    };
    text.lines()
        .filter(|line| !line.trim().is_empty())
        .map(|line| entry(line).with_context(|| format!("{COUNTS_FILE}: expected a count and a name, found `{line}`")))
        .collect()
}

fn measure(name: &str) -> anyhow::Result<u64> {
    let profile = tempfile::NamedTempFile::new()?;
    let operations = output_of(
        Command::new("valgrind")
            .args(["--tool=callgrind", "--toggle-collect=instructions::paths::counted"])
            .arg(format!("--callgrind-out-file={}", profile.path().display()))
            .arg(env::current_exe()?)
            .env(CHILD, name),
    )?;
    let profile = fs::read_to_string(profile.path())?;
    let total: u64 = profile.lines().find_map(|line| line.strip_prefix("totals: ")).context("no totals")?.parse()?;
    // A count of zero would pass every comparison.
    ensure!(total > 0, "Callgrind did not find the function `counted`; was it renamed?");
    Ok(total / operations.parse::<u64>()?)
}

/// Runs a command that must succeed, and returns its standard output.
fn output_of(command: &mut Command) -> anyhow::Result<String> {
    let output = command.output().with_context(|| format!("cannot run {command:?}; try `make setup`"))?;
    ensure!(output.status.success(), "{command:?} failed: {}", String::from_utf8_lossy(&output.stderr));
    Ok(String::from_utf8(output.stdout)?.trim().to_owned())
}
