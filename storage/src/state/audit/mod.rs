//! The log as a Merkle tree, and the other records that an auditor needs
//! (`docs/decisions/0017-audit.md`).
//!
//! While auditing is enabled in the membership, each entry becomes a leaf. The leaves are grouped
//! into *blocks* of a fixed size. Only the hashes of whole blocks and the *frontier* (the complete
//! subtrees that together cover all leaves) are stored. An *attestation* is a leaf that states the
//! value of a key at a revision. Its path could not be computed later from the stored hashes, so an
//! attestation closes its block, and its path within the block is known immediately.
//!
//! | row of `meta` | value |
//! |---|---|
//! | `audit/head` | counts and frontier: see `head.rs`; missing if auditing was never on |
//! | `audit/tree/` height (1), index (8) | a subtree's hash; heights 16, 20, 24 and so on |
//! | `audit/checkpoint` | the text of the newest signed checkpoint |
//! | `audit/keys/` number (8) | a [`KeySet`] |
//! | `audit/endorsement/` number (8) | the previous key set's signatures for this key set |
//! | `audit/election/` slot (8) | an [`Election`]; the last 64 |
//! | `audit/attestation/` slot (8) | log index (8), index in the tree (8), 16 hashes, leaf |
//!
//! The rows are derived from the entries alone, so the chained state hash leaves them out. No
//! signature is checked here: the leader has already checked the signatures, and auditors check
//! them again.

mod head;
mod log;
mod record;
mod settings;

pub use log::{AuditLog, PendingReceipt};
pub use record::AuditRecord;
pub use settings::AuditSettings;

use super::engine::{Batch, Engine, Table};
use super::error::{ReadError, StateError};
use super::read::reader::StateReader;
use super::tables::meta::{Progress, numbered};
use head::Head;
use proof::tree::{BLOCK_HEIGHT, Hash, Subtree};
use proof::{Attestation, Election, KeySet, LeafWriter, MemberKey};
use prost::Message;
use raft::{Entry, EntryKind, LogPosition, Membership, NodeId};
use std::collections::BTreeSet;

const HEAD: &[u8] = b"audit/head";
const TREE: &[u8] = b"audit/tree/";
const CHECKPOINT: &[u8] = b"audit/checkpoint";
const KEYS: &[u8] = b"audit/keys/";
const ENDORSEMENT: &[u8] = b"audit/endorsement/";
const ELECTION: &[u8] = b"audit/election/";
const ATTESTATION: &[u8] = b"audit/attestation/";

/// The number of elections that are kept.
const ELECTION_SLOTS: u64 = 64;
/// An attestation is kept for at least this many entries. Its proposer reads it immediately.
const ATTESTATION_SLOTS: u64 = 4096;
/// Subtrees are stored at every fourth height, which halves the number of rows. Subtrees at other
/// heights are computed.
const HEIGHT_STEP: u32 = 4;

/// The part of the state machine that writes these rows.
#[derive(Debug, Default)]
pub(super) struct Audit {
    /// Present while auditing is on.
    leaves: Option<LeafWriter>,
    head: Head,
    /// The voters of the newest key set.
    voters: Vec<MemberKey>,
    /// The voters of the membership, until they have been compared with the newest key set.
    next_voters: Option<Vec<MemberKey>>,
}

impl Audit {
    pub(super) fn load<E: Engine>(reader: &StateReader<E>, membership: &Membership) -> Result<Audit, StateError> {
        let mut audit = Audit::default();
        if let Some(log) = reader.audit_log().map_err(failed)? {
            audit.voters = log.key_set(log.key_sets() - 1).map_err(failed)?.voters;
            audit.head = log.head;
        }
        audit.follow(membership);
        Ok(audit)
    }

