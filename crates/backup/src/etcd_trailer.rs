//! The bytes that end a snapshot file from `etcdctl snapshot save`.
//!
//! etcd's clients accept only a file whose length is a multiple of 512 bytes plus a SHA-256 checksum
//! of those bytes. The file is therefore padded with zeros before the checksum.

use sha2::{Digest, Sha256};

const SECTOR_BYTES: u64 = 512;
const CHECKSUM_BYTES: usize = 32;

/// Computes the trailer from all preceding bytes of the file.
#[derive(Debug, Default)]
pub struct EtcdTrailer {
    hasher: Sha256,
    bytes: u64,
}

impl EtcdTrailer {
    /// The length of a file with its padding, but without its checksum.
    #[must_use]
    pub fn padded_bytes(file_bytes: u64) -> u64 {
        file_bytes.next_multiple_of(SECTOR_BYTES)
    }

    /// Adds the next bytes of the file.
    pub fn update(&mut self, bytes: &[u8]) {
        self.hasher.update(bytes);
        self.bytes += bytes.len() as u64;
    }

    /// Returns the padding and the checksum.
    #[must_use]
    pub fn finish(self) -> (Vec<u8>, [u8; CHECKSUM_BYTES]) {
        let padding = padding(self.bytes);
        let checksum = self.hasher.chain_update(&padding).finalize().into();
        (padding, checksum)
    }

    /// Whether `rest` has the form of the trailer of a file with this length. The checksum is not
    /// verified, because the header and the blocks have checksums of their own.
    pub(crate) fn is_trailer(file_bytes: u64, rest: &[u8]) -> bool {
        rest.split_last_chunk::<CHECKSUM_BYTES>().is_some_and(|(zeros, _)| zeros == padding(file_bytes))
    }
}

fn padding(file_bytes: u64) -> Vec<u8> {
    vec![0; (EtcdTrailer::padded_bytes(file_bytes) - file_bytes) as usize]
}
