//! Compiles RocksDB once with and once without optimization, for all profiles, target directories and checkouts.
//!
//! On its own, `librocksdb-sys` compiles RocksDB again for every profile and set of features. The
//! workspace's `.cargo/config.toml` disables that compilation by setting `ROCKSDB_LIB_DIR` to a
//! placeholder, and this script supplies the library instead, from a cache in the user's home
//! directory.
//!
//! Without the placeholder this script does nothing. The placeholder is absent for
//! `cargo install --git`, for programs that depend on this crate, and for people who supply their
//! own library. `docs/decisions/0005-builds.md` explains the choice.

#![expect(clippy::print_stdout, reason = "a build script gives its instructions to cargo on standard output")]

mod cache;
mod rocksdb;

use rocksdb::RocksDb;
use std::path::PathBuf;
use std::{env, io};

/// The value of `ROCKSDB_LIB_DIR` in `.cargo/config.toml`.
const PLACEHOLDER: &str = "/nonexistent/supplied-by-raftkv-storage";

fn main() {
    println!("cargo::rerun-if-env-changed=ROCKSDB_LIB_DIR");
    println!("cargo::rerun-if-env-changed=ROCKSDB_COMPILE");
    let has_placeholder = env::var("ROCKSDB_LIB_DIR").is_ok_and(|directory| directory == PLACEHOLDER);
    // `librocksdb-sys` reads this variable in the same way.
    let is_compiled_upstream =
        env::var("ROCKSDB_COMPILE").is_ok_and(|value| value == "1" || value.eq_ignore_ascii_case("true"));
    if has_placeholder
        && !is_compiled_upstream
        && let Err(error) = supply_library()
    {
        println!("cargo::error=cannot build RocksDB: {error}");
        println!("cargo::error=fix that, or set ROCKSDB_COMPILE=1 to use the slower build of librocksdb-sys");
    }
}

fn supply_library() -> io::Result<()> {
    let rocksdb = RocksDb::from_environment()?;
    let out_dir = PathBuf::from(variable("OUT_DIR")?);
    cache::fetch(&rocksdb.fingerprint()?, rocksdb::LIBRARY, &out_dir, |directory| rocksdb.compile(directory))?;

    println!("cargo::rustc-link-search=native={}", out_dir.display());
    // `librocksdb-sys` puts `-lrocksdb` at the end of the linker's command line, where GNU ld can no
    // longer resolve the library's references to LZ4 and Zstandard. This links it ahead of them.
    println!("cargo::rustc-link-lib=static:+whole-archive,-bundle=rocksdb");
    Ok(())
}

/// Returns a variable that cargo sets for build scripts.
fn variable(name: &str) -> io::Result<String> {
    env::var(name).map_err(|error| io::Error::other(format!("{name}: {error}")))
}
