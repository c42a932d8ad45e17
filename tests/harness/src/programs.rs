//! Finds or builds the programs that tests and benchmarks run.

use anyhow::{Context, ensure};
use std::env;
use std::ffi::OsStr;
use std::path::{Path, PathBuf};
use std::process::Command;

/// Returns a program that `scripts/setup` has put into a directory of its own.
pub fn tool(part: &str, program: &str) -> anyhow::Result<PathBuf> {
    let cache = env::var_os("XDG_CACHE_HOME").filter(|path| !path.is_empty()).map(PathBuf::from);
    let cache = cache.or_else(|| Some(env::home_dir()?.join(".cache"))).context("HOME is not set")?;
    let path = cache.join("raftkv/tools").join(part).join(program);
    ensure!(path.exists(), "{} is missing; run `scripts/setup {part}`", path.display());
    Ok(path)
}

/// Builds the workspace's binary `name` into the directory of the binary `sibling`, with the same
/// profile. For a test, cargo builds only the binaries of the test's own package.
pub fn build_beside(sibling: &str, name: &str) -> anyhow::Result<PathBuf> {
    let directory = Path::new(sibling).parent().context("the binary is not in a directory")?;
    let profile = directory.file_name().filter(|profile| *profile != "debug").unwrap_or(OsStr::new("dev"));
    let mut cargo = Command::new(env!("CARGO"));
    // With `--workspace`, the features are the same as in the Makefile's builds.
    cargo.args(["build", "--quiet", "--locked", "--workspace", "--bin", name, "--profile"]).arg(profile);
    cargo.arg("--target-dir").arg(directory.parent().context("the binary is not in a target directory")?);
    // Cargo sets these for tests. Build scripts that watch them would run again.
    for (variable, _) in env::vars_os() {
        if ["CARGO_PKG_", "CARGO_MANIFEST_"].iter().any(|prefix| variable.to_string_lossy().starts_with(prefix)) {
            cargo.env_remove(variable);
        }
    }
    // `scripts/test` sets this to get the duration of each test.
    cargo.env_remove("RUSTC_BOOTSTRAP");
    let output = cargo.output().context("cannot run cargo")?;
    ensure!(output.status.success(), "{name} does not compile:\n{}", String::from_utf8_lossy(&output.stderr));
    Ok(directory.join(name))
}
