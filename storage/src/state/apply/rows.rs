//! Writes rows to the engine's batch, and adds them to the state hash.
//!
//! The hash includes every row of `current`, `history` and `changes` as it is written. From `meta`,
//! the hash includes the rows of leases and sessions. These rows are hashed after each command,
//! rather than at the end of the run. The hash therefore does not depend on how entries are grouped
//! into runs.
//!
//! A run is written in one batch, except for large amounts of history. Those history rows are
//! written *ahead* of the batch, a few MiB at a time, so that the overwritten values are never all
//! in memory.
//!
//! Writing ahead is safe because rows are written in the order in which they were created: the rows
//! that exist are always the rows of all changes up to some point. The first row that is written
//! ahead for a key holds a value that is superseded at a revision that does not exist yet.
//! `current` still holds the same value. So a read of an old revision finds the same value in
//! either table, and a read of the newest revision does not look at history. (If rows were written
//! in another order, a later row of the key might exist without the first row. Readers would
//! conclude from it that the key did not exist at any revision so far.) Only committed changes are
//! written, so replaying the same entries after a crash writes the same rows again.

use super::super::engine::{Batch, Engine, EngineError, Table};
use super::super::error::StateError;
use super::change::Change;
use super::overlay::{Slot, SlotValue};
use crate::state::range::Pair;
use crate::state::read::changes;
use crate::state::read::handover::RecordedRun;
use crate::state::tables::counts::KeyEvent;
use crate::state::tables::layout::{self, ChangeKind, KeyValue, RECORD_HEADER_BYTES};
use crate::state::tables::meta;
use bytes::Bytes;
use raft::LogPosition;
use xxhash_rust::xxh3::Xxh3;

/// A flag that is set in the hashed table number if the row is removed.
const REMOVED: u8 = 0x80;

pub(super) struct Writer<'a, E: Engine> {
    engine: &'a E,
    pub(super) batch: E::Batch<'a>,
    /// Rows of `history` that are not written yet, in order.
    history: Vec<(Vec<u8>, Bytes)>,
    history_bytes: usize,
    history_bytes_max: usize,
    /// Bytes of all rows of `history` in this run.
    superseded_bytes: u64,
    pub(super) key_events: Vec<KeyEvent>,
    /// The changes of the run, if watches want them and they are not too large.
    pub(super) recorded: Option<RecordedRun>,
    hasher: Xxh3,
    record: Vec<u8>,
    change: Vec<u8>,
}

impl<'a, E: Engine> Writer<'a, E> {
    /// Creates a batch with capacity for about `bytes_hint` bytes. Rows of `history` are written
    /// ahead once they exceed `history_bytes_max` bytes.
    pub(super) fn new(engine: &'a E, bytes_hint: usize, history_bytes_max: usize) -> Writer<'a, E> {
        Writer {
            engine,
            batch: engine.batch(bytes_hint),
            history: Vec::new(),
            history_bytes: 0,
            history_bytes_max,
            superseded_bytes: 0,
            key_events: Vec::new(),
            recorded: None,
            hasher: Xxh3::new(),
            record: Vec::new(),
            change: Vec::new(),
        }
    }

    /// Bytes of all rows of `history` in this run.
    pub(super) fn superseded_bytes(&self) -> u64 {
        self.superseded_bytes
    }

    /// Writes the remaining rows. The batch comes last, because it makes the rows written ahead
    /// valid.
    pub(super) fn finish(mut self) -> Result<(), EngineError> {
        self.history.iter().for_each(|(row_key, record)| self.batch.put(Table::History, row_key, record));
        self.engine.write(self.batch)
    }

    pub(super) fn start_entry(&mut self, hash_before: &[u8; 16], position: LogPosition) {
        self.hasher.reset();
        self.hasher.update(hash_before);
        self.hasher.update(&position.index.0.to_be_bytes());
        self.hasher.update(&position.term.0.to_be_bytes());
    }

    /// The hash after the entry.
    pub(super) fn hash(&self) -> [u8; 16] {
        self.hasher.digest128().to_be_bytes()
    }

    /// Replaces a row of `meta` that is equal on every node.
    pub(super) fn meta(&mut self, key: &[u8], value: &[u8]) {
        self.hash_meta(key, value);
        self.batch.put(Table::Meta, key, value);
    }

    pub(super) fn membership(&mut self, encoded: &[u8]) {
        self.meta(meta::MEMBERSHIP, encoded);
    }

    /// Adds a row of `meta` to the hash. The run writes the row when it ends.
    pub(super) fn hash_meta(&mut self, key: &[u8], value: &[u8]) {
        hash_row(&mut self.hasher, Table::Meta as u8, key, value);
    }

    /// Adds the removal of a row of `meta` to the hash. The run removes the row when it ends.
    pub(super) fn hash_meta_removed(&mut self, key: &[u8]) {
        hash_row(&mut self.hasher, Table::Meta as u8 | REMOVED, key, b"");
    }

    /// Writes the `number`th change of a revision. The command has succeeded, so this is never
    /// undone.
    pub(super) fn change(&mut self, change: &Change<'_>, revision: u64, number: u32) -> Result<(), StateError> {
        let key = &change.key[..];
        let growth = i64::from(change.new.is_some()) - i64::from(change.old.is_some());
        if growth != 0 {
            self.key_events.push(KeyEvent { revision, key: key.into(), growth });
        }
        if let Some(old) = &change.old {
            self.supersede(key, old, revision)?;
        }
        match &change.new {
            Some(new) => {
                self.put(key, new)?;
                self.event(ChangeKind::Put, key, revision, number);
            }
            None => {
                self.batch.delete(Table::Current, key);
                self.event(ChangeKind::Delete, key, revision, number);
            }
        }
        self.recorded = self.recorded.take().and_then(|recorded| recorded.with(self.for_watches(change, revision)));
        Ok(())
    }

    /// Returns a batch for [`delete_ahead`](Writer::delete_ahead), after writing the earlier history.
    pub(super) fn begin_ahead(&mut self) -> Result<E::Batch<'a>, EngineError> {
        self.write_ahead()?;
        // Watches read this run from the tables.
        self.recorded = None;
        Ok(self.engine.batch(0))
    }

