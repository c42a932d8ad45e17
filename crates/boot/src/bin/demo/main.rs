//! `make boot-demo`: starts the image in QEMU, and checks what `docs/boot.md` promises.
//!
//! Every wait has a condition and a deadline. Every QEMU process exits with this program. After a
//! failure, the directory with the disks and the console logs is kept.

mod cluster;
mod qemu;
mod refusals;
mod tour;
mod wait;

use std::path::Path;
use std::process::ExitCode;
use std::{env, fs};

type Result<T = ()> = std::result::Result<T, Box<dyn std::error::Error>>;

const IMAGE_BYTES_MAX: u64 = 2 << 20;

fn main() -> ExitCode {
    let arguments: Vec<String> = env::args().skip(1).collect();
    let (image, holds) = match &arguments[..] {
        [image] if !image.starts_with('-') => (image, false),
        [image, option] if option == "--hold" => (image, true),
        _ => {
            eprintln!("usage: raftkv-boot-demo IMAGE [--hold]");
            return ExitCode::from(2);
        }
    };
    let folder = env::temp_dir().join(format!("raftkv-boot.{}", std::process::id()));
    if let Err(error) = run(Path::new(image), &folder, holds) {
        eprintln!("\nraftkv-boot-demo: {error}\nDisks and consoles are in {}", folder.display());
        return ExitCode::FAILURE;
    }
    ExitCode::SUCCESS
}

fn run(image: &Path, folder: &Path, holds: bool) -> Result {
    fs::create_dir(folder)?;
    let image = &image.canonicalize().map_err(|error| format!("{}: {error}; run: make boot", image.display()))?;
    // Paths of Unix sockets must be short, so all paths are relative to the directory.
    env::set_current_dir(folder)?;
    let bytes = fs::metadata(image)?.len();
    println!("A demonstration on a trusted network, without TLS.");
    println!("The image has {} KiB. Each machine has {} MiB of memory.", bytes >> 10, qemu::MEMORY_MIB);
    wait::ensure(bytes <= IMAGE_BYTES_MAX, "the image is larger than 2 MiB")?;
    if holds {
        tour::hold(image)?;
    } else {
        tour::run(image)?;
        refusals::run(image)?;
        println!("\nAll checks passed.");
    }
    Ok(fs::remove_dir_all(folder)?)
}
