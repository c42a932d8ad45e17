//! The keys that a run of log entries has loaded or changed, and range reads that include these
//! keys.
//!
//! The engine holds the state before the run. The overlay holds the keys that the run has loaded or
//! changed since, with `None` for a key that does not exist. An entry in the overlay takes
//! precedence over the engine.
//!
//! Loaded values stay in memory up to a limit on their total size. Beyond that limit, the overlay
//! keeps only a value's header and length. The value itself is read on demand from the engine,
//! where it remains until the run is written. A run over large values therefore takes no more
//! memory than a run over small values, and has the same result.
//!
//! The run also creates revisions itself, and neither the engine nor the overlay has the values of
//! keys at those revisions. [`Superseded`] keeps these values, but only if a command in the run
//! reads at an explicit revision, which is rare.

use super::super::engine::{Cursor, Engine, Snapshot, Table};
use super::super::error::{CorruptRow, ReadError, StateError};
use super::super::range::Pair;
use super::super::work::rows_of;
use crate::payload::{KeyRange, RangeLimits};
use crate::state::read::walk::{self, At};
use crate::state::tables::layout::{KeyValue, LayoutError, RECORD_HEADER_BYTES, RecordHeader};
use bytes::Bytes;
use std::borrow::Cow;
use std::collections::BTreeMap;
use std::ops::{Bound, ControlFlow, Deref};

/// The state of a key during a run.
#[derive(Clone)]
pub(super) struct Slot<'a> {
    pub(super) header: RecordHeader,
    pub(super) value: SlotValue<'a>,
}

#[derive(Clone)]
pub(super) enum SlotValue<'a> {
    /// The whole record, loaded from the engine.
    Stored(Bytes),
    /// The length of a value that is not in memory and must be read from its record in `current`.
    InEngine(usize),
    /// The value in the log entry of a put earlier in the run.
    Logged(&'a [u8]),
    /// The key's previous value, which a put earlier in the run has kept.
    Kept(Bytes),
}

/// Bytes that are either borrowed or shared.
pub(super) enum CowBytes<'b> {
    Borrowed(&'b [u8]),
    Shared(Bytes),
}

impl CowBytes<'_> {
    /// Copies the bytes only if they are borrowed.
    fn into_bytes(self) -> Bytes {
        match self {
            CowBytes::Borrowed(bytes) => Bytes::copy_from_slice(bytes),
            CowBytes::Shared(bytes) => bytes,
        }
    }
}

impl Deref for CowBytes<'_> {
    type Target = [u8];

    fn deref(&self) -> &[u8] {
        match self {
            CowBytes::Borrowed(bytes) => bytes,
            CowBytes::Shared(bytes) => bytes,
        }
    }
}

impl<'a> Slot<'a> {
    pub(super) fn value_bytes(&self) -> usize {
        match &self.value {
            SlotValue::Stored(record) => record.len() - RECORD_HEADER_BYTES,
            SlotValue::InEngine(bytes) => *bytes,
            SlotValue::Logged(value) => value.len(),
            SlotValue::Kept(value) => value.len(),
        }
    }

