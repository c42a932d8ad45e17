//! Rows in memory. The small rows of many batches share one allocation. A large value has its own
//! allocation, which it keeps when it moves from `current` to history.

use crate::state::engine::{Batch, SHARED_BYTES_MIN, Table};
use bytes::{Bytes, BytesMut};

/// All chunks have the same size, so that the allocator can reuse the chunks of an old layer for
/// the next layer.
const CHUNK_BYTES: usize = 64 << 10;
/// The number of rows that are [prefetched](prefetch) together, and the bytes prefetched per row.
pub(super) const PREFETCHED_ROWS: usize = 16;
const PREFETCHED_BYTES: usize = 512;
const CACHE_LINE_BYTES: usize = 64;

/// A key with its value, or its deletion.
#[derive(Debug, Clone)]
pub struct Row {
    /// The key, then the value unless it is large.
    data: Bytes,
    /// Boxed, because most layers consist of many small rows.
    large_value: Option<Box<Bytes>>,
    key_bytes: u32,
    is_deleted: bool,
    /// Whether the key did not exist before this row. In a layer: before its first row in that layer.
    pub(super) is_new: bool,
}

impl Row {
    /// The key.
    #[must_use]
    pub fn key(&self) -> &[u8] {
        &self.data[..self.key_bytes as usize]
    }

    /// The value; `None` if the key is deleted.
    #[must_use]
    pub fn value(&self) -> Option<&[u8]> {
        let value = self.large_value.as_ref().map_or(&self.data[self.key_bytes as usize..], |value| &value[..]);
        (!self.is_deleted).then_some(value)
    }

    /// Bytes of key and value.
    #[must_use]
    pub fn bytes(&self) -> usize {
        self.data.len() + self.large_value.as_ref().map_or(0, |value| value.len())
    }

    /// Whether this row deletes a key that exists nowhere below its layer. Such a row hides nothing.
    pub(super) fn has_vanished(&self) -> bool {
        self.is_deleted && self.is_new
    }

    pub(super) fn shared_key(&self) -> Bytes {
        self.data.slice(..self.key_bytes as usize)
    }

    pub(super) fn shared_value(&self) -> Option<Bytes> {
        let small = || self.data.slice(self.key_bytes as usize..);
        (!self.is_deleted).then(|| self.large_value.as_deref().map_or_else(small, Bytes::clone))
    }
}

/// Reads a byte of each cache line, so that the processor waits for all of them at the same time.
/// Waiting for memory is most of the cost of a row.
pub(super) fn prefetch<'r>(rows: impl Iterator<Item = &'r Row> + Clone) {
    let lengths = rows.clone().fold(0, |all, row| all ^ row.data.len());
    let lines = |row: &'r Row| row.data[..row.data.len().min(PREFETCHED_BYTES)].iter().step_by(CACHE_LINE_BYTES);
    std::hint::black_box((lengths, rows.flat_map(lines).fold(0, |all, byte| all ^ byte)));
}

/// Iterates over rows that are scattered in memory, and prefetches them.
pub(in crate::state) fn prefetching<'r>(rows: &'r [&'r Row]) -> impl Iterator<Item = &'r Row> {
    rows.chunks(PREFETCHED_ROWS).inspect(|rows| prefetch(rows.iter().copied())).flatten().copied()
}

/// Sorts row numbers by key, and the rows of each key from oldest to newest. With `newest_only`,
/// returns only the newest row of each key.
pub(super) fn sort(rows: &[Row], numbers: impl Iterator<Item = u32> + Clone, newest_only: bool) -> Vec<u32> {
    let key = |number: u32| rows[number as usize].key();
    // Keys are scattered in memory. The first bytes in which they differ settle most comparisons.
    let common = numbers.clone().map(key).reduce(|a, b| &a[..a.iter().zip(b).take_while(|(a, b)| a == b).count()]);
    let start = |number| {
        let (rest, mut start) = (&key(number)[common.map_or(0, <[u8]>::len)..], [0; 16]);
        let length = rest.len().min(start.len());
        start[..length].copy_from_slice(&rest[..length]);
        (u128::from_be_bytes(start), number)
    };
    let mut sorted: Vec<_> = numbers.map(start).collect();
    sorted.sort_unstable_by_key(|(start, _)| *start);
    let mut numbers = Vec::with_capacity(sorted.len());
    for alike in sorted.chunk_by_mut(|a, b| a.0 == b.0) {
        alike.sort_unstable_by_key(|(_, number)| (key(*number), *number));
        let versions = alike.chunk_by(|a, b| newest_only && key(a.1) == key(b.1));
        numbers.extend(versions.filter_map(|versions| Some(versions.last()?.1)));
    }
    numbers
}

/// For each table, the unused remainder of the chunk that the last batch wrote to.
pub(super) type Spare = [BytesMut; Table::ALL.len()];

/// Writes that become visible together.
#[derive(Debug)]
pub struct LayeredBatch {
    pub(super) spare: Spare,
    pub(super) rows: Vec<(Table, Row)>,
}

impl LayeredBatch {
    fn push(&mut self, table: Table, key: &[u8], value: &[u8], large_value: Option<Bytes>, is_deleted: bool) {
        let key_bytes = u32::try_from(key.len()).expect("keys are limited far below 4 GiB");
        let (bytes, spare) = (key.len() + value.len(), &mut self.spare[table as usize]);
        let data = if bytes > CHUNK_BYTES / 16 {
            [key, value].concat().into()
        } else {
            if spare.capacity() < bytes {
                *spare = BytesMut::with_capacity(CHUNK_BYTES);
            }
            spare.extend_from_slice(key);
            spare.extend_from_slice(value);
            spare.split().freeze()
        };
        self.rows
            .push((table, Row { data, large_value: large_value.map(Box::new), key_bytes, is_deleted, is_new: false }));
    }
}

impl Batch for LayeredBatch {
    fn put(&mut self, table: Table, key: &[u8], value: &[u8]) {
        if value.len() < SHARED_BYTES_MIN {
            return self.push(table, key, value, None, false);
        }
        self.push(table, key, &[], Some(Bytes::copy_from_slice(value)), false);
    }

    fn delete(&mut self, table: Table, key: &[u8]) {
        self.push(table, key, &[], None, true);
    }

    fn put_shared(&mut self, table: Table, key: &[u8], value: Bytes) {
        if value.len() < SHARED_BYTES_MIN {
            return self.put(table, key, &value);
        }
        self.push(table, key, &[], Some(value), false);
    }

    fn mark_created(&mut self) {
        self.rows.last_mut().expect("a put precedes its mark").1.is_new = true;
    }
}
