//! The interface between the state machine and an ordered key-value engine.
//!
//! An engine has four tables of byte strings in key order, batches that are atomic *across* tables,
//! and snapshots. It separates "written" from "durable": a crash may lose everything written since
//! the last flush. The engine then loses all batches after some point; it never loses part of a
//! batch, or a batch that precedes a surviving batch. Only rows of `history` and `changes` may
//! survive when the rest of their batch is lost. Replaying the Raft log restores the lost writes.
//!
//! There are two engines: [`RocksEngine`](super::RocksEngine) for the disk, and
//! [`MemoryEngine`](super::MemoryEngine) for the simulator.

pub(crate) mod disk_reads;
pub(crate) mod layered;
pub(crate) mod memory;
pub(crate) mod rocks;
pub(super) mod throttle;

use bytes::Bytes;
use std::fmt::Debug;
use std::path::PathBuf;
use thiserror::Error;

/// The maximum number of deleted or overwritten rows that a cursor with a skip limit skips at a
/// time. That takes about a millisecond.
pub(super) const SKIPPED_ROWS_MAX: u64 = 10_000;

/// A value of this size has an allocation of its own wherever it is in memory. It is therefore shared
/// instead of being copied.
pub(super) const SHARED_BYTES_MIN: usize = 1 << 10;

/// The tables. [`content_hash`](super::StateReader::content_hash) reads them in this order.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
#[repr(u8)]
pub enum Table {
    /// Metadata about the state as a whole: format, cluster, position and membership.
    Meta = 0,
    /// The latest value of each key.
    Current = 1,
    /// Values that were overwritten or deleted, until they are compacted.
    History = 2,
    /// The keys that each revision changed.
    Changes = 3,
}

impl Table {
    /// All tables, in order.
    pub const ALL: [Table; 4] = [Table::Meta, Table::Current, Table::History, Table::Changes];
}

/// An ordered key-value engine with one writer and any number of readers.
pub trait Engine: Send + Sync + 'static {
    /// A consistent view of all tables.
    type Snapshot<'a>: Snapshot
    where
        Self: 'a;
    /// Writes that become visible together.
    type Batch<'a>: Batch
    where
        Self: 'a;

    /// Returns a consistent view of all tables as they are written now.
    fn snapshot(&self) -> Self::Snapshot<'_>;

    /// Reads one current value.
    fn load(&self, table: Table, key: &[u8]) -> Result<Option<Bytes>, EngineError>;

    /// Reads the values of many keys, which must be ascending and distinct. Returns them in the
    /// same order.
    fn load_many(&self, table: Table, keys: &[&[u8]]) -> Result<Vec<Option<Bytes>>, EngineError> {
        keys.iter().map(|key| self.load(table, key)).collect()
    }

    /// Announces that the caller is about to load these keys of `current`, in this order. An engine
    /// may begin to read them in the background.
    fn prefetch(&self, _keys: &[&[u8]]) {}

    /// Reads one value as it would be after a crash at this moment.
    fn load_durable(&self, table: Table, key: &[u8]) -> Result<Option<Bytes>, EngineError>;

    /// Returns an empty batch, with capacity for about `bytes_hint` bytes.
    fn batch(&self, bytes_hint: usize) -> Self::Batch<'_>;

    /// Makes everything in the batch visible at once. Durable only after a flush.
    fn write(&self, batch: Self::Batch<'_>) -> Result<(), EngineError>;

    /// Counts the deleted and overwritten rows that this thread's reads have skipped so far:
    /// skipping them takes time too. Zero for an engine that keeps no such rows.
    fn skipped_rows(&self) -> u64 {
        0
    }

    /// Makes everything written so far durable; with `wait` false, only starts the flush.
    fn flush(&self, wait: bool) -> Result<(), EngineError>;

    /// Allows the engine to drop all rows that no read at `revision` or later needs (`reclaim`). It
    /// may do so at any time, and in snapshots too. The caller guarantees that no older revision is
    /// pinned (`pin`), and that no new read of one can begin, not even after a crash. The revision
    /// never goes back.
    fn discard(&self, _revision: u64) {}

    /// The revision of the last [`discard`](Engine::discard); zero if there was none, or if the
    /// engine drops nothing.
    fn discard_before(&self) -> u64 {
        0
    }
}

/// Writes that become visible together. The last write to a key wins.
pub trait Batch {
    /// Writes one value.
    fn put(&mut self, table: Table, key: &[u8], value: &[u8]);
    /// Deletes one key, which need not exist.
    fn delete(&mut self, table: Table, key: &[u8]);

