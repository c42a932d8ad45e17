//! The log entries that auditing adds. Their entry kind is `Command`, but they contain no commands.
//!
//! ```text
//! record   128 in place of a batch's version, kind u8, number u64, bytes
//! ```

use crate::payload::UnknownFeature;
use bytes::Bytes;
use raft::{Entry, EntryKind};

const MARK: u8 = 128;
const KIND_SEAL: u8 = 1;
const KIND_CHECKPOINT: u8 = 2;
const KIND_ATTEST: u8 = 3;
const KIND_ENDORSEMENT: u8 = 4;

/// An entry that a leader proposes while auditing is enabled. It has no effect while auditing is
/// disabled.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum AuditRecord<'a> {
    /// Pads the tree to the end of its block, so that it can be signed.
    Seal,
    /// Stores a signed checkpoint, unless a checkpoint of a larger tree is already stored.
    Checkpoint {
        /// The size of its tree.
        size: u64,
        /// The checkpoint.
        text: &'a [u8],
    },
    /// Appends a leaf that attests the key's value, and pads the tree.
    Attest {
        /// The key.
        key: &'a [u8],
        /// The revision to read at.
        revision: u64,
    },
    /// Stores the signatures for a key set.
    Endorsement {
        /// The number of the key set.
        key_set: u64,
        /// An encoded [`proof::Endorsement`].
        signatures: &'a [u8],
    },
}

impl<'a> AuditRecord<'a> {
    /// The record in an entry; `None` if the entry is something else.
    pub fn of(entry: &'a Entry) -> Result<Option<AuditRecord<'a>>, UnknownFeature> {
        let (EntryKind::Command, [MARK, kind, rest @ ..]) = (entry.kind, &entry.payload[..]) else { return Ok(None) };
        let unknown = UnknownFeature::Kind { found: *kind };
        let (number, bytes) = rest.split_first_chunk().ok_or(unknown)?;
        let number = u64::from_be_bytes(*number);
        Ok(Some(match *kind {
            KIND_SEAL => AuditRecord::Seal,
            KIND_CHECKPOINT => AuditRecord::Checkpoint { size: number, text: bytes },
            KIND_ATTEST => AuditRecord::Attest { key: bytes, revision: number },
            KIND_ENDORSEMENT => AuditRecord::Endorsement { key_set: number, signatures: bytes },
            _ => return Err(unknown),
        }))
    }

    /// The payload of its entry.
    #[must_use]
    pub fn encode(self) -> Bytes {
        let (kind, number, bytes) = match self {
            AuditRecord::Seal => (KIND_SEAL, 0, &[][..]),
            AuditRecord::Checkpoint { size, text } => (KIND_CHECKPOINT, size, text),
            AuditRecord::Attest { key, revision } => (KIND_ATTEST, revision, key),
            AuditRecord::Endorsement { key_set, signatures } => (KIND_ENDORSEMENT, key_set, signatures),
        };
        [&[MARK, kind][..], &number.to_be_bytes(), bytes].concat().into()
    }
}
