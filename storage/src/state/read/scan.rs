//! A scan: a range of keys at one revision, read in parts.
//!
//! Each part is copied from a snapshot of its own, at the scan's revision. History makes the parts
//! consistent: if a key changes between two parts, the second part finds its old value in
//! `history`. So a slow client keeps no snapshot open and no more than one part in memory. A scan
//! may be stored, sent to another thread, or dropped at any time.
//!
//! A scan pins its revision (`pin`): if a compaction passes that revision, this node keeps the rows
//! that the scan still has to read. The pin lasts only for a limited time. Once
//! [`PIN_TIME_MAX`](crate::state::PIN_TIME_MAX) has elapsed since the compaction, the scan may fail
//! with [`ReadError::Compacted`].
//!
//! A filter on revisions is applied while reading. The number of pairs that are read for one part
//! is limited too, so the part's snapshot is short-lived even if no pair passes the filter.

use super::pin::Pin;
use super::reader::StateReader;
use crate::payload::KeyRange;
use crate::state::engine::Engine;
use crate::state::engine::rocks::RocksEngine;
use crate::state::error::ReadError;
use crate::state::range::RevisionFilter;
use crate::state::tables::layout::{KeyValue, RECORD_HEADER_BYTES, RecordHeader};
use crate::state::tables::thresholds::Thresholds;
use bytes::Bytes;
use std::collections::VecDeque;
use std::iter::FusedIterator;
use std::ops::ControlFlow;

/// A scan without values has this many times as many pairs in a part. Its pairs are small, and each
/// part has to seek in every file.
const KEYS_ONLY_FACTOR: usize = 8;
/// A part ends once it has this many bytes, so it can exceed them by one pair.
const PART_BYTES: usize = 1 << 20;

/// Options of a scan.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ScanOptions {
    /// The first key, inclusive.
    pub start: Bytes,
    /// The end, exclusive; `None` for the end of the key space.
    pub end: Option<Bytes>,
    /// Read from the last key to the first.
    pub reverse: bool,
    /// The maximum number of key-value pairs to return.
    pub limit: Option<u64>,
    /// Leave the values out.
    pub keys_only: bool,
    /// The revision to read; `None` for the newest one.
    pub revision: Option<u64>,
    /// Returns only keys whose revisions match this filter. The limit counts only matching keys.
    pub filter: RevisionFilter,
}

/// Key-value pairs in key order, or in reverse. Ends after the first error.
#[derive(Debug)]
pub struct Scan<E: Engine = RocksEngine> {
    /// Keeps the rows that are still to be read.
    pin: Pin<E>,
    left: ScanOptions,
    part: VecDeque<KeyValue>,
    /// Whether the next part is known to begin with a pair that passes the filter.
    is_pair_ahead: bool,
    complete: bool,
    limited: bool,
    /// Whether the first part has been read. A scan with a second part is large, and its blocks
    /// should not displace others from the cache.
    in_bulk: bool,
    part_pairs_max: usize,
    part_rows_max: usize,
}

/// Collects the pairs of one part.
struct PartBuilder<'a> {
    pairs: &'a mut VecDeque<KeyValue>,
    options: &'a ScanOptions,
    pairs_max: usize,
    visited_max: usize,
    bytes: usize,
    visited: usize,
    /// The start of the next part, if there is one.
    rest: Option<Bytes>,
    /// Whether the key in `rest` passes the filter.
    has_more_pairs: bool,
}

impl PartBuilder<'_> {
    fn offer(&mut self, key: &[u8], header: RecordHeader, value: &[u8]) -> ControlFlow<()> {
        let is_wanted = self.options.filter.admits(header.mod_revision, header.create_revision);
        let is_full = self.pairs.len() >= self.pairs_max || self.bytes >= PART_BYTES;
        if (is_wanted && is_full) || self.visited >= self.visited_max {
            self.has_more_pairs = is_wanted;
            self.rest = Some(Bytes::copy_from_slice(key));
            return ControlFlow::Break(());
        }
        self.visited += 1;
        if is_wanted {
            let kept = if self.options.keys_only { &[][..] } else { value };
            self.bytes += key.len() + kept.len();
            self.pairs.push_back(KeyValue::new(Bytes::copy_from_slice(key), header, Bytes::copy_from_slice(kept)));
        }
        ControlFlow::Continue(())
    }
}

