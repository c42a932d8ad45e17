//! The leaves of the Merkle tree: one for each log entry.
//!
//! ```text
//! leaf   salt (32), index u64, term u64, kind u8, and by kind:
//!        1 command, 2 no-op, 3 membership: BLAKE3 of the payload
//!        4 attestation: revision u64, SHA-256 of the value, key
//! ```
//!
//! The salt is the HMAC-SHA-256 of the entry's index, keyed with a cluster secret. The hashes in a
//! proof therefore cannot be used to guess other entries, and one salt reveals nothing about the
//! next.

use crate::tree::{Hash, sha256};
use aws_lc_rs::hmac;
use bytes::Bytes;

/// Salt, index and term.
const HEADER_BYTES: usize = 48;
const KIND_ATTESTATION: u8 = 4;

/// The kind of a log entry.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum EntryKind {
    /// Commands, or an audit record.
    Command = 1,
    /// The first entry of a term.
    Noop = 2,
    /// A membership change.
    Membership = 3,
}

/// The statement that a key was given a value.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Attestation {
    /// The key.
    pub key: Bytes,
    /// The revision of the write.
    pub revision: u64,
    /// The SHA-256 of the value.
    pub value_hash: Hash,
}

impl Attestation {
    /// Creates the attestation for a write.
    #[must_use]
    pub fn new(key: Bytes, revision: u64, value: &[u8]) -> Attestation {
        Attestation { key, revision, value_hash: sha256(&[value]) }
    }

    /// Whether this is the value that was written.
    #[must_use]
    pub fn has_value(&self, value: &[u8]) -> bool {
        self.value_hash == sha256(&[value])
    }

    /// Returns the attestation in a leaf, if the leaf contains one.
    #[must_use]
    pub fn in_leaf(leaf: &[u8]) -> Option<Attestation> {
        let body = leaf.get(HEADER_BYTES..)?.strip_prefix(&[KIND_ATTESTATION])?;
        let (revision, rest) = body.split_first_chunk()?;
        let (value_hash, key) = rest.split_first_chunk()?;
        let (key, revision) = (Bytes::copy_from_slice(key), u64::from_be_bytes(*revision));
        Some(Attestation { key, revision, value_hash: *value_hash })
    }
}

/// Builds the leaves of one cluster.
#[derive(Debug)]
pub struct LeafWriter(hmac::Key);

impl LeafWriter {
    /// Creates a writer that salts leaves with this secret.
    #[must_use]
    pub fn new(secret: &[u8]) -> LeafWriter {
        LeafWriter(hmac::Key::new(hmac::HMAC_SHA256, secret))
    }

    /// The leaf of an entry.
    #[must_use]
    pub fn entry(&self, index: u64, term: u64, kind: EntryKind, payload: &[u8]) -> Vec<u8> {
        // Every byte of the log is hashed here, and SHA-256 is slow without hardware support.
        self.leaf(index, term, &[&[kind as u8], blake3::hash(payload).as_bytes()])
    }

    /// Returns the leaf of an entry that requested this attestation.
    #[must_use]
    pub fn attestation(&self, index: u64, term: u64, attestation: &Attestation) -> Vec<u8> {
        let Attestation { key, revision, value_hash } = attestation;
        self.leaf(index, term, &[&[KIND_ATTESTATION], &revision.to_be_bytes(), value_hash, key])
    }

    fn leaf(&self, index: u64, term: u64, body: &[&[u8]]) -> Vec<u8> {
        let (index, term) = (index.to_be_bytes(), term.to_be_bytes());
        [hmac::sign(&self.0, &index).as_ref(), &index, &term, &body.concat()].concat()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Nodes of all versions must build the same leaf. The expected salt and hash were computed
    /// with other programs.
    #[test]
    fn the_leaf_of_an_entry_keeps_its_bytes() {
        let leaf = LeafWriter::new(b"secret").entry(7, 2, EntryKind::Command, b"abc");
        let salt = "e69df0654f500298659757541956ea60d008806c67b200aef465abe62a878421";
        let hash = "6437b3ac38465133ffb63b75273a8db548c558465d79db03fd359c6cd5bd9d85";
        assert_eq!(hex::encode(leaf), format!("{salt}{:016x}{:016x}01{hash}", 7, 2));
    }
}
