//! Builds binaries of other packages. For a test, cargo builds only those of the test's own package.

use std::env;
use std::ffi::OsStr;
use std::path::{Path, PathBuf};
use std::process::Command;

/// Builds the workspace's binary `name` into the directory of the binary `sibling`, with the same
/// profile. Returns its path, or cargo's error messages.
pub(crate) fn build_beside(sibling: &str, name: &str) -> Result<PathBuf, String> {
    let directory = Path::new(sibling).parent().unwrap();
    let profile = directory.file_name().filter(|profile| *profile != "debug").unwrap_or(OsStr::new("dev"));
    let mut cargo = Command::new(env!("CARGO"));
    // With `--workspace`, the features are the same as in the Makefile's builds.
    cargo.args(["build", "--quiet", "--locked", "--workspace", "--bin", name, "--profile"]).arg(profile);
    cargo.arg("--target-dir").arg(directory.parent().unwrap());
    // Cargo sets these for tests. Build scripts that watch them would run again.
    for (variable, _) in env::vars_os() {
        if ["CARGO_PKG_", "CARGO_MANIFEST_"].iter().any(|prefix| variable.to_string_lossy().starts_with(prefix)) {
            cargo.env_remove(variable);
        }
    }
    // `scripts/test` sets this to get the duration of each test.
    cargo.env_remove("RUSTC_BOOTSTRAP");
    let output = cargo.output().map_err(|error| format!("cannot run cargo: {error}"))?;
    if output.status.success() { Ok(directory.join(name)) } else { Err(String::from_utf8_lossy(&output.stderr).into()) }
}
