//! Keeps the keys and headers of some ranges in memory, so that listing their keys does not read
//! their values. Values are stored with their keys, and Kubernetes lists the keys of every resource
//! once a minute.
//!
//! A scan that lists all keys of a range *fills* the index with what it has read. From the moment
//! before that scan chooses its revision, the writer records the newest state of every key of the
//! range that it touches. So the index is complete as far as the scan has come, and it stays
//! complete afterwards.
//!
//! The index has only the newest state of a key. A reader at an older revision learns which keys
//! have changed since, and reads those from `history`. For this purpose, a deleted key stays in the
//! index for a while.
//!
//! A fill ends early if the index is full. It does not evict other ranges, because a client that
//! lists several ranges in turn would then find none of them. A range is removed when it has not
//! been used for a long time, or when new keys need its memory.

use crate::payload::KeyRange;
use crate::state::tables::layout::RecordHeader;
use bytes::Bytes;
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::ops::Bound::{Excluded, Included, Unbounded};
use std::sync::Arc;

/// Approximate memory overhead per key.
const ENTRY_BYTES: usize = 128;
/// A key is in at most this many ranges, because the writer has to update each of them.
const OVERLAPS_MAX: usize = 3;

#[derive(Debug, Clone, Copy)]
struct Limits {
    bytes_max: usize,
    ranges_max: usize,
    /// A range is removed if this many lists in a row have not used it.
    unused_lists_max: u64,
    /// Deleted keys are removed once a range has more than this many, and they are a quarter of it.
    deleted_keys_min: usize,
    /// A read ends after this many bytes, because the writer waits for it.
    read_bytes_max: usize,
}

/// About 280,000 keys of 50 bytes, with room for them to grow by a third.
const LIMITS: Limits = Limits {
    bytes_max: 64 << 20,
    ranges_max: 64,
    unused_lists_max: 1024,
    deleted_keys_min: 1024,
    read_bytes_max: 1 << 20,
};

/// An in-memory index of the keys of recently listed ranges.
#[derive(Debug)]
pub(crate) struct KeyIndex {
    limits: Mutex<Limits>,
    ranges: Mutex<Ranges>,
}

#[derive(Debug)]
struct Ranges {
    /// The newest revision that the writer has recorded. The engine may be one run ahead.
    revision: u64,
    /// No fill begins before the writer has recorded this revision.
    fills_from: u64,
    all: Vec<IndexedRange>,
    /// The number of lists so far. It identifies fills, and serves as a clock.
    lists: u64,
}

#[derive(Debug)]
struct IndexedRange {
    id: u64,
    last_used: u64,
    start: Bytes,
    /// The end of the range that the scan asked for.
    end: Option<Bytes>,
    /// The end of the part that is complete.
    filled_to: Option<Bytes>,
    is_filling: bool,
    /// The oldest revision at which the range can be read.
    oldest_revision: u64,
    keys: BTreeMap<Box<[u8]>, Entry>,
    bytes: usize,
    deleted_keys: usize,
}

#[derive(Debug, Clone, Copy)]
enum Entry {
    Live(RecordHeader),
    /// The key does not exist at this revision or later. It may have been deleted earlier.
    Deleted(u64),
}

/// The keys at the start of a range.
#[derive(Debug)]
pub(crate) struct IndexedPart {
    /// The header is missing if the key has changed since the requested revision. Such a key may
    /// not have existed at that revision.
    pub(crate) keys: Vec<(Bytes, Option<RecordHeader>)>,
    /// The start of the rest of the range, if there is a rest.
    pub(crate) rest: Option<Bytes>,
    /// The number of keys that were read, including deleted keys that were skipped.
    pub(crate) visited: usize,
}

impl KeyIndex {
    /// Creates an empty index for a state that is at `revision`.
    pub(crate) fn new(revision: u64) -> KeyIndex {
        KeyIndex {
            limits: Mutex::new(LIMITS),
            ranges: Mutex::new(Ranges { revision, fills_from: 0, all: Vec::new(), lists: 0 }),
        }
    }

    /// Lowers the limit on the memory of the index.
    pub(crate) fn limit_bytes(&self, bytes_max: usize) {
        self.limits.lock().bytes_max = bytes_max.min(LIMITS.bytes_max);
    }

    fn limits(&self) -> Limits {
        *self.limits.lock()
    }

