//! What a program needs to launch nodes: free ports, the checks before a start, and the end of a log.

pub mod ports;
pub mod preflight;

use std::fs::File;
use std::io::{self, Read, Seek, SeekFrom};
use std::path::Path;

/// The number of lines that [`log_tail`] returns.
const LOG_LINES: usize = 15;
/// How much of the end of a log is read for those lines.
const LOG_BYTES_MAX: u64 = 64 << 10;

/// Returns the last lines of a log file, indented, for an error message.
#[must_use]
pub fn log_tail(file: &Path) -> String {
    let bytes = read_end(file).unwrap_or_default();
    let text = String::from_utf8_lossy(&bytes);
    let lines: Vec<&str> = text.lines().collect();
    lines[lines.len().saturating_sub(LOG_LINES)..].iter().map(|line| format!("  {line}\n")).collect()
}

fn read_end(path: &Path) -> io::Result<Vec<u8>> {
    let mut file = File::open(path)?;
    file.seek(SeekFrom::Start(file.metadata()?.len().saturating_sub(LOG_BYTES_MAX)))?;
    let mut bytes = Vec::new();
    file.take(LOG_BYTES_MAX).read_to_end(&mut bytes).map(|_| bytes)
}