    /// Like [`change`](Writer::change) for a deletion, but puts the rows of `history` and `changes`
    /// into a batch that is written ahead.
    pub(super) fn delete_ahead(&mut self, ahead: &mut E::Batch<'a>, old: Pair<'_>, revision: u64, number: u32) {
        let mut put = |table: Table, key: &[u8], value: &[u8]| {
            hash_row(&mut self.hasher, table as u8, key, value);
            ahead.put(table, key, value);
        };
        self.change.clear();
        layout::history_key(old.key, revision, &mut self.change);
        self.record.clear();
        old.header.encode(old.value, &mut self.record);
        put(Table::History, &self.change, &self.record);
        self.superseded_bytes += (self.change.len() + self.record.len()) as u64;
        self.change.clear();
        self.change.push(ChangeKind::Delete as u8);
        self.change.extend_from_slice(old.key);
        put(Table::Changes, &layout::change_key(revision, number), &self.change);
        self.batch.delete(Table::Current, old.key);
    }

    /// Writes only the row of `current` for a change.
    pub(super) fn replace(&mut self, change: &Change<'_>) -> Result<(), StateError> {
        let Some(new) = &change.new else {
            hash_row(&mut self.hasher, Table::Current as u8 | REMOVED, &change.key, b"");
            self.batch.delete(Table::Current, &change.key);
            return Ok(());
        };
        self.put(&change.key, new)
    }

    /// Returns the change that was just written, as a watch reports it. The key and the values
    /// are copied separately, so that keeping one of them keeps no larger allocation alive.
    fn for_watches(&self, change: &Change<'_>, revision: u64) -> changes::Change {
        let new = if change.new.is_some() { &self.record[RECORD_HEADER_BYTES..] } else { &[] };
        let old = self.history.last().filter(|_| change.old.is_some());
        let old = old.map_or(&[][..], |(_, record)| &record[RECORD_HEADER_BYTES..]);
        let key = Bytes::copy_from_slice(&change.key);
        let pair = |slot: &Slot<'_>, value| KeyValue::new(key.clone(), slot.header, Bytes::copy_from_slice(value));
        let value = change.new.as_ref().map(|slot| pair(slot, new));
        let previous = change.old.as_ref().map(|slot| pair(slot, old));
        changes::Change { revision, key, value, previous }
    }

    /// Moves the old value of a key to history.
    fn supersede(&mut self, key: &[u8], old: &Slot<'_>, revision: u64) -> Result<(), StateError> {
        let mut row_key = Vec::new();
        layout::history_key(key, revision, &mut row_key);
        let record = match &old.value {
            SlotValue::Stored(record) => record.clone(),
            SlotValue::InEngine(_) | SlotValue::Logged(_) | SlotValue::Kept(_) => {
                let mut record = Vec::new();
                old.header.encode(&old.value(self.engine, key)?, &mut record);
                record.into()
            }
        };
        hash_row(&mut self.hasher, Table::History as u8, &row_key, &record);
        let bytes = row_key.len() + record.len();
        if self.history_bytes + bytes > self.history_bytes_max {
            self.write_ahead()?;
        }
        self.history_bytes += bytes;
        self.superseded_bytes += bytes as u64;
        self.history.push((row_key, record));
        Ok(())
    }

    /// Writes the pending rows of history.
    fn write_ahead(&mut self) -> Result<(), EngineError> {
        let mut ahead = self.engine.batch(self.history_bytes);
        self.history.drain(..).for_each(|(row_key, record)| ahead.put(Table::History, &row_key, &record));
        self.history_bytes = 0;
        self.engine.write(ahead)
    }

    fn put(&mut self, key: &[u8], new: &Slot<'_>) -> Result<(), StateError> {
        self.record.clear();
        new.header.encode(&new.value(self.engine, key)?, &mut self.record);
        hash_row(&mut self.hasher, Table::Current as u8, key, &self.record);
        self.batch.put(Table::Current, key, &self.record);
        Ok(())
    }

    pub(super) fn remove_meta(&mut self, key: &[u8]) {
        self.hash_meta_removed(key);
        self.batch.delete(Table::Meta, key);
    }

    pub(super) fn event(&mut self, kind: ChangeKind, key: &[u8], revision: u64, number: u32) {
        self.change.clear();
        self.change.push(kind as u8);
        self.change.extend_from_slice(key);
        let row_key = layout::change_key(revision, number);
        hash_row(&mut self.hasher, Table::Changes as u8, &row_key, &self.change);
        self.batch.put(Table::Changes, &row_key, &self.change);
    }
}

fn hash_row(hasher: &mut Xxh3, table: u8, key: &[u8], value: &[u8]) {
    let mut lengths = [0; 17];
    lengths[0] = table;
    lengths[1..9].copy_from_slice(&(key.len() as u64).to_be_bytes());
    lengths[9..].copy_from_slice(&(value.len() as u64).to_be_bytes());
    hasher.update(&lengths);
    hasher.update(key);
    hasher.update(value);
}
