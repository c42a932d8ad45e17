//! Looks up the values that a change wrote and replaced.
//!
//! A row of `history` is stored under the revision that superseded its value. A look-up of a known
//! row reads one block, because the table has Bloom filters. A seek reads a block from every level
//! and from every file of level 0.
//!
//! The value that a change replaced is always a known row. The value that it wrote is either the
//! current value, or is found by following the key's versions backwards from there. A seek is
//! needed only if the key has since been deleted, or overwritten many times.

use crate::state::engine::{Cursor, Snapshot, Table};
use crate::state::error::{CorruptRow, ReadError};
use crate::state::tables::history::HistoryRow;
use crate::state::tables::layout::{self, KeyValue};
use bytes::Bytes;

/// The maximum number of versions that are followed instead of seeking.
const FOLLOWED_VERSIONS_MAX: u64 = 8;

/// Looks up the values of changes in one snapshot.
pub(super) struct Values<'s, S: Snapshot + 's> {
    snapshot: &'s S,
    /// All seeks share one cursor, because creating a cursor costs more than moving it.
    history: Option<S::Cursor<'s>>,
    row_key: Vec<u8>,
}

/// The value that a revision wrote to a key.
pub(super) struct Written {
    pub(super) value: KeyValue,
    /// The value that it replaced, if that was read along the way.
    pub(super) replaced: Option<KeyValue>,
}

impl<'s, S: Snapshot> Values<'s, S> {
    pub(super) fn new(snapshot: &'s S) -> Values<'s, S> {
        Values { snapshot, history: None, row_key: Vec::new() }
    }

    /// Returns the value that a revision wrote to a key.
    pub(super) fn written_at(&mut self, key: &Bytes, revision: u64) -> Result<Option<Written>, ReadError> {
        let current = self.snapshot.load(Table::Current, key)?.map(|record| pair(Table::Current, key, &record));
        // Versions cannot be followed across a deletion of the key.
        let mut found = current.transpose()?.filter(|current| current.create_revision <= revision);
        let mut replaced = None;
        if let Some(current) = found.take_if(|current| current.mod_revision > revision) {
            if current.create_revision < revision {
                replaced = self.superseded_at(key, revision)?;
            }
            let version = replaced.as_ref().map_or(1, |replaced| replaced.version + 1);
            if current.version.saturating_sub(version) <= FOLLOWED_VERSIONS_MAX {
                found = self.follow_back(current, revision)?;
            }
        }
        if found.is_none() {
            found = self.superseded_from(key, revision + 1)?;
        }
        Ok(found.filter(|value| value.mod_revision == revision).map(|value| Written { value, replaced }))
    }

    /// Returns the key's value that this revision replaced or deleted.
    pub(super) fn superseded_at(&mut self, key: &Bytes, revision: u64) -> Result<Option<KeyValue>, ReadError> {
        self.set_row_key(key, revision);
        let Some(row) = self.snapshot.load(Table::History, &self.row_key)? else { return Ok(None) };
        let value = superseded(self.snapshot, key, &self.row_key, &row)?;
        Ok(value.filter(|value| value.mod_revision < revision))
    }

    /// Returns the newest version, up to `newer`, that was written at or before `revision`.
    fn follow_back(&mut self, mut newer: KeyValue, revision: u64) -> Result<Option<KeyValue>, ReadError> {
        while newer.mod_revision > revision {
            let Some(older) = self.superseded_at(&newer.key, newer.mod_revision)? else { return Ok(None) };
            newer = older;
        }
        Ok(Some(newer))
    }

    /// Returns the key's first value that was superseded at `revision` or later.
    fn superseded_from(&mut self, key: &Bytes, revision: u64) -> Result<Option<KeyValue>, ReadError> {
        self.set_row_key(key, revision);
        let cursor = self.history.get_or_insert_with(|| self.snapshot.cursor(Table::History, &[], None));
        cursor.seek(&self.row_key);
        cursor.check()?;
        let escaped = &self.row_key[..self.row_key.len() - size_of::<u64>()];
        let found = cursor.item().filter(|(row_key, _)| row_key.starts_with(escaped));
        found.map_or(Ok(None), |(row_key, row)| superseded(self.snapshot, key, row_key, row))
    }

    fn set_row_key(&mut self, key: &[u8], superseded_at: u64) {
        self.row_key.clear();
        layout::history_key(key, superseded_at, &mut self.row_key);
    }
}

/// Returns the value of a row of `history`, unless its record has been dropped.
fn superseded(
    snapshot: &impl Snapshot,
    key: &Bytes,
    row_key: &[u8],
    row: &[u8],
) -> Result<Option<KeyValue>, ReadError> {
    let record = HistoryRow::decode(row_key, row)?.record_if_kept(snapshot)?;
    Ok(record.map(|record| pair(Table::History, key, &record)).transpose()?)
}

fn pair(table: Table, key: &Bytes, record: &Bytes) -> Result<KeyValue, CorruptRow> {
    KeyValue::from_record(key.clone(), record).map_err(|cause| CorruptRow::new(table, key, cause))
}
