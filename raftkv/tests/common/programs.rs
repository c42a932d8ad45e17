//! Finds the programs that tests run.
//!
//! A test that needs more than the Rust toolchain is marked with what it needs, for example
//! `#[ignore = "needs etcd, curl: make test-all"]`. `scripts/test` installs those tools and runs the
//! test, or reports it as skipped. The test itself always fails when a tool is missing.

use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::LazyLock;

/// The binary `raftkv`.
pub const RAFTKV: &str = env!("CARGO_BIN_EXE_raftkv");

/// Returns the binary `raftkv-cli`, which is in the same directory as [`RAFTKV`].
///
/// Cargo builds only the binaries of the package under test, so the first call builds this one.
pub fn cli_binary() -> &'static Path {
    static BUILT: LazyLock<anyhow::Result<PathBuf>> =
        LazyLock::new(|| harness::programs::build_beside(RAFTKV, "raftkv-cli"));
    BUILT.as_deref().unwrap()
}

/// Returns a program that `scripts/setup` has put into a directory of its own.
pub fn tool(part: &str, program: &str) -> PathBuf {
    harness::programs::tool(part, program).unwrap()
}

/// Returns a command that runs its arguments while `folder` is a mount point. The directory keeps
/// its contents.
pub fn with_mount(folder: &Path) -> Command {
    let command = || {
        let mut command = Command::new("unshare");
        command.args(["--mount", "sh", "-c", r#"mount --bind "$0" "$0" && exec "$@""#]).arg(folder);
        command
    };
    let output = command().arg("true").output().unwrap();
    assert!(output.status.success(), "this test mounts a directory, so it needs root: {}", super::stderr(&output));
    command()
}
