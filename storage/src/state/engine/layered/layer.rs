//! One layer: the rows of each table in write order, and two indexes.
//!
//! Rows are only appended, so a snapshot is just the number of rows that it sees. An index points
//! to the newest row of a key, and each row links to the previous row of that key.
//!
//! The writer maintains a hash index of `current` and `meta`. Range readers build the ordered index
//! lazily: each reader adds the rows that are still missing from that index. A table that is never
//! scanned is therefore sorted only once, when it is flushed.
//!
//! A key that is created and deleted within one layer *vanishes*: it is not flushed, and it leaves
//! the ordered index once no snapshot can see it. Locks, elections and queues consist of such keys,
//! and their readers would otherwise have to skip all of them.

use super::row::{self, Row};
use crate::state::engine::Table;
use bytes::Bytes;
use hashbrown::hash_table::{Entry, HashTable};
use parking_lot::{Mutex, RwLock, RwLockReadGuard};
use std::collections::{BTreeMap, VecDeque};
use std::hash::{BuildHasher, Hasher, RandomState};
use std::ops::Bound;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

/// Approximate memory overhead per row, in addition to its key and value.
const ROW_BYTES: usize = 72;
/// A flush copies rows of `current` and `meta` into a batch, and RocksDB copies them again into its
/// memtable.
const FLUSH_COPIES: usize = 2;
/// For a batch with more rows, the hash index grows once in advance instead of many times.
const LARGE_BATCH_ROWS: usize = 100_000;
/// A row number that stands for no row.
const NO_ROW: u32 = u32::MAX;

/// A number of rows for each table.
pub(super) type Lengths = [u32; Table::ALL.len()];
pub(super) type Bounds<'a> = (Bound<&'a [u8]>, Bound<&'a [u8]>);

/// An append-only set of recent writes in memory, indexed by key.
#[derive(Debug, Default)]
pub(super) struct Layer {
    rows: RwLock<Rows>,
    /// Locked before `views` and `rows`, and never by a write.
    ordered: [RwLock<Ordered>; Table::ALL.len()],
    /// The rows that each open [`View`] sees. Locked before `rows`.
    views: Mutex<Vec<Lengths>>,
    /// The number of rows in each ordered index. It can be read while another thread sorts.
    ordered_rows: [AtomicUsize; Table::ALL.len()],
}

#[derive(Debug, Default)]
pub(super) struct Rows {
    tables: [Vec<Row>; Table::ALL.len()],
    hashed: [Index<HashTable<u32>>; Table::ALL.len()],
    /// Clients choose the keys, so the hash function must be unpredictable.
    hasher: RandomState,
    bytes: usize,
    /// Bytes of the newest rows in the hash indexes.
    newest_bytes: usize,
}

#[derive(Debug, Clone, Default)]
struct Index<Map> {
    newest: Map,
    /// For each row in the index, the previous row of the same key.
    older: Vec<u32>,
}

#[derive(Debug, Default)]
struct Ordered {
    index: Index<BTreeMap<Bytes, u32>>,
    /// The rows with which keys in the index have vanished, in ascending order.
    vanished: VecDeque<u32>,
}

/// The rows that a layer had at one moment. They can be read for as long as the view exists.
pub(super) struct View {
    layer: Arc<Layer>,
    pub(super) lengths: Lengths,
}

impl Drop for View {
    fn drop(&mut self) {
        let mut views = self.layer.views.lock();
        let position = views.iter().position(|lengths| *lengths == self.lengths).expect("each view is registered");
        views.swap_remove(position);
    }
}

impl<Map> Index<Map> {
    /// Follows the links from a key's newest row to its newest row among the first `visible` rows.
    fn visible(&self, mut number: u32, visible: u32) -> Option<usize> {
        while number >= visible {
            number = *self.older.get(number as usize)?;
        }
        Some(number as usize)
    }
}

impl Layer {
    /// Returns an empty layer with capacity for as many rows as this layer has, because growing
    /// would delay a write.
    pub(super) fn successor(&self) -> Layer {
        let (own, mut rows) = (self.rows(), Rows::default());
        let capacity = |length: usize| length + length / 8;
        for table in Table::ALL.map(|table| table as usize) {
            rows.tables[table].reserve(capacity(own.tables[table].len()));
            rows.hashed[table].newest = HashTable::with_capacity(capacity(own.hashed[table].newest.len()));
        }
        Layer { rows: RwLock::new(rows), ..Layer::default() }
    }

