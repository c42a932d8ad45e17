//! Reads the rows of the audit log.
//!
//! The row `audit/head` is read first. It is written atomically with the rows that it counts, so
//! every row that it counts exists.

use super::super::engine::{Engine, Table};
use super::super::error::{CorruptRow, ReadError};
use super::head::Head;
use super::{
    ATTESTATION, ATTESTATION_SLOTS, CHECKPOINT, ELECTION, ELECTION_SLOTS, ENDORSEMENT, HEAD, KEYS, subtree_row,
};
use crate::state::read::reader::StateReader;
use crate::state::tables::layout::{KeyValue, LayoutError};
use crate::state::tables::meta::{self, numbered};
use bytes::Bytes;
use proof::tree::{BLOCK_HEIGHT, Hash, Subtree, Subtrees, node_hash};
use proof::{Checkpoint, Election, KeySet, Receipt};
use prost::Message;
use raft::{LogIndex, Membership};

/// The tree and its records. Its proofs are for sizes that are multiples of a block, up to
/// [`sealed`](AuditLog::sealed).
#[derive(Debug)]
pub struct AuditLog<'a, E> {
    engine: &'a E,
    pub(super) head: Head,
}

/// An attestation that waits for a checkpoint.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PendingReceipt {
    /// The leaf.
    pub leaf: Vec<u8>,
    /// The leaf's index in the tree.
    pub index: u64,
    /// The leaf's path within its block.
    pub(super) path: Vec<Hash>,
}

impl PendingReceipt {
    pub(super) fn encode(&self, entry: LogIndex) -> Vec<u8> {
        [&entry.0.to_be_bytes(), &self.index.to_be_bytes(), self.path.as_flattened(), &self.leaf].concat()
    }

    fn decode(mut row: &[u8]) -> Option<(LogIndex, PendingReceipt)> {
        let (entry, index) = (meta::take_u64(&mut row).ok()?, meta::take_u64(&mut row).ok()?);
        let (path, leaf) = row.split_at_checked(BLOCK_HEIGHT as usize * size_of::<Hash>())?;
        Some((LogIndex(entry), PendingReceipt { leaf: leaf.to_vec(), index, path: path.as_chunks().0.to_vec() }))
    }
}

impl<E: Engine> StateReader<E> {
    /// Returns the audit log, or `None` if auditing was never enabled.
    pub fn audit_log(&self) -> Result<Option<AuditLog<'_, E>>, ReadError> {
        let Some(row) = self.engine().load(Table::Meta, HEAD)? else { return Ok(None) };
        let head = Head::decode(&row).map_err(|cause| CorruptRow::new(Table::Meta, HEAD, cause))?;
        Ok(Some(AuditLog { engine: self.engine(), head }))
    }

    /// The membership of the last membership entry that was applied.
    pub fn changed_membership(&self) -> Result<Option<Membership>, ReadError> {
        let row = self.engine().load(Table::Meta, meta::MEMBERSHIP)?;
        Ok(row.map(|row| meta::decode_membership(meta::MEMBERSHIP, &row)).transpose()?)
    }

    /// Reads a key at a revision. The revision may be compacted, provided that the key has not
    /// changed since.
    pub fn get_for_attestation(&self, key: &[u8], revision: u64) -> Result<Option<KeyValue>, ReadError> {
        match self.get(key, Some(revision)) {
            Err(compacted @ ReadError::Compacted { .. }) => {
                self.get(key, None)?.filter(|pair| pair.mod_revision <= revision).map(Some).ok_or(compacted)
            }
            found => found,
        }
    }
}