    /// Empties the index until a revision after `revision` is recorded.
    pub(crate) fn forget_through(&self, revision: u64) {
        let mut ranges = self.ranges.lock();
        ranges.all.clear();
        ranges.fills_from = revision + 1;
    }

    /// Records a run that has been written and has ended at `revision`. `touched` returns the new
    /// state of at least those keys of a range that the run has changed.
    pub(crate) fn record<'k, Keys: Iterator<Item = (&'k [u8], Option<RecordHeader>)>>(
        &self,
        revision: u64,
        touched: impl Fn(KeyRange<'_>) -> Keys,
    ) {
        let mut ranges = self.ranges.lock();
        if std::mem::replace(&mut ranges.revision, revision) == revision {
            return;
        }
        let mut free_bytes = self.limits().bytes_max.saturating_sub(ranges.bytes());
        ranges.all.retain_mut(|range| {
            let bytes_max = range.bytes + free_bytes;
            let fits = touched(range.tracked()).all(|(key, header)| {
                range.set(key, header.map_or(Entry::Deleted(revision), Entry::Live));
                range.bytes <= bytes_max
            });
            if fits && range.deleted_keys > self.limits().deleted_keys_min.max(range.keys.len() / 4) {
                range.forget_deleted_keys(revision);
            }
            free_bytes = bytes_max - if fits { range.bytes } else { 0 };
            fits
        });
    }

    /// Returns up to `keys_max` keys from the start of the range, or `None` if the index does not
    /// cover that start at `revision`.
    pub(crate) fn read(&self, range: KeyRange<'_>, revision: u64, keys_max: usize) -> Option<IndexedPart> {
        let Ranges { revision: newest, all, lists, .. } = &mut *self.ranges.lock();
        if revision > *newest || range.is_empty() {
            return None;
        }
        let indexed = all.iter_mut().find(|indexed| indexed.covers(range.start, revision))?;
        indexed.last_used = *lists;
        Some(indexed.read(range, revision, keys_max, self.limits().read_bytes_max))
    }

    /// Starts to index a range that is about to be listed, unless it is indexed already. The caller
    /// must choose the revision of its scan after this call.
    pub(crate) fn begin_fill(self: &Arc<Self>, range: KeyRange<'_>) -> Option<Fill> {
        self.remove_unused_ranges();
        let Ranges { revision, fills_from, all, lists } = &mut *self.ranges.lock();
        *lists += 1;
        if range.is_empty()
            || revision < fills_from
            || all.len() >= self.limits().ranges_max
            || all.iter().any(|indexed| indexed.makes_redundant(range))
            || all.iter().filter(|indexed| overlap(indexed.tracked(), range)).count() >= OVERLAPS_MAX
        {
            return None;
        }
        let start = Bytes::copy_from_slice(range.start);
        all.push(IndexedRange {
            id: *lists,
            last_used: *lists,
            start: start.clone(),
            end: range.end.map(Bytes::copy_from_slice),
            filled_to: Some(start),
            is_filling: true,
            oldest_revision: *revision,
            keys: BTreeMap::new(),
            bytes: 0,
            deleted_keys: 0,
        });
        Some(Fill { index: self.clone(), id: *lists })
    }

    fn remove_unused_ranges(&self) {
        let mut ranges = self.ranges.lock();
        let oldest_use = (ranges.lists + 1).saturating_sub(self.limits().unused_lists_max);
        let unused: Vec<_> = ranges.all.extract_if(.., |range| range.last_used < oldest_use).collect();
        // The writer should not wait while the keys are freed.
        drop(ranges);
        drop(unused);
    }
}

/// Adds the parts of one scan to the index. If it is dropped early, the range is removed.
#[derive(Debug)]
pub(crate) struct Fill {
    index: Arc<KeyIndex>,
    id: u64,
}