    pub(super) fn rows(&self) -> RwLockReadGuard<'_, Rows> {
        self.rows.read()
    }

    pub(super) fn lengths(&self) -> Lengths {
        self.rows().tables.each_ref().map(|rows| number(rows.len()))
    }

    pub(super) fn view(self: &Arc<Self>) -> View {
        let mut views = self.views.lock();
        let lengths = self.lengths();
        views.push(lengths);
        View { layer: self.clone(), lengths }
    }

    pub(super) fn bytes(&self) -> usize {
        self.rows().bytes
    }

    pub(super) fn keys(&self) -> usize {
        self.rows().hashed[Table::Current as usize].newest.len()
    }

    /// Appends rows, and returns the bytes of memory that the layer and its flush need.
    pub(super) fn append(&self, new: Vec<(Table, Row)>) -> usize {
        let mut rows = self.rows.write();
        if new.len() > LARGE_BATCH_ROWS {
            rows.reserve_keys(new.iter().filter(|(table, _)| *table == Table::Current).count());
        }
        new.into_iter().for_each(|(table, row)| rows.push(table, row));
        rows.bytes + FLUSH_COPIES * rows.newest_bytes
    }

    /// Prefetches the rows of these keys into the CPU cache.
    pub(super) fn prefetch(&self, table: Table, keys: &[&[u8]]) {
        let all = self.rows();
        let (rows, index) = (&all.tables[table as usize], &all.hashed[table as usize]);
        let mut likely = [None; row::PREFETCHED_ROWS];
        for (row, key) in likely.iter_mut().zip(keys) {
            *row = index.newest.find(hash(&all.hasher, key), |_| true).map(|it| &rows[*it as usize]);
        }
        row::prefetch(likely.iter().flatten().copied());
    }

    /// Looks a key up in the first `visible` rows. `Some(None)` if it is deleted there.
    pub(super) fn load(&self, table: Table, key: &[u8], visible: u32) -> Option<Option<Bytes>> {
        if !is_hashed(table) {
            let mut found = VecDeque::new();
            let visible = visible.min(self.lengths()[table as usize]);
            self.range(table, visible, (Bound::Included(key), Bound::Included(key)), false, 1, &mut found);
            return found.front().map(Row::shared_value);
        }
        let all = self.rows();
        let (rows, index) = (&all.tables[table as usize], &all.hashed[table as usize]);
        let newest = index.newest.find(hash(&all.hasher, key), |it| rows[*it as usize].key() == key)?;
        Some(rows[index.visible(*newest, visible)?].shared_value())
    }

    /// Appends the newest visible rows of the first `count` keys of a range, deletions included.
    /// `visible` must come from an open view, or include all rows.
    pub(super) fn range(
        &self,
        table: Table,
        visible: u32,
        bounds: Bounds<'_>,
        reverse: bool,
        count: usize,
        out: &mut VecDeque<Row>,
    ) {
        if visible == 0 || is_empty(bounds) {
            return;
        }
        let ordered = self.ordered(table, visible);
        let index = &ordered.index;
        let mut found = index.newest.range::<[u8], _>(bounds).filter_map(|(_, newest)| index.visible(*newest, visible));
        let found = std::iter::from_fn(|| if reverse { found.next_back() } else { found.next() });
        let all = self.rows();
        out.extend(found.take(count).map(|number| all.tables[table as usize][number].clone()));
    }

    /// The number of rows that a range read would first have to sort, or wait for another thread to
    /// sort.
    pub(super) fn unsorted_rows(&self, table: Table) -> usize {
        let ordered = self.ordered_rows[table as usize].load(Ordering::Acquire);
        self.rows().tables[table as usize].len() - ordered
    }

    /// The ordered index, with at least the first `visible` rows.
    fn ordered(&self, table: Table, visible: u32) -> RwLockReadGuard<'_, Ordered> {
        let lock = &self.ordered[table as usize];
        if let Some(ordered) = Some(lock.read()).filter(|ordered| ordered.index.older.len() >= visible as usize) {
            return ordered;
        }
        let mut ordered = lock.write();
        let Ordered { index, vanished } = &mut *ordered;
        let first = index.older.len();
        // Copied, so that the writer does not wait for the sorting.
        let new = self.rows().tables[table as usize][first..].to_vec();
        index.older.resize(first + new.len(), NO_ROW);
        for position in row::sort(&new, 0..number(new.len()), false).into_iter().map(|position| position as usize) {
            let older = index.newest.insert(new[position].shared_key(), number(first + position));
            index.older[first + position] = older.unwrap_or(NO_ROW);
        }
        vanished.extend((number(first)..).zip(&new).filter(|(_, row)| row.has_vanished()).map(|(number, _)| number));
        self.remove_vanished(table, &mut ordered);
        self.ordered_rows[table as usize].store(first + new.len(), Ordering::Release);
        drop(ordered);
        lock.read()
    }

    /// Removes the keys whose disappearance every view has seen. Later views see it too.
    fn remove_vanished(&self, table: Table, Ordered { index, vanished }: &mut Ordered) {
        let seen = self.views.lock().iter().map(|lengths| lengths[table as usize]).min().unwrap_or(u32::MAX);
        while let Some(number) = vanished.pop_front_if(|number| *number < seen) {
            let key = self.rows().tables[table as usize][number as usize].shared_key();
            // The key may have been created again.
            if index.newest.get(&key) == Some(&number) {
                index.newest.remove(&key);
            }
        }
    }
}