    /// The value, read from the engine if it is not in memory.
    pub(super) fn value<E: Engine>(&self, engine: &E, key: &[u8]) -> Result<CowBytes<'_>, StateError> {
        match self.value_in_memory() {
            Some(value) => Ok(CowBytes::Borrowed(value)),
            None => Ok(CowBytes::Shared(load_from_engine(engine, key, self.value_bytes())?)),
        }
    }

    /// The value, if it is in memory.
    fn value_in_memory(&self) -> Option<&[u8]> {
        match &self.value {
            SlotValue::Stored(record) => Some(&record[RECORD_HEADER_BYTES..]),
            SlotValue::InEngine(_) => None,
            SlotValue::Logged(value) => Some(value),
            SlotValue::Kept(value) => Some(value),
        }
    }

    /// The value for a put that keeps it.
    pub(super) fn kept_value(&self) -> SlotValue<'a> {
        match &self.value {
            SlotValue::Stored(record) => SlotValue::Kept(record.slice(RECORD_HEADER_BYTES..)),
            SlotValue::InEngine(bytes) => SlotValue::InEngine(*bytes),
            SlotValue::Logged(value) => SlotValue::Logged(value),
            SlotValue::Kept(value) => SlotValue::Kept(value.clone()),
        }
    }

    pub(super) fn key_value<E: Engine>(&self, engine: &E, key: &[u8]) -> Result<KeyValue, StateError> {
        let value = match &self.value {
            SlotValue::Stored(record) => record.slice(RECORD_HEADER_BYTES..),
            SlotValue::Kept(value) => value.clone(),
            SlotValue::InEngine(_) | SlotValue::Logged(_) => self.value(engine, key)?.into_bytes(),
        };
        Ok(KeyValue::new(Bytes::copy_from_slice(key), self.header, value))
    }
}

/// Reads a value that is not in memory.
fn load_from_engine<E: Engine>(engine: &E, key: &[u8], bytes: usize) -> Result<Bytes, StateError> {
    let corrupt = |cause| CorruptRow::new(Table::Current, key, cause);
    let record = engine.load(Table::Current, key)?.ok_or_else(|| corrupt(LayoutError::Missing))?;
    if record.len() != RECORD_HEADER_BYTES + bytes {
        return Err(corrupt(LayoutError::Short { bytes: record.len() }).into());
    }
    Ok(record.slice(RECORD_HEADER_BYTES..))
}

/// The keys that a run has loaded or changed, with `None` for keys that do not exist.
pub(super) struct Overlay<'a> {
    slots: BTreeMap<Cow<'a, [u8]>, Option<Slot<'a>>>,
    /// Bytes of loaded records that may still be kept in memory.
    remaining_bytes: usize,
    /// Approximate bytes of memory for the keys that were found in ranges.
    learned_bytes: usize,
}

impl<'a> Overlay<'a> {
    /// Creates an empty overlay that keeps up to `held_bytes_max` bytes of loaded records in
    /// memory.
    pub(super) fn new(held_bytes_max: usize) -> Overlay<'a> {
        Overlay { slots: BTreeMap::new(), remaining_bytes: held_bytes_max, learned_bytes: 0 }
    }

    /// Adds a key that is not in the overlay yet, with its record from the engine.
    pub(super) fn load(&mut self, key: Cow<'a, [u8]>, record: Option<CowBytes<'_>>) -> Result<(), CorruptRow> {
        let slot = match record {
            None => None,
            Some(record) => {
                let header = RecordHeader::decode(&record);
                let header = header.map_err(|cause| CorruptRow::new(Table::Current, &key, cause))?;
                let value = match self.remaining_bytes.checked_sub(record.len()) {
                    Some(remaining_bytes) => {
                        self.remaining_bytes = remaining_bytes;
                        SlotValue::Stored(record.into_bytes())
                    }
                    None => SlotValue::InEngine(record.len() - RECORD_HEADER_BYTES),
                };
                Some(Slot { header, value })
            }
        };
        self.slots.insert(key, slot);
        Ok(())
    }

    /// Adds a key that was found in a range or a lease, with its record in the engine.
    pub(super) fn learn(&mut self, key: Vec<u8>, record: Option<CowBytes<'_>>) -> Result<(), CorruptRow> {
        self.learned_bytes += key.len() + SLOT_BYTES;
        self.load(Cow::Owned(key), record)
    }

    /// Approximate bytes of memory for the keys added by [`learn`](Overlay::learn), without values.
    pub(super) fn learned_bytes(&self) -> usize {
        self.learned_bytes
    }

    pub(super) fn knows(&self, key: &[u8]) -> bool {
        self.slots.contains_key(key)
    }

    /// Returns the state of a loaded key.
    ///
    /// # Panics If the key is not loaded. A run loads each key before a command touches it.
    pub(super) fn slot(&self, key: &[u8]) -> Option<&Slot<'a>> {
        self.slots.get(key).expect(LOADED_BEFORE).as_ref()
    }

    /// Returns the state of a loaded key for modification.
    ///
    /// # Panics
    /// Like [`slot`](Overlay::slot).
    pub(super) fn slot_mut(&mut self, key: &[u8]) -> &mut Option<Slot<'a>> {
        self.slots.get_mut(key).expect(LOADED_BEFORE)
    }

    /// Returns the loaded keys of a range, in key order.
    pub(super) fn range<'s>(
        &'s self,
        range: KeyRange<'_>,
    ) -> impl Iterator<Item = (&'s Cow<'a, [u8]>, Option<&'s Slot<'a>>)> + use<'s, 'a> {
        self.slots.range::<[u8], _>(bounds(range)).map(|(key, slot)| (key, slot.as_ref()))
    }
}