impl<E: Engine> AuditLog<'_, E> {
    /// The size of the largest tree that can be signed.
    #[must_use]
    pub fn sealed(&self) -> u64 {
        self.head.sealed()
    }

    /// The size of the largest tree that has been signed.
    #[must_use]
    pub fn signed(&self) -> u64 {
        self.head.signed
    }

    /// Whether there are entries that wait for the tree to be sealed.
    #[must_use]
    pub fn has_news(&self) -> bool {
        self.head.has_news
    }

    /// The number of key sets, at least one.
    #[must_use]
    pub fn key_sets(&self) -> u64 {
        self.head.key_sets
    }

    /// Returns the key set with this number.
    pub fn key_set(&self, number: u64) -> Result<KeySet, ReadError> {
        self.required(&numbered(KEYS, number), |row| KeySet::decode(row).ok())
    }

    /// The key set that signs a tree of this size.
    pub fn key_set_at(&self, size: u64) -> Result<KeySet, ReadError> {
        let mut later = (1..self.key_sets()).rev().map(|number| self.key_set(number));
        later
            .find(|set| set.as_ref().is_ok_and(|set| set.since < size) || set.is_err())
            .unwrap_or_else(|| self.key_set(0))
    }

    /// The encoded endorsement of a key set, if there is one yet.
    pub fn endorsement(&self, number: u64) -> Result<Option<Bytes>, ReadError> {
        self.row(&numbered(ENDORSEMENT, number), Some)
    }

    /// The newest signed checkpoint.
    pub fn checkpoint(&self) -> Result<Option<Checkpoint>, ReadError> {
        self.row(CHECKPOINT, |row| std::str::from_utf8(&row).ok()?.parse().ok())
    }

    /// Returns the stored elections of terms after `term`, in order.
    pub fn elections_after(&self, term: u64) -> Result<Vec<Election>, ReadError> {
        let mut elections = Vec::new();
        for number in (self.head.elections.saturating_sub(ELECTION_SLOTS)..self.head.elections).rev() {
            let election =
                self.required(&numbered(ELECTION, number % ELECTION_SLOTS), |it| Election::decode(it).ok())?;
            if election.term <= term {
                break;
            }
            elections.insert(0, election);
        }
        Ok(elections)
    }

    /// Returns the attestation that this entry made, if there is one and it is still stored.
    pub fn attestation(&self, entry: LogIndex) -> Result<Option<PendingReceipt>, ReadError> {
        let found =
            self.row(&numbered(ATTESTATION, entry.0 % ATTESTATION_SLOTS), |row| PendingReceipt::decode(&row))?;
        Ok(found.filter(|(index, _)| *index == entry).map(|(_, receipt)| receipt))
    }

    /// Completes a receipt; `None` until a checkpoint covers its leaf.
    pub fn receipt(&self, pending: &PendingReceipt) -> Result<Option<Receipt>, ReadError> {
        let PendingReceipt { leaf, index, mut path } = pending.clone();
        let Some(checkpoint) = self.checkpoint()?.filter(|checkpoint| checkpoint.size > index) else { return Ok(None) };
        let block = Subtree { height: BLOCK_HEIGHT, index: index >> BLOCK_HEIGHT };
        path.extend(self.inclusion_proof(block, checkpoint.size)?);
        Ok(Some(Receipt { leaf, index, path, checkpoint }))
    }

    fn row<T>(&self, key: &[u8], decode: impl FnOnce(Bytes) -> Option<T>) -> Result<Option<T>, ReadError> {
        let Some(row) = self.engine.load(Table::Meta, key)? else { return Ok(None) };
        let cause = LayoutError::Short { bytes: row.len() };
        Ok(Some(decode(row).ok_or_else(|| CorruptRow::new(Table::Meta, key, cause))?))
    }

    fn required<T>(&self, key: &[u8], decode: impl FnOnce(Bytes) -> Option<T>) -> Result<T, ReadError> {
        Ok(self.row(key, decode)?.ok_or_else(|| CorruptRow::new(Table::Meta, key, LayoutError::Missing))?)
    }
}

impl<E: Engine> Subtrees for AuditLog<'_, E> {
    type Error = ReadError;

    fn subtree(&self, subtree: Subtree) -> Result<Hash, ReadError> {
        assert!(subtree.height >= BLOCK_HEIGHT, "{subtree:?} is smaller than a block");
        if let Some(key) = subtree_row(subtree) {
            return self.required(&key, |row| row[..].try_into().ok());
        }
        let half = |index| self.subtree(Subtree { height: subtree.height - 1, index });
        Ok(node_hash(&half(2 * subtree.index)?, &half(2 * subtree.index + 1)?))
    }
}
