//! The rows of `history`, which hold a superseded record or refer to it
//! (`docs/decisions/0003-mvcc-layout.md`).
//!
//! Superseded records become dead in the order of their revisions, but `history` is ordered by key, so
//! RocksDB has to rewrite that table again and again. From format 7 on, all but the smallest records
//! are therefore stored in `changes`, whose files are written once and dropped whole. The row of
//! `history` is then a *reference*: `{format (1), mod revision (8), number of the change (4)}`.
//!
//! A reference and its record become dead at the same revision, but they are not dropped together. A
//! reader that misses a record must therefore check whether its revision is still readable before it
//! reports damage.

use super::layout::{self, LayoutError, RECORD_HEADER_BYTES, RecordHeader};
use crate::state::engine::{Batch, Snapshot, Table};
use crate::state::error::{CorruptRow, ReadError};
use bytes::Bytes;

/// The first byte of a reference.
const REFERENCE_FORMAT: u8 = 2;
const REFERENCE_BYTES: usize = 13;
/// A shorter value stays in `history`, because a second row would cost as much as rewriting the value.
/// This constant is part of format 7, because members compare their rows.
const SEPARATE_VALUE_BYTES_MIN: usize = 128;

/// A record that a change has superseded.
pub(crate) struct Superseded {
    /// Its key in `history`.
    pub(crate) row_key: Vec<u8>,
    pub(crate) record: Bytes,
    pub(crate) mod_revision: u64,
    /// The revision of the change, and its number within that revision.
    pub(crate) change: (u64, u32),
    /// Whether the format in effect has references.
    pub(crate) may_be_separate: bool,
}

impl Superseded {
    pub(crate) fn bytes(&self) -> usize {
        self.row_key.len() + self.record.len()
    }

    pub(crate) fn write(self, batch: &mut impl Batch) {
        let Superseded { row_key, record, mod_revision, change: (revision, number), may_be_separate } = self;
        if !may_be_separate || record.len() < RECORD_HEADER_BYTES + SEPARATE_VALUE_BYTES_MIN {
            return batch.put_shared(Table::History, &row_key, record);
        }
        let mut reference = [REFERENCE_FORMAT; REFERENCE_BYTES];
        reference[1..9].copy_from_slice(&mod_revision.to_be_bytes());
        reference[9..].copy_from_slice(&number.to_be_bytes());
        batch.put_shared(Table::Changes, &layout::superseded_key(revision, number), record);
        batch.put(Table::History, &row_key, &reference);
    }
}

/// A decoded row of `history`.
pub(crate) struct HistoryRow<'a> {
    row_key: &'a [u8],
    row: &'a [u8],
    /// The revision that wrote the record.
    pub(crate) mod_revision: u64,
    /// The record's key in `changes`, if the row is a reference.
    separate: Option<[u8; 13]>,
}

impl<'a> HistoryRow<'a> {
    pub(crate) fn decode(row_key: &'a [u8], row: &'a [u8]) -> Result<HistoryRow<'a>, CorruptRow> {
        let corrupt = |cause| CorruptRow::new(Table::History, row_key, cause);
        let Some(reference) = row.strip_prefix(&[REFERENCE_FORMAT]) else {
            let mod_revision = RecordHeader::decode(row).map_err(corrupt)?.mod_revision;
            return Ok(HistoryRow { row_key, row, mod_revision, separate: None });
        };
        // Both consist of a revision and a number.
        let (mod_revision, number) = layout::split_change_key(reference).map_err(corrupt)?;
        let (_, superseded_at) = layout::split_history_key(row_key).map_err(corrupt)?;
        Ok(HistoryRow { row_key, row, mod_revision, separate: Some(layout::superseded_key(superseded_at, number)) })
    }

    /// Returns the record, or `None` if it has been dropped.
    pub(crate) fn record_if_kept(&self, snapshot: &impl Snapshot) -> Result<Option<Bytes>, ReadError> {
        let Some(separate) = self.separate else { return Ok(Some(Bytes::copy_from_slice(self.row))) };
        Ok(snapshot.load(Table::Changes, &separate)?)
    }

    /// Returns a record that must exist.
    pub(crate) fn record(&self, snapshot: &impl Snapshot) -> Result<Bytes, ReadError> {
        let missing = || CorruptRow::new(Table::History, self.row_key, LayoutError::Missing).into();
        self.record_if_kept(snapshot)?.ok_or_else(missing)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::state::{Engine, MemoryEngine};

    #[test]
    fn only_a_long_value_in_format_7_is_stored_separately() {
        for (value_bytes, may_be_separate, is_separate) in [(127, true, false), (128, true, true), (128, false, false)]
        {
            let (engine, mut row_key, mut record) = (MemoryEngine::new(), Vec::new(), Vec::new());
            layout::history_key(b"k", 9, &mut row_key);
            let header = RecordHeader { mod_revision: 5, create_revision: 2, version: 3, lease: 0 };
            header.encode(&vec![7; value_bytes], &mut record);
            let (record, mut batch) = (Bytes::from(record), engine.batch(0));
            Superseded {
                row_key: row_key.clone(),
                record: record.clone(),
                mod_revision: 5,
                change: (9, 4),
                may_be_separate,
            }
            .write(&mut batch);
            engine.write(batch).unwrap();

            let stored = engine.load(Table::History, &row_key).unwrap().unwrap();
            assert_eq!(stored, if is_separate { &[2, 0, 0, 0, 0, 0, 0, 0, 5, 0, 0, 0, 4][..] } else { &record[..] });
            let row = HistoryRow::decode(&row_key, &stored).unwrap();
            assert_eq!((row.mod_revision, row.record(&engine.snapshot())), (5, Ok(record)));
            engine.discard(8);
            assert!(row.record(&engine.snapshot()).is_ok());
            engine.discard(9);
            assert_eq!(row.record_if_kept(&engine.snapshot()).unwrap().is_none(), is_separate);
        }
    }

    #[test]
    fn a_reference_of_the_wrong_length_is_damage() {
        assert!(HistoryRow::decode(&[0; 10], &[REFERENCE_FORMAT; REFERENCE_BYTES - 1]).is_err());
    }
}
