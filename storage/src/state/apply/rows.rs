//! Writes rows to the engine's batch, and adds them to the state hash.
//!
//! The hash includes every row of `current`, `history` and `changes` as it is written. A superseded
//! record counts as a row of `history`, wherever it is stored. From `meta`,
//! the hash includes the rows of leases and sessions. These rows are hashed after each command,
//! rather than at the end of the run. The hash therefore does not depend on how entries are grouped
//! into runs.
//!
//! A run is written in one batch, except for large amounts of history. Those history rows are
//! written *ahead* of the batch, a few MiB at a time, so that the overwritten values are never all
//! in memory.
//!
//! Writing ahead is safe because such a row holds a value that is superseded at a revision that does
//! not exist yet. The key's row in `current` is then still the one of the newest revision, and a read
//! prefers that row whenever it is old enough. Rows are written in the order in which they were
//! created, so the first such row of a key also holds the same value as `current`. Only committed
//! changes are written, so replaying the same entries after a crash writes the same rows again.

use super::super::engine::{Batch, Engine, EngineError, SHARED_BYTES_MIN, Table};
use super::super::error::StateError;
use super::change::Change;
use super::overlay::{Slot, SlotValue};
use crate::format::Rules;
use crate::state::range::Pair;
use crate::state::read::changes;
use crate::state::read::handover::RecordedRun;
use crate::state::tables::counts::KeyEvent;
use crate::state::tables::history::Superseded;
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
    history: Vec<Superseded>,
    history_bytes: usize,
    history_bytes_max: usize,
    /// Bytes of all rows of `history` in this run.
    superseded_bytes: u64,
    pub(super) key_events: Vec<KeyEvent>,
    /// The changes of the run, if watches want them and they are not too large.
    pub(super) recorded: Option<RecordedRun>,
    /// The rules of the format in effect.
    pub(super) rules: Rules,
    hasher: Xxh3,
    /// The last record that was put, unless it is large.
    record: Vec<u8>,
    change: Vec<u8>,
}

