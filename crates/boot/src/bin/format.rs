//! Creates the disk of an initial member of a new cluster.

use raftkv_boot::disk::DISK_BYTES;
use raftkv_boot::log::Log;
use raftkv_boot::settings::Settings;
use std::error::Error;
use std::fs::File;
use std::io::Write;
use std::process::ExitCode;

const USAGE: &str = "usage: raftkv-boot-format FILE cluster=NAME node=N members=N

Creates the disk of one initial member of a new cluster. Never use it to replace a lost disk,
because the member would vote without knowing that it has lost data. Give that member a blank disk
instead: truncate -s 8M FILE";

fn main() -> ExitCode {
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    let Some((path, words)) = arguments.split_first().filter(|(path, _)| !path.starts_with('-')) else {
        eprintln!("{USAGE}");
        return ExitCode::from(2);
    };
    if let Err(error) = format(path, &words.join(" ")) {
        eprintln!("raftkv-boot-format: {path}: {error}\n\n{USAGE}");
        return ExitCode::FAILURE;
    }
    ExitCode::SUCCESS
}

fn format(path: &str, line: &str) -> Result<(), Box<dyn Error>> {
    let mut disk = vec![0; DISK_BYTES];
    Log::found(&mut disk[..], &Settings::parse(line)?.identity)?;
    // Never overwrite an existing file, because it may be the disk of a member.
    let mut file = File::create_new(path)?;
    file.write_all(&disk)?;
    Ok(file.sync_all()?)
}
