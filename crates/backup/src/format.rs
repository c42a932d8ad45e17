//! The header of a snapshot file, and the checksums of its blocks.

use crate::error::ReadError;
use crate::lineage::Lineage;
use serde::{Deserialize, Serialize};
use std::io::{BufRead, Read};
use xxhash_rust::xxh3::{xxh3_64, xxh3_128_with_seed};

const TITLE: &[u8] = b"raftkv snapshot 1\n";
/// The title without its version.
const MARK: &[u8] = b"raftkv snapshot ";
/// Large enough for the names of 200,000 files, which hold more than a terabyte.
const HEADER_BYTES_MAX: u64 = 8 << 20;
/// The number of data bytes in a block. The last block of each file may be shorter.
pub(crate) const BLOCK_BYTES: u64 = 1 << 20;
pub(crate) const CHECKSUM_BYTES: usize = 16;

/// Describes the state in a snapshot.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct Contents {
    /// The cluster.
    pub cluster: String,
    /// The name of the node that took the snapshot.
    pub node: String,
    /// The creation time in RFC 3339 format, according to that node's clock.
    pub created: String,
    /// The newest revision.
    pub revision: u64,
    /// The oldest readable revision; zero if nothing is compacted.
    pub compacted: u64,
    /// The format of the state.
    pub format: u32,
    /// The approximate number of keys.
    pub keys_about: u64,
    /// The number of leases.
    pub leases: u64,
    /// The number of sessions.
    pub sessions: u64,
    /// The number of users.
    pub users: u64,
    /// Whether the node has read every row.
    pub checked: bool,
    /// The `[cluster]` section of the node's configuration.
    pub settings: serde_json::Value,
    /// The restrictions in the node's files. Version 0.3.0 did not record them.
    #[serde(flatten)]
    pub inherited: Inherited,
}

/// The restrictions in a node's files, which a restored cluster and a new member inherit.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Inherited {
    /// The lists of `tls.crl`, in PEM.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub revocation_lists: String,
    /// The setting `access_log.writes`.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub logs_writes: bool,
}

/// One file of the state.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct StateFile {
    /// The file name, without a directory.
    pub name: String,
    /// The file size.
    pub bytes: u64,
}

impl StateFile {
    pub(crate) fn blocks(&self) -> u64 {
        self.bytes.div_ceil(BLOCK_BYTES)
    }

    /// The length of the data in one of its blocks.
    pub(crate) fn block_bytes(&self, block: u64) -> usize {
        (self.bytes - block * BLOCK_BYTES).min(BLOCK_BYTES) as usize
    }

    /// Whether the name is safe to unpack, that is, cannot escape the target directory.
    fn has_plain_name(&self) -> bool {
        self.name.starts_with(|first: char| first.is_ascii_alphanumeric())
            && self.name.bytes().all(|byte| byte.is_ascii_alphanumeric() || b".-_".contains(&byte))
    }
}

/// The start of a snapshot file.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Header {
    /// The description of the state.
    pub contents: Contents,
    /// The files of the state, in the order of their blocks.
    pub files: Vec<StateFile>,
    #[serde(default)]
    lineage: Lineage,
    /// The header's own checksum. It ties the blocks to this file.
    #[serde(skip)]
    seed: u64,
    #[serde(skip)]
    bytes: u64,
}

impl Header {
    /// Returns a new header, and its encoding.
    pub(crate) fn new(contents: Contents, lineage: Lineage, files: Vec<StateFile>) -> (Header, Vec<u8>) {
        let header = Header { contents, files, lineage, seed: 0, bytes: 0 };
        let line = serde_json::to_string(&header).expect("strings and numbers are always JSON") + "\n";
        let seed = xxh3_64(line.as_bytes());
        let encoded = [TITLE, line.as_bytes(), checksum_line(seed).as_bytes()].concat();
        (Header { seed, bytes: encoded.len() as u64, ..header }, encoded)
    }

    /// Reads and checks a header.
    ///
    /// # Errors
    /// Fails if the input does not start with a snapshot header, or if the header is damaged.
    pub fn read(input: &mut impl BufRead) -> Result<Header, ReadError> {
        let mut title = Vec::new();
        input.take(TITLE.len() as u64).read_to_end(&mut title)?;
        if title != TITLE {
            return Err(other_title(&title));
        }
        let mut line = Vec::new();
        input.take(HEADER_BYTES_MAX).read_until(b'\n', &mut line)?;
        let seed = xxh3_64(&line);
        let expected = checksum_line(seed);
        let mut found = vec![0; expected.len()];
        input.read_exact(&mut found)?;
        let header = serde_json::from_slice::<Header>(&line).ok();
        let header = header.filter(|it| found == expected.as_bytes() && it.files.iter().all(StateFile::has_plain_name));
        let bytes = (title.len() + line.len() + found.len()) as u64;
        Ok(Header { seed, bytes, ..header.ok_or_else(|| ReadError::damaged("in its header"))? })
    }

    /// The length of the whole file, without encryption.
    #[must_use]
    pub fn file_bytes(&self) -> u64 {
        let parts = self.files.iter().flat_map(|file| [file.bytes, file.blocks() * CHECKSUM_BYTES as u64]);
        parts.fold(self.bytes, u64::saturating_add)
    }

    /// The history that the state belongs to.
    #[must_use]
    pub fn lineage(&self) -> Lineage {
        self.lineage
    }

    /// The header's own length.
    pub(crate) fn bytes(&self) -> u64 {
        self.bytes
    }

    /// Returns the checksum of a block, which also covers the block's position in the file.
    pub(crate) fn checksum(&self, number: u64, data: &[u8]) -> [u8; CHECKSUM_BYTES] {
        xxh3_128_with_seed(data, self.seed.wrapping_add(number)).to_be_bytes()
    }
}

fn checksum_line(checksum: u64) -> String {
    format!("{checksum:016x}\n")
}

fn other_title(title: &[u8]) -> ReadError {
    let hint = match title {
        _ if TITLE.starts_with(title) => return ReadError::Truncated,
        [.., b'\r'] if title.starts_with(MARK) => return ReadError::damaged("its line endings were converted"),
        _ if title.starts_with(MARK) => return ReadError::Newer,
        [b'{' | b'[', ..] => "if it is an export, `raftkv-cli import` reads it",
        // gzip, Zstandard and xz.
        [0x1f, 0x8b, ..] | [0x28, 0xb5, ..] | [0xfd, b'7', ..] => "it is compressed: unpack it first",
        // The first page of a bbolt database.
        [0, 0, .., 0xed, 0xda] => {
            "it is an etcd snapshot: pass it to `raftkv restore` as a regular file without encryption"
        }
        [0, 0, 0, 0, ..] => "if it is a snapshot of etcd, its beginning is damaged or missing; copy it again",
        _ if title.starts_with(b"-----BEGIN AGE") => {
            "the file is encrypted and ASCII-armored: use `age --decrypt` first"
        }
        _ => "create a snapshot with `raftkv-cli snapshot save` or `raftkv backup`",
    };
    ReadError::Foreign { hint }
}