    /// Begins a run. An attestation reads the state, and a key set needs its revision, so their
    /// entries come first in a run. Returns the entries that the run may include, and the
    /// attestation of the first entry, if any.
    pub(super) fn begin_run<'a, E: Engine>(
        reader: &StateReader<E>,
        entries: &'a [Entry],
    ) -> Result<(&'a [Entry], Option<Attestation>), StateError> {
        let comes_first = |entry: &Entry| match entry.kind {
            EntryKind::Command => matches!(AuditRecord::of(entry), Ok(Some(AuditRecord::Attest { .. }))),
            EntryKind::Membership => {
                Membership::decode(&entry.payload).is_ok_and(|it| AuditSettings::of(&it).is_some())
            }
            EntryKind::Noop => false,
        };
        let count = entries[1..].iter().take_while(|entry| !comes_first(entry)).count() + 1;
        let Ok(Some(AuditRecord::Attest { key, revision })) = AuditRecord::of(&entries[0]) else {
            return Ok((&entries[..count], None));
        };
        let found = match reader.get_for_attestation(key, revision) {
            Err(ReadError::Compacted { .. } | ReadError::Future { .. }) => None,
            found => found.map_err(failed)?,
        };
        Ok((&entries[..count], found.map(|pair| Attestation::new(pair.key, pair.mod_revision, &pair.value))))
    }

    /// Adds the entries that a run has applied after `progress`.
    pub(super) fn extend(
        &mut self,
        progress: &Progress,
        entries: &[Entry],
        mut attestation: Option<Attestation>,
        batch: &mut impl Batch,
    ) {
        let (size, mut before) = (self.head.frontier.size(), progress.applied);
        for entry in entries {
            if entry.kind == EntryKind::Membership {
                self.follow(&Membership::decode(&entry.payload).expect("the run has decoded it"));
            }
            if let Some(voters) = self.next_voters.take().filter(|voters| *voters != self.voters) {
                let since = self.head.frontier.size();
                self.add_key_set(KeySet { since, voters, revision: progress.revision, term: entry.term.0 }, batch);
            }
            self.add(before, entry, attestation.take(), batch);
            before = entry.position();
        }
        if self.head.frontier.size() != size {
            batch.put(Table::Meta, HEAD, &self.head.encode());
        }
    }

    /// Resets the tree, so that a restored cluster starts its own. The rows of the new tree replace
    /// the old rows as it grows.
    pub(super) fn forget(batch: &mut impl Batch) {
        batch.delete(Table::Meta, HEAD);
        batch.delete(Table::Meta, CHECKPOINT);
    }

    fn follow(&mut self, membership: &Membership) {
        let settings = AuditSettings::of(membership).filter(AuditSettings::is_on);
        self.leaves = settings.as_ref().map(|settings| LeafWriter::new(&settings.secret));
        // A joint quorum includes a majority of the old voters, so their key set stays in effect
        // until the cluster leaves the joint configuration.
        self.next_voters = settings.filter(|_| !membership.is_joint()).map(|settings| {
            // A voter under repair stays in the key set. Otherwise, in a cluster of three, one of
            // the other two voters could endorse alone.
            let repaired = membership.repairs().iter().filter(|repair| repair.promote).map(|repair| repair.node);
            let voters: BTreeSet<NodeId> = membership.voters().iter().copied().chain(repaired).collect();
            let key = |node| settings.key_of(node).cloned().unwrap_or_default();
            voters.into_iter().map(|node| MemberKey { node: node.0, key: key(node) }).collect()
        });
    }

    fn add_key_set(&mut self, set: KeySet, batch: &mut impl Batch) {
        batch.put(Table::Meta, &numbered(KEYS, self.head.key_sets), &set.encode_to_vec());
        batch.delete(Table::Meta, &numbered(ENDORSEMENT, self.head.key_sets));
        self.head.key_sets += 1;
        self.voters = set.voters;
    }

    fn add(&mut self, before: LogPosition, entry: &Entry, attestation: Option<Attestation>, batch: &mut impl Batch) {
        let Some(leaves) = &self.leaves else { return };
        let (head, index, term) = (&mut self.head, entry.index.0, entry.term.0);
        if let Some(attestation) = attestation {
            let leaf = leaves.attestation(index, term, &attestation);
            let receipt =
                PendingReceipt { index: head.frontier.size(), path: head.frontier.path_of_last_in_block(), leaf };
            batch.put(Table::Meta, &numbered(ATTESTATION, index % ATTESTATION_SLOTS), &receipt.encode(entry.index));
            head.frontier.append(&receipt.leaf, |subtree, hash| store(subtree, hash, batch));
            return seal(head, batch);
        }
        let kind = match entry.kind {
            EntryKind::Command => proof::EntryKind::Command,
            EntryKind::Noop => proof::EntryKind::Noop,
            EntryKind::Membership => proof::EntryKind::Membership,
        };
        head.frontier.append(&leaves.entry(index, term, kind, &entry.payload), |it, hash| store(it, hash, batch));
        if entry.kind == EntryKind::Noop {
            let (last_term, last_index, tree_size) = (before.term.0, before.index.0, head.frontier.size());
            let election = Election { term, last_term, last_index, tree_size, certificate: entry.payload.clone() };
            batch.put(Table::Meta, &numbered(ELECTION, head.elections % ELECTION_SLOTS), &election.encode_to_vec());
            head.elections += 1;
        }
        match AuditRecord::of(entry).expect("the run has decoded it") {
            None => head.has_news = true,
            Some(AuditRecord::Seal) => seal(head, batch),
            Some(AuditRecord::Checkpoint { size, text }) if size > head.signed && size <= head.sealed() => {
                head.signed = size;
                batch.put(Table::Meta, CHECKPOINT, text);
            }
            Some(AuditRecord::Endorsement { key_set, signatures }) if key_set < head.key_sets => {
                batch.put(Table::Meta, &numbered(ENDORSEMENT, key_set), signatures);
            }
            Some(AuditRecord::Checkpoint { .. } | AuditRecord::Endorsement { .. } | AuditRecord::Attest { .. }) => {}
        }
    }
}

fn seal(head: &mut Head, batch: &mut impl Batch) {
    head.frontier.pad(|subtree, hash| store(subtree, hash, batch));
    head.has_news = false;
}

fn store(subtree: Subtree, hash: &Hash, batch: &mut impl Batch) {
    if let Some(key) = subtree_row(subtree) {
        batch.put(Table::Meta, &key, hash);
    }
}

/// The key of a subtree's row, if it has one.
fn subtree_row(Subtree { height, index }: Subtree) -> Option<Vec<u8>> {
    let is_stored = height >= BLOCK_HEIGHT && height.is_multiple_of(HEIGHT_STEP);
    is_stored.then(|| numbered(&[TREE, &[height as u8]].concat(), index))
}

fn failed(error: ReadError) -> StateError {
    match error {
        ReadError::Engine(error) => error.into(),
        ReadError::Corrupt(row) => row.into(),
        ReadError::Compacted { .. } | ReadError::Future { .. } | ReadError::TooLarge(_) | ReadError::GivenUp => {
            unreachable!("the state machine reads single rows without a budget: {error}")
        }
    }
}