impl Rows {
    /// Returns a layer with only the tables whose keys are read one at a time. Those are all that a
    /// flushed layer is used for, and the others take most of the memory when keys are overwritten.
    pub(super) fn to_cache(&self) -> Layer {
        let mut cache = Rows { hashed: self.hashed.clone(), hasher: self.hasher.clone(), ..Rows::default() };
        for table in Table::ALL.into_iter().filter(|table| is_hashed(*table)) {
            cache.tables[table as usize].clone_from(&self.tables[table as usize]);
        }
        Layer { rows: RwLock::new(cache), ..Layer::default() }
    }

    /// The newest row of each key that has not vanished, in key order.
    pub(super) fn sorted(&self, table: Table) -> Vec<&Row> {
        let rows = &self.tables[table as usize];
        let numbers = if is_hashed(table) {
            let newest = self.hashed[table as usize].newest.iter().copied();
            row::sort(rows, newest.filter(|number| !rows[*number as usize].has_vanished()), false)
        } else {
            row::sort(rows, 0..number(rows.len()), true)
        };
        numbers.into_iter().map(|number| &rows[number as usize]).collect()
    }

    fn reserve_keys(&mut self, count: usize) {
        let (rows, index) = (&mut self.tables[Table::Current as usize], &mut self.hashed[Table::Current as usize]);
        rows.reserve(count);
        index.newest.reserve(count, |it| hash(&self.hasher, rows[*it as usize].key()));
    }

    fn push(&mut self, table: Table, mut row: Row) {
        let (rows, index) = (&mut self.tables[table as usize], &mut self.hashed[table as usize]);
        self.bytes += row.bytes() + ROW_BYTES;
        if is_hashed(table) {
            let (own, key) = (number(rows.len()), |it: &u32| rows[*it as usize].key());
            let hash = |key| hash(&self.hasher, key);
            let older = match index.newest.entry(hash(row.key()), |it| key(it) == row.key(), |it| hash(key(it))) {
                Entry::Occupied(newest) => std::mem::replace(newest.into_mut(), own),
                Entry::Vacant(vacant) => {
                    vacant.insert(own);
                    NO_ROW
                }
            };
            index.older.push(older);
            self.newest_bytes += row.bytes();
            if let Some(older) = rows.get(older as usize) {
                self.newest_bytes -= older.bytes();
                row.is_new = older.is_new;
            }
        }
        rows.push(row);
    }
}

/// Whether single keys of the table are read often.
fn is_hashed(table: Table) -> bool {
    matches!(table, Table::Current | Table::Meta)
}

fn hash(state: &RandomState, key: &[u8]) -> u64 {
    let mut hasher = state.build_hasher();
    hasher.write(key);
    hasher.finish()
}

fn number(position: usize) -> u32 {
    u32::try_from(position).expect("a layer is full long before")
}

/// Whether the range is empty. `BTreeMap::range` panics on some empty ranges.
fn is_empty(bounds: Bounds<'_>) -> bool {
    match bounds {
        (Bound::Unbounded, _) | (_, Bound::Unbounded) => false,
        (Bound::Included(first), Bound::Included(last)) => first > last,
        (Bound::Included(start) | Bound::Excluded(start), Bound::Included(end) | Bound::Excluded(end)) => start >= end,
    }
}