impl Fill {
    /// Adds all keys of the next part at `revision`. `rest` is the start of the part after it.
    /// Returns `None` once the fill has ended.
    pub(crate) fn add<'k>(
        self,
        revision: u64,
        keys: impl Iterator<Item = (&'k [u8], RecordHeader)> + Clone,
        rest: Option<Bytes>,
    ) -> Option<Fill> {
        let bytes: usize = keys.clone().map(|(key, _)| key.len() + ENTRY_BYTES).sum();
        let mut ranges = self.index.ranges.lock();
        // Leave room for new keys, which would otherwise evict the range at once.
        let fits = ranges.bytes() + bytes <= self.index.limits().bytes_max / 4 * 3;
        let range = ranges.all.iter_mut().find(|range| range.id == self.id && range.oldest_revision <= revision)?;
        if !fits {
            // The range keeps the part that is complete. Without such a part, it is removed.
            range.is_filling = range.filled_to.as_ref() == Some(&range.start);
            return None;
        }
        for (key, header) in keys {
            // Keep the writer's entry. If it is older than this scan, the writer is about to replace it.
            if !range.keys.contains_key(key) {
                range.set(key, Entry::Live(header));
            }
        }
        let is_filling = rest.is_some();
        (range.oldest_revision, range.is_filling) = (revision, is_filling);
        range.filled_to = rest.or_else(|| range.end.clone());
        drop(ranges);
        is_filling.then_some(self)
    }
}

impl Drop for Fill {
    fn drop(&mut self) {
        let mut ranges = self.index.ranges.lock();
        let position = ranges.all.iter().position(|range| range.id == self.id && range.is_filling);
        let _unfinished = position.map(|position| ranges.all.remove(position));
        drop(ranges);
    }
}

impl Ranges {
    fn bytes(&self) -> usize {
        self.all.iter().map(|range| range.bytes).sum()
    }
}

impl IndexedRange {
    fn covers(&self, key: &[u8], revision: u64) -> bool {
        revision >= self.oldest_revision && *self.start <= *key && self.filled_to.as_deref().is_none_or(|end| key < end)
    }

    /// The keys whose changes the writer records.
    fn tracked(&self) -> KeyRange<'_> {
        KeyRange { start: &self.start, end: if self.is_filling { &self.end } else { &self.filled_to }.as_deref() }
    }

    /// Whether a fill of `range` would repeat the fill of this range, even if that has ended early.
    fn makes_redundant(&self, range: KeyRange<'_>) -> bool {
        *self.start <= *range.start && overlap(self.tracked(), range) && ends_by(range.end, self.end.as_deref())
    }

    fn read(&self, range: KeyRange<'_>, revision: u64, keys_max: usize, bytes_max: usize) -> IndexedPart {
        let rest = self.filled_to.clone().filter(|filled_to| !ends_by(range.end, Some(filled_to)));
        let end = rest.as_deref().or(range.end).map_or(Unbounded, Excluded);
        let (mut keys, mut visited, mut bytes) = (Vec::new(), 0, 0);
        for (key, entry) in self.keys.range::<[u8], _>((Included(range.start), end)) {
            if visited == keys_max || bytes >= bytes_max {
                return IndexedPart { keys, rest: Some(Bytes::copy_from_slice(key)), visited };
            }
            (visited, bytes) = (visited + 1, bytes + key.len());
            let header = match *entry {
                Entry::Live(header) => Some(header).filter(|header| header.mod_revision <= revision),
                Entry::Deleted(since) if since > revision => None,
                Entry::Deleted(_) => continue,
            };
            keys.push((Bytes::copy_from_slice(key), header));
        }
        IndexedPart { keys, rest, visited }
    }

    fn set(&mut self, key: &[u8], entry: Entry) {
        self.deleted_keys += usize::from(entry.is_deleted());
        if let Some(old) = self.keys.get_mut(key) {
            self.deleted_keys -= usize::from(std::mem::replace(old, entry).is_deleted());
        } else {
            self.bytes += key.len() + ENTRY_BYTES;
            self.keys.insert(key.into(), entry);
        }
    }

    /// Without its deleted keys, the range can no longer be read or filled at older revisions.
    fn forget_deleted_keys(&mut self, revision: u64) {
        self.keys.retain(|key, entry| {
            self.bytes -= if entry.is_deleted() { key.len() + ENTRY_BYTES } else { 0 };
            !entry.is_deleted()
        });
        (self.deleted_keys, self.oldest_revision) = (0, revision);
    }
}

impl Entry {
    fn is_deleted(self) -> bool {
        matches!(self, Entry::Deleted(_))
    }
}

/// Whether `end` is at or before `limit`. `None` stands for the end of the key space.
fn ends_by(end: Option<&[u8]>, limit: Option<&[u8]>) -> bool {
    limit.is_none_or(|limit| end.is_some_and(|end| end <= limit))
}

fn overlap(one: KeyRange<'_>, other: KeyRange<'_>) -> bool {
    one.end.is_none_or(|end| other.start < end) && other.end.is_none_or(|end| one.start < end)
}

#[cfg(test)]
mod tests;
