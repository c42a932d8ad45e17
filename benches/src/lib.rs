//! Code that is shared by the benchmarks in `benches/` and by the program in `src/bin/compare/`,
//! which compares raftkv with etcd.

// Only the benchmarks call it. Cargo.toml says why it is not a dev-dependency.
use criterion as _;

/// Prints a warning if this is a development build, whose figures are meaningless.
#[expect(clippy::print_stderr, reason = "only the benchmark programs call this")]
pub fn warn_if_unoptimized() {
    if cfg!(debug_assertions) {
        eprintln!("warning: this benchmark is a development build, so the results are too slow; use `make bench`");
    }
}
