//! Compresses the dashboard's files, which `src/api/http/dashboard.rs` embeds and serves with gzip, and
//! links the C++ library into the server.

use flate2::Compression;
use flate2::write::GzEncoder;
use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};
use std::process::Command;

const DASHBOARD: &str = "src/api/http/dashboard";

fn main() -> io::Result<()> {
    println!("cargo::rerun-if-changed={DASHBOARD}");
    let out = PathBuf::from(std::env::var_os("OUT_DIR").ok_or_else(|| io::Error::other("OUT_DIR is not set"))?);
    for entry in fs::read_dir(DASHBOARD)? {
        let entry = entry?;
        if entry.file_type()?.is_file() {
            let mut encoder = GzEncoder::new(File::create(out.join(entry.file_name()))?, Compression::best());
            io::copy(&mut File::open(entry.path())?, &mut encoder)?;
            encoder.finish()?;
        }
    }
    link_cxx_statically(&out.join("cxx"))
}

/// Lets the server run on systems with an older C++ library. RocksDB's crate asks for `-lstdc++` itself, which
/// `-static-libstdc++` does not affect, so the linker gets a directory in which that name leads to the archive.
fn link_cxx_statically(directory: &Path) -> io::Result<()> {
    let variable = |name| std::env::var(name).unwrap_or_default();
    if variable("TARGET") != variable("HOST") || !variable("TARGET").ends_with("-linux-gnu") {
        return Ok(());
    }
    println!("cargo::rerun-if-env-changed=CXX");
    let compiler = std::env::var("CXX").unwrap_or_else(|_| "c++".to_owned());
    let found = Command::new("sh").args(["-c", &format!("{compiler} -print-file-name=libstdc++.a")]).output()?.stdout;
    let archive = String::from_utf8_lossy(&found).trim().to_owned();
    // Some distributions package the archive separately. The server then uses the library of the system.
    if Path::new(&archive).is_absolute() {
        fs::create_dir_all(directory)?;
        fs::write(directory.join("libstdc++.so"), format!("INPUT(\"{archive}\")\n"))?;
        println!("cargo::rustc-link-arg-bins=-L{}", directory.display());
    }
    Ok(())
}
