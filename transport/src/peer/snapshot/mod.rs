//! The parts that both sides of a snapshot transfer share: the manifest, file names, and the source
//! of snapshots.
//!
//! A snapshot is a directory of plain files. The fetching node opens a separate connection to the
//! other node's peer port, so that gigabytes of files do not share a flow-control window with
//! Raft's append messages. One stream requests the manifest. Then each file is requested on a
//! stream of its own, starting at an offset. The sender keeps the files until the connection ends,
//! for whatever reason.

pub(crate) mod fetch;
pub(crate) mod serve;

use protocol::proto::peer as wire;
use raft::{LogPosition, NodeId};
use std::fs::File;
use std::io::{self, Read};
use std::path::{Path, PathBuf};

/// The maximum number of files in one snapshot.
pub const SNAPSHOT_FILES_MAX: usize = 65_536;

/// The maximum size of a manifest in bytes. It fits the maximum number of files if their names have
/// an ordinary length.
pub(crate) const MANIFEST_BYTES_MAX: usize = 8 << 20;

/// The maximum length of a file name in bytes.
pub const FILE_NAME_BYTES_MAX: usize = 128;

/// Files are read and written in pieces of this many bytes.
pub(crate) const PIECE_BYTES: usize = 256 << 10;

/// One file of a snapshot.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SnapshotFile {
    /// Its name in the directory: letters, digits, `-`, `_` and `.`, and not only dots.
    pub name: String,
    /// Its length in bytes.
    pub bytes: u64,
    /// CRC-32C of the whole file.
    pub crc32c: u32,
}

/// A snapshot that is kept for a transfer.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct OpenSnapshot {
    /// The last log entry that it includes.
    pub position: LogPosition,
    /// Its ID for [`SnapshotSource::release`].
    pub checkpoint: u64,
    /// The directory with its files.
    pub directory: PathBuf,
    /// Its files, from [`describe_directory`].
    pub files: Vec<SnapshotFile>,
}

/// Provides snapshots. The methods may block; they are called on threads for blocking work.
pub trait SnapshotSource: Send + Sync {
    /// Opens a snapshot at least as new as `at_least`. Its files stay unchanged until
    /// [`SnapshotSource::release`].
    ///
    /// # Errors
    /// When there is no such snapshot. The message goes to the requesting node's log.
    fn open(&self, peer: NodeId, at_least: LogPosition) -> Result<OpenSnapshot, String>;

    /// Releases a snapshot when its transfer has ended, successfully or not. Called exactly once
    /// for each successful [`SnapshotSource::open`].
    fn release(&self, checkpoint: u64);
}

/// Lists the files of a directory, with lengths and checksums. Blocks, because it reads all of
/// them.
///
/// # Errors
/// When the directory or a file cannot be read, or an entry is not a plain file with an allowed
/// name.
pub fn describe_directory(directory: &Path) -> io::Result<Vec<SnapshotFile>> {
    let mut files = Vec::new();
    for entry in std::fs::read_dir(directory)? {
        let entry = entry?;
        let name = entry.file_name().into_string().ok().filter(|name| is_file_name(name));
        let (Some(name), true) = (name, entry.file_type()?.is_file()) else {
            let what = format!("{} cannot be part of a snapshot", entry.path().display());
            return Err(io::Error::new(io::ErrorKind::InvalidData, what));
        };
        let (bytes, crc32c) = checksum(&mut File::open(entry.path())?)?;
        files.push(SnapshotFile { name, bytes, crc32c });
    }
    files.sort_by(|a, b| a.name.cmp(&b.name));
    Ok(files)
}

/// Returns the length and CRC-32C of the remaining bytes.
pub(crate) fn checksum(from: &mut impl Read) -> io::Result<(u64, u32)> {
    let mut buffer = vec![0; PIECE_BYTES];
    let (mut bytes, mut crc) = (0, 0);
    loop {
        match from.read(&mut buffer)? {
            0 => return Ok((bytes, crc)),
            count => {
                bytes += count as u64;
                crc = crc32c::crc32c_append(crc, &buffer[..count]);
            }
        }
    }
}

/// Returns whether a name from the other side may be used as a file name here. An allowed name
/// cannot escape the directory.
pub(crate) fn is_file_name(name: &str) -> bool {
    (1..=FILE_NAME_BYTES_MAX).contains(&name.len())
        && name.bytes().all(|byte| byte.is_ascii_alphanumeric() || matches!(byte, b'-' | b'_' | b'.'))
        && name.bytes().any(|byte| byte != b'.')
}

pub(crate) fn manifest_to_wire(snapshot: &OpenSnapshot) -> wire::SnapshotManifest {
    let files = snapshot.files.iter().map(|file| wire::SnapshotFile {
        name: file.name.clone(),
        bytes: file.bytes,
        crc32c: file.crc32c,
    });
    wire::SnapshotManifest {
        position: Some(protocol::convert::position_to_wire(snapshot.position)),
        checkpoint: snapshot.checkpoint,
        files: files.collect(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn file_names_cannot_lead_out_of_the_directory() {
        for name in ["000012.sst", "CURRENT", "MANIFEST-000004", "OPTIONS-000007", "a", "..a"] {
            assert!(is_file_name(name), "{name:?}");
        }
        let long = "a".repeat(129);
        for name in ["", ".", "..", "...", "a/b", "/a", "../a", "a\\b", "a\0", "a b", "ä", long.as_str()] {
            assert!(!is_file_name(name), "{name:?}");
        }
    }
}