/// Approximate memory overhead per key: a slot, a change, and rows in the batch.
const SLOT_BYTES: usize = 256;

const LOADED_BEFORE: &str = "a key is loaded before a command touches it";

/// For each key, its states at the revisions of this run. Each state is paired with the revision
/// that superseded it, in ascending order.
pub(super) type Superseded<'a> = BTreeMap<Cow<'a, [u8]>, Vec<(u64, Option<Slot<'a>>)>>;

pub(super) fn bounds(range: KeyRange<'_>) -> (Bound<&[u8]>, Bound<&[u8]>) {
    (Bound::Included(range.start), range.end.map_or(Bound::Unbounded, Bound::Excluded))
}

/// A deleted key counts as one additional key per this many bytes of its name. This constant is
/// part of format 4, because it affects outcomes.
const LONG_KEY_BYTES: usize = 256;

/// An overwritten or deleted value counts as one additional key per this many bytes, because moving
/// it to history delays all later commands. So a command that may delete a hundred thousand keys
/// moves at most 100 MiB. This constant is part of format 4, because it affects outcomes.
const MOVED_BYTES_PER_KEY: usize = 1 << 10;

/// A value that is only read counts as one additional key per this many bytes. This constant is
/// part of format 4, because it affects outcomes.
const READ_BYTES_PER_KEY: usize = 4 << 10;

/// The number of keys that a value counts for when it moves to history.
pub(super) fn moved_keys(value_bytes: usize) -> u64 {
    (value_bytes / MOVED_BYTES_PER_KEY) as u64
}

/// The number of keys that one command has read and deleted, and the number of bytes that are kept
/// for its response.
#[derive(Default)]
pub(super) struct RangeSize {
    keys: u64,
    bytes: u64,
}

impl RangeSize {
    /// Counts a key that is read, with its value.
    pub(super) fn add_read(&mut self, value_bytes: usize) {
        self.keys += 1 + (value_bytes / READ_BYTES_PER_KEY) as u64;
    }

    /// Counts a key-value pair that is kept for the response.
    pub(super) fn add_kept(&mut self, key_bytes: usize, value_bytes: usize) {
        self.bytes += (key_bytes + value_bytes) as u64;
    }

    /// Counts a key that is deleted, and possibly returned. Several copies of the key are in memory
    /// until the run is written, so a long key counts as several.
    pub(super) fn add_deleted(&mut self, key_bytes: usize, value_bytes: usize, returned: bool) {
        if returned {
            self.add_kept(key_bytes, value_bytes);
        }
        self.keys += 1 + (key_bytes / LONG_KEY_BYTES) as u64;
        self.add_moved(value_bytes);
    }

    /// Counts a value that moves to history because it is overwritten or deleted.
    pub(super) fn add_moved(&mut self, value_bytes: usize) {
        self.keys += moved_keys(value_bytes);
    }

    pub(super) fn fits(&self, limits: RangeLimits) -> bool {
        self.keys <= u64::from(limits.keys_max) && self.bytes <= limits.bytes_max
    }
}

/// Calls `visit` with every key-value pair of the range in key order, until it breaks. The pairs
/// are those of the engine at `at`, except for keys in `known`, which must be in key order. Returns
/// the number of rows read from the engine; long rows count as several.
pub(super) fn merge<'k, 's: 'k, E: Engine>(
    engine: &E,
    range: KeyRange<'_>,
    at: At,
    known: impl Iterator<Item = (&'k [u8], Option<&'k Slot<'s>>)>,
    visit: &mut dyn FnMut(Pair<'_>) -> ControlFlow<()>,
) -> Result<u64, StateError> {
    let mut known = known.peekable();
    let snapshot = engine.snapshot();
    let mut is_over = false;
    let walked = walk::walk(&snapshot, range, false, at, None, &mut |key, header, record| {
        while let Some((before, slot)) = known.next_if(|(before, _)| *before < key) {
            if let Some(slot) = slot
                && visit(pair(before, slot)).is_break()
            {
                is_over = true;
                return ControlFlow::Break(());
            }
        }
        let stored = &record[RECORD_HEADER_BYTES..];
        let flow = match known.next_if(|(same, _)| *same == key) {
            // If the value is not in memory, the engine's record has it.
            Some((_, Some(slot))) => {
                visit(Pair { key, header: slot.header, value: slot.value_in_memory().unwrap_or(stored) })
            }
            Some((_, None)) => ControlFlow::Continue(()),
            None => visit(Pair { key, header, value: stored }),
        };
        is_over = flow.is_break();
        flow
    });
    let rows_read = walked.map_err(|error| match error {
        ReadError::Engine(error) => StateError::Engine(error),
        ReadError::Corrupt(row) => StateError::Corrupt(row),
        ReadError::Compacted { .. } | ReadError::Future { .. } | ReadError::TooLarge(_) | ReadError::GivenUp => {
            unreachable!("a walk leaves it to its caller which revisions can be read, and how much")
        }
    })?;
    if !is_over {
        for (key, slot) in known {
            if let Some(slot) = slot
                && visit(pair(key, slot)).is_break()
            {
                break;
            }
        }
    }
    Ok(rows_read)
}

/// Returns the key-value pair for a key that is in the overlay but not in the engine.
fn pair<'p>(key: &'p [u8], slot: &'p Slot<'_>) -> Pair<'p> {
    let value = slot.value_in_memory().expect("a value that is not in memory is in the engine");
    Pair { key, header: slot.header, value }
}

