//! Compresses the dashboard's files, which `src/api/http/dashboard.rs` embeds and serves with gzip.

use flate2::Compression;
use flate2::write::GzEncoder;
use std::fs::{self, File};
use std::io;
use std::path::PathBuf;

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
    Ok(())
}