impl<'a, E: Engine> Writer<'a, E> {
    /// Creates a batch with capacity for about `bytes_hint` bytes. Rows of `history` are written
    /// ahead once they exceed `history_bytes_max` bytes.
    pub(super) fn new(engine: &'a E, format: u32, bytes_hint: usize, history_bytes_max: usize) -> Writer<'a, E> {
        Writer {
            engine,
            batch: engine.batch(bytes_hint),
            history: Vec::new(),
            history_bytes: 0,
            history_bytes_max,
            superseded_bytes: 0,
            key_events: Vec::new(),
            recorded: None,
            rules: Rules::of(format),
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
        self.history.into_iter().for_each(|superseded| superseded.write(&mut self.batch));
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
            self.supersede(key, old, revision, number)?;
        }
        let mut large_record = None;
        match &change.new {
            Some(new) => {
                large_record = self.put(key, new)?;
                if change.old.is_none() {
                    self.batch.mark_created();
                }
                self.event(ChangeKind::Put, key, revision, number);
            }
            None => {
                self.batch.delete(Table::Current, key);
                self.event(ChangeKind::Delete, key, revision, number);
            }
        }
        let recorded = self.recorded.take();
        self.recorded = recorded.and_then(|recorded| recorded.with(self.for_watches(change, revision, large_record)));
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
        let superseded =
            self.hash_superseded(old.key, old.header.mod_revision, old.header.record(old.value), (revision, number));
        superseded.write(ahead);
        let row_key = self.hash_event(ChangeKind::Delete, old.key, revision, number);
        ahead.put(Table::Changes, &row_key, &self.change);
        self.batch.delete(Table::Current, old.key);
    }

    /// Writes only the row of `current` for a change.
    pub(super) fn replace(&mut self, change: &Change<'_>) -> Result<(), StateError> {
        let Some(new) = &change.new else {
            hash_row(&mut self.hasher, Table::Current as u8 | REMOVED, &change.key, b"");
            self.batch.delete(Table::Current, &change.key);
            return Ok(());
        };
        self.put(&change.key, new).map(drop)
    }

    /// Returns the change that was just written, as a watch reports it. The key and small values are
    /// copied separately, so that keeping one of them keeps no larger allocation alive.
    fn for_watches(&self, change: &Change<'_>, revision: u64, large_record: Option<Bytes>) -> changes::Change {
        let key = Bytes::copy_from_slice(&change.key);
        let copy = |record: &[u8]| Bytes::copy_from_slice(&record[RECORD_HEADER_BYTES..]);
        let value = change.new.as_ref().map(|new| {
            let value = large_record.map_or_else(|| copy(&self.record), |record| record.slice(RECORD_HEADER_BYTES..));
            KeyValue::new(key.clone(), new.header, value)
        });
        let previous = change.old.as_ref().zip(self.history.last()).map(|(old, Superseded { record, .. })| {
            let value =
                if record.len() < SHARED_BYTES_MIN { copy(record) } else { record.slice(RECORD_HEADER_BYTES..) };
            KeyValue::new(key.clone(), old.header, value)
        });
        changes::Change { revision, key, value, previous }
    }

    /// Moves the old value of a key to history.
    fn supersede(&mut self, key: &[u8], old: &Slot<'_>, revision: u64, number: u32) -> Result<(), StateError> {
        let record = match &old.value {
            SlotValue::Stored(record) => record.clone(),
            SlotValue::InEngine(_) | SlotValue::Logged(_) | SlotValue::Kept(_) => {
                old.header.record(&old.value(self.engine, key)?)
            }
        };
        let superseded = self.hash_superseded(key, old.header.mod_revision, record, (revision, number));
        if self.history_bytes + superseded.bytes() > self.history_bytes_max {
            self.write_ahead()?;
        }
        self.history_bytes += superseded.bytes();
        self.history.push(superseded);
        Ok(())
    }

    /// Adds a superseded record to the hash. The caller writes the result.
    fn hash_superseded(&mut self, key: &[u8], mod_revision: u64, record: Bytes, change: (u64, u32)) -> Superseded {
        let mut row_key = Vec::new();
        layout::history_key(key, change.0, &mut row_key);
        hash_row(&mut self.hasher, Table::History as u8, &row_key, &record);
        let may_be_separate = self.rules.separates_superseded_values;
        let superseded = Superseded { row_key, record, mod_revision, change, may_be_separate };
        self.superseded_bytes += superseded.bytes() as u64;
        superseded
    }

    /// Writes the pending rows of history.
    fn write_ahead(&mut self) -> Result<(), EngineError> {
        let mut ahead = self.engine.batch(self.history_bytes);
        self.history.drain(..).for_each(|superseded| superseded.write(&mut ahead));
        self.history_bytes = 0;
        self.engine.write(ahead)
    }

    /// Writes a row of `current`. Returns its record if that is large.
    fn put(&mut self, key: &[u8], new: &Slot<'_>) -> Result<Option<Bytes>, StateError> {
        let value = new.value(self.engine, key)?;
        if RECORD_HEADER_BYTES + value.len() >= SHARED_BYTES_MIN {
            let record = new.header.record(&value);
            hash_row(&mut self.hasher, Table::Current as u8, key, &record);
            self.batch.put_shared(Table::Current, key, record.clone());
            return Ok(Some(record));
        }
        self.record.clear();
        new.header.encode(&value, &mut self.record);
        hash_row(&mut self.hasher, Table::Current as u8, key, &self.record);
        self.batch.put(Table::Current, key, &self.record);
        Ok(None)
    }

    pub(super) fn remove_meta(&mut self, key: &[u8]) {
        self.hash_meta_removed(key);
        self.batch.delete(Table::Meta, key);
    }

    pub(super) fn event(&mut self, kind: ChangeKind, key: &[u8], revision: u64, number: u32) {
        let row_key = self.hash_event(kind, key, revision, number);
        self.batch.put(Table::Changes, &row_key, &self.change);
    }

    /// Encodes a row of `changes` into `self.change`, and adds it to the hash. Returns its key.
    fn hash_event(&mut self, kind: ChangeKind, key: &[u8], revision: u64, number: u32) -> [u8; 12] {
        self.change.clear();
        self.change.push(kind as u8);
        self.change.extend_from_slice(key);
        let row_key = layout::change_key(revision, number);
        hash_row(&mut self.hasher, Table::Changes as u8, &row_key, &self.change);
        row_key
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