    /// Like [`put`](Batch::put), but the engine may keep `value` instead of copying it. A value of
    /// 1 KiB or more must not be part of a much larger allocation.
    fn put_shared(&mut self, table: Table, key: &[u8], value: Bytes) {
        self.put(table, key, &value);
    }

    /// Declares that the key of the last put did not exist before that put. If the key is deleted
    /// soon, the engine then needs no tombstone.
    fn mark_created(&mut self) {}
}

/// A consistent view of all tables.
pub trait Snapshot {
    /// A position in one table.
    type Cursor<'a>: Cursor
    where
        Self: 'a;

    /// Returns the same view for a large read that happens once: the blocks it reads do not
    /// displace others from the cache.
    #[must_use]
    fn in_bulk(self) -> Self
    where
        Self: Sized,
    {
        self
    }

    /// Returns the same view for a read that must be quick. Its cursors fail, with an error that
    /// [`is_over_budget`](EngineError::is_over_budget), instead of skipping thousands of adjacent
    /// deleted rows. No effect on an engine that keeps no such rows.
    #[must_use]
    fn with_skip_limit(self) -> Self
    where
        Self: Sized,
    {
        self
    }

    /// Reads one value.
    fn load(&self, table: Table, key: &[u8]) -> Result<Option<Bytes>, EngineError>;

    /// Returns a cursor over the keys from `lower`, inclusive, to `upper`, exclusive. It has no
    /// item until the first seek.
    fn cursor(&self, table: Table, lower: &[u8], upper: Option<&[u8]>) -> Self::Cursor<'_>;
}

/// A position in one table, between the cursor's bounds.
///
/// If the engine fails, the cursor has no item, and [`check`](Cursor::check) returns the error.
/// Call it before treating "no item" as the end of the range.
pub trait Cursor {
    /// Goes to the first key.
    fn seek_first(&mut self);
    /// Goes to the last key.
    fn seek_last(&mut self);
    /// Goes to the first key that is equal to this one or greater.
    fn seek(&mut self, key: &[u8]);
    /// Goes to the last key that is equal to this one or less.
    fn seek_at_or_before(&mut self, key: &[u8]);
    /// Goes to the next key. The cursor must have an item.
    fn next(&mut self);
    /// Goes to the previous key. The cursor must have an item.
    fn previous(&mut self);
    /// The key and value at this position, if there is an item.
    fn item(&self) -> Option<(&[u8], &[u8])>;
    /// Returns the error that ended reading, if there was one.
    fn check(&self) -> Result<(), EngineError>;
    /// Like [`Snapshot::with_skip_limit`], for rows in memory that must be skipped or sorted. Then
    /// "no item" is the end only if the cursor has not [given up](Cursor::gave_up).
    fn limit_work(&mut self) {}
    /// Whether the cursor has stopped at that limit.
    fn gave_up(&self) -> bool {
        false
    }
}

/// An engine operation failed. After a failed write or flush, do not use the engine any more.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
pub enum EngineError {
    /// RocksDB reported a failure.
    #[error("RocksDB cannot {operation} in {}: {source}", directory.display())]
    Rocks {
        /// The operation that failed.
        operation: &'static str,
        /// The database.
        directory: PathBuf,
        /// The error from RocksDB.
        source: rocksdb::Error,
    },
    /// The database lacks one of the tables: it was not written by this program.
    #[error("the database in {} has no table {table:?}; it was not written by this program", directory.display())]
    TableMissing {
        /// The database.
        directory: PathBuf,
        /// The table.
        table: Table,
    },
}

impl EngineError {
    /// Whether a cursor gave up because it would have had to skip too many deleted rows.
    #[must_use]
    pub fn is_over_budget(&self) -> bool {
        match self {
            EngineError::Rocks { source, .. } => source.kind() == rocksdb::ErrorKind::Incomplete,
            EngineError::TableMissing { .. } => false,
        }
    }

    /// Whether too many files are open, which says nothing about the disk. RocksDB reports that only as text.
    #[must_use]
    pub fn is_out_of_descriptors(&self) -> bool {
        matches!(self, EngineError::Rocks { source, .. } if source.as_ref().contains("Too many open files"))
    }

    /// Whether data on disk is damaged, as opposed to a disk that fails or is full.
    #[must_use]
    pub fn is_corruption(&self) -> bool {
        match self {
            EngineError::Rocks { source, .. } => source.kind() == rocksdb::ErrorKind::Corruption,
            EngineError::TableMissing { .. } => true,
        }
    }
}