impl<E: Engine> Scan<E> {
    pub(crate) fn start(reader: &StateReader<E>, options: ScanOptions) -> Result<Scan<E>, ReadError> {
        let Thresholds { part_pairs_max, part_rows_max, .. } = reader.thresholds();
        let mut scan = Scan {
            pin: reader.pin(options.revision)?,
            left: options,
            part: VecDeque::new(),
            is_pair_ahead: false,
            complete: false,
            limited: false,
            in_bulk: false,
            part_pairs_max,
            part_rows_max,
        };
        scan.read_part()?;
        Ok(scan)
    }

    /// The revision of the returned pairs.
    #[must_use]
    pub fn revision(&self) -> u64 {
        self.pin.revision()
    }

    /// Counts the keys of a range at the scan's revision. The range may differ from the scan's
    /// range.
    pub fn count_range(&self, range: KeyRange<'_>) -> Result<u64, ReadError> {
        self.pin.count(range)
    }

    /// Whether the limit left pairs out. Known once the last pair has been returned.
    #[must_use]
    pub fn limited(&self) -> bool {
        self.limited
    }

    /// Whether another pair follows. If the last part has ended at such a pair, its value is not read yet.
    pub fn has_next(&mut self) -> Result<bool, ReadError> {
        if self.is_pair_ahead && !self.complete {
            return Ok(true);
        }
        self.fill()?;
        Ok(!self.part.is_empty())
    }

    /// Reads parts until one of them has a pair, or the scan ends.
    fn fill(&mut self) -> Result<(), ReadError> {
        while self.part.is_empty() && !self.complete {
            if let Err(error) = self.read_part() {
                self.part.clear();
                self.complete = true;
                return Err(error);
            }
        }
        Ok(())
    }

    fn read_part(&mut self) -> Result<(), ReadError> {
        let Scan { pin, left, part, is_pair_ahead, complete, limited, in_bulk, part_pairs_max, part_rows_max } = self;
        let limit = left.limit.map_or(usize::MAX, |limit| usize::try_from(limit).unwrap_or(usize::MAX));
        let pairs_max = limit.min(*part_pairs_max * if left.keys_only { KEYS_ONLY_FACTOR } else { 1 });
        let mut builder = PartBuilder {
            pairs: part,
            options: left,
            pairs_max,
            visited_max: *part_rows_max,
            bytes: 0,
            visited: 0,
            rest: None,
            has_more_pairs: false,
        };
        let range = KeyRange { start: &left.start, end: left.end.as_deref() };
        let mut visit = |key: &[u8], header, record: &[u8]| builder.offer(key, header, &record[RECORD_HEADER_BYTES..]);
        pin.walk(range, left.reverse, *in_bulk, &mut visit)?;
        let PartBuilder { rest: next_key, has_more_pairs, .. } = builder;
        *in_bulk = true;
        *is_pair_ahead = has_more_pairs;
        *complete = next_key.is_none();
        if let Some(limit) = &mut left.limit {
            *limit -= part.len() as u64;
            // If the part ended for another reason, the next part will tell whether a pair follows.
            *limited = *limit == 0 && has_more_pairs;
            *complete |= *limited;
        }
        if let Some(key) = next_key {
            if left.reverse {
                left.end = Some([&key[..], &[0]].concat().into());
            } else {
                left.start = key;
            }
        }
        Ok(())
    }
}

impl<E: Engine> Iterator for Scan<E> {
    type Item = Result<KeyValue, ReadError>;

    fn next(&mut self) -> Option<Self::Item> {
        self.fill().map(|()| self.part.pop_front()).transpose()
    }
}

impl<E: Engine> FusedIterator for Scan<E> {}