/// The result of [`load_range`].
pub(super) struct RangeLoad {
    pub(super) fits: bool,
    /// Rows read from the engine. Long rows count as several.
    pub(super) rows_read: u64,
}

/// Loads the rest of the range from the engine into the overlay, until `size` exceeds the limits.
/// `size` counts all keys of the range, and their values if they are `returned`.
pub(super) fn load_range<E: Engine>(
    engine: &E,
    overlay: &mut Overlay<'_>,
    range: KeyRange<'_>,
    returned: bool,
    limits: RangeLimits,
    size: &mut RangeSize,
) -> Result<RangeLoad, StateError> {
    for (key, slot) in overlay.range(range) {
        if let Some(slot) = slot {
            size.add_deleted(key.len(), slot.value_bytes(), returned);
        }
    }
    let snapshot = engine.snapshot();
    let mut cursor = snapshot.cursor(Table::Current, range.start, range.end);
    cursor.seek_first();
    let mut rows_read = 0;
    while size.fits(limits)
        && let Some((key, record)) = cursor.item()
    {
        rows_read += rows_of(record.len());
        if !overlay.knows(key) {
            size.add_deleted(key.len(), record.len().saturating_sub(RECORD_HEADER_BYTES), returned);
            // Check before copying, because this row may exceed the limits.
            if size.fits(limits) {
                overlay.learn(key.to_vec(), Some(CowBytes::Borrowed(record)))?;
            }
        }
        cursor.next();
    }
    cursor.check()?;
    Ok(RangeLoad { fits: size.fits(limits), rows_read })
}
