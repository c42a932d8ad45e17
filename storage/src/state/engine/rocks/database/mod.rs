//! RocksDB, with one column family for each table.
//!
//! **No write-ahead log.** The Raft log is the write-ahead log; a second log would need another
//! fdatasync for each write. A crash therefore loses everything that was not flushed. This is
//! harmless for two reasons. With `atomic_flush`, a flush covers all tables up to the same batch.
//! In addition, the row with the last applied entry is in the same batch as the data. Reads that
//! skip the memtables return only durable data ([`Engine::load_durable`]).
//!
//! **Sized for two cores, and bounded.** [`RocksOptions`] limits the block cache, the open files
//! and the background jobs. Memtables hold rows only while one of the in-memory write layers
//! (`layered`) is being flushed. New files are compressed with LZ4. The bottom level of `current`,
//! whose rows live longest, uses Zstandard.
//!
//! **Stalls.** RocksDB delays flushes when level 0 has 24 files. [`RocksStatistics`] shows the
//! current number of these files.
//!
//! **Space.** RocksDB compactions drop dead rows. `reclaim` defines which rows are dead, and
//! rewrites files that RocksDB would not compact on its own.
//!
//! **Retirement.** RocksDB opens its files on demand, so a database's directory must stay while
//! there are readers. Therefore [`Database::retire`] only marks the directory for removal. The
//! directory is removed when the last user drops the engine.

mod ingest;
mod level0;
mod purge;
pub(super) mod scrub;

use super::{RocksOptions, RocksStatistics};
use crate::state::engine::throttle::Throttle;
use crate::state::engine::{Batch, Cursor, Engine, EngineError, SKIPPED_ROWS_MAX, Snapshot, Table};
use crate::state::reclaim::{DeadRowFilters, Horizon, TableFiles};
use bytes::Bytes;
use rocksdb::checkpoint::Checkpoint;
use rocksdb::perf::{PerfContext, PerfMetric, PerfStatsLevel, set_perf_stats};
use rocksdb::{
    BlockBasedOptions, BottommostLevelCompaction, Cache, ColumnFamily, ColumnFamilyDescriptor, CompactOptions, DB,
    DBCompressionType, DBPinnableSlice, DBRawIterator, FlushOptions, LiveFile, LruCacheOptions, Options, ReadOptions,
    ReadTier, WriteBatch, WriteOptions,
};
use std::fmt;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, AtomicU32, Ordering};

/// Additional threads for throttled RocksDB compactions, which mostly sleep. A compaction of
/// `history` can occupy its thread for a minute. If there were no other thread, the level-0 files of
/// the other tables would accumulate meanwhile, until flushes had to wait. RocksDB runs a second
/// automatic compaction only under pressure, for example when a table has 12 files at level 0.
const THROTTLED_JOBS: u32 = 1;
/// The filter of a file with small rows has several megabytes. A shard that is smaller than that
/// cannot keep it, and every lookup would read it again.
const CACHE_SHARD_BYTES_MIN: usize = 8 << 20;
const CACHE_SHARDS_MAX: usize = 64;
const BLOOM_BITS_PER_KEY: f64 = 10.0;
const BLOCK_BYTES: usize = 8 << 10;
/// Files are written back to disk in pieces of this size, so that no large write-back delays the
/// log's fsync.
const SYNC_BYTES: u64 = 1 << 20;
/// Waits for the write-back of one piece before starting the piece after the next. Otherwise a
/// RocksDB compaction, which writes faster than the disk, leaves most of the write-back for the
/// end. RocksDB's C interface has no setter for this option.
const SYNC_STRICTLY: &str = "strict_bytes_per_sync=true";
/// Removes the blocks of a file from the cache when a RocksDB compaction has replaced the file.
/// Otherwise they would fill the whole cache, however small the data is. The value is the effort for
/// finding these blocks, and RocksDB's documentation suggests about 300.
const UNCACHE_DELETED_FILES: &str = "uncache_aggressiveness=300";
/// `load_many` reads rows that are about to be overwritten. If they have this size, their blocks
/// contain few other rows, and caching those blocks would take much memory for few hits.
const LARGE_ROW_BYTES: usize = BLOCK_BYTES / 8;
/// After a call has found large rows, this many calls bypass the cache. The remaining calls still
/// bring index and filter blocks into the cache.
const UNCACHED_LOADS: u32 = 15;
/// Zstandard's fastest regular level. Rows that are updated often are compressed again and again.
const ZSTD_LEVEL: i32 = 1;
/// A file of `current` or `meta` is marked for RocksDB compaction, regardless of its size, if a
/// window of this many adjacent rows includes this many tombstones. Range reads have to skip all
/// tombstones, and short-lived keys under one prefix, such as locks, leave many of them.
const DELETES_WINDOW: [usize; 2] = [4_096, 2_048];
/// RocksDB compactions split files at this size. Deleting a file delays the log's fsync while its
/// blocks are freed: on ext4 with `discard`, a millisecond for each 6 MiB.
const FILE_BYTES: u64 = 8 << 20;
/// A file is split earlier if it would overlap more than this much of the next level, because
/// RocksDB compacts it with all overlapping files at once. Where MVCC compaction has dropped most
/// of the upper level, a file of full size would overlap the whole lower level. RocksDB's default
/// is 25 files.
const MERGE_BYTES: u64 = 4 * FILE_BYTES;
const INFO_LOG_BYTES_MAX: usize = 8 << 20;
const INFO_LOG_FILES_MAX: usize = 3;

/// Implements [`Engine`] with RocksDB.
pub(in crate::state) struct Database {
    // Dropped before `retirement`, which may remove its directory.
    db: DB,
    retirement: Retirement,
    read: ReadOptions,
    read_durable: ReadOptions,
    read_uncached: ReadOptions,
    /// How many more calls of `load_many` add no blocks to the cache.
    uncached_loads: AtomicU32,
    write: WriteOptions,
    /// The revision up to which rows may be dropped.
    horizon: Horizon,
    /// The throttle of RocksDB compactions.
    throttle: Throttle,
    level0: level0::Level0,
}

/// A span of keys, both ends inclusive. It always has two ends, because RocksDB flushes all tables
/// before it rewrites an open span.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(in crate::state) struct KeySpan {
    pub(in crate::state) first: Vec<u8>,
    pub(in crate::state) last: Vec<u8>,
}

struct Retirement {
    directory: PathBuf,
    retired: AtomicBool,
}

impl Drop for Retirement {
    fn drop(&mut self) {
        if *self.retired.get_mut()
            && let Err(error) = std::fs::remove_dir_all(&self.directory)
        {
            // Harmless: unused databases are removed when the store is next opened.
            tracing::warn!(directory = %self.directory.display(), %error, "cannot remove the replaced state");
        }
    }
}

impl fmt::Debug for Database {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Database").field("directory", &self.retirement.directory).finish_non_exhaustive()
    }
}

pub(super) enum Access {
    Create,
    Open,
    ReadOnly,
}

impl Database {
    /// The directory of the database.
    pub(super) fn directory(&self) -> &Path {
        &self.retirement.directory
    }

    /// Marks the directory for removal when the last user drops the engine. RocksDB compactions
    /// that are still running are no longer throttled.
    pub(super) fn retire(&self) {
        self.retirement.retired.store(true, Ordering::SeqCst);
        self.throttle.set(0);
    }

    pub(super) fn is_retired(&self) -> bool {
        self.retirement.retired.load(Ordering::SeqCst)
    }

    /// Writes a copy of everything written so far into `directory`, which must not exist. Flushes
    /// first, then links files where possible, and copies the others.
    pub(super) fn checkpoint(&self, directory: &Path) -> Result<(), EngineError> {
        let checkpoint = Checkpoint::new(&self.db).map_err(|source| self.error("prepare a checkpoint", source))?;
        checkpoint.create_checkpoint(directory).map_err(|source| self.error("write a checkpoint", source))
    }

    /// Returns the database's statistics.
    pub(super) fn statistics(&self) -> Result<RocksStatistics, EngineError> {
        let of_table = |table, property: &str| {
            let value = self.db.property_int_value_cf(self.family(table), property);
            value.map(Option::unwrap_or_default).map_err(|source| self.error("read a property", source))
        };
        let sum = |property: &str| Table::ALL.iter().map(|table| of_table(*table, property)).sum::<Result<u64, _>>();
        let mut level0_files_max = 0;
        for table in Table::ALL {
            let files = self.db.property_value_cf(self.family(table), "rocksdb.num-files-at-level0");
            let files = files.map_err(|source| self.error("read a property", source))?;
            level0_files_max = level0_files_max.max(files.and_then(|text| text.parse().ok()).unwrap_or(0));
        }
        Ok(RocksStatistics {
            disk_bytes: sum("rocksdb.total-sst-files-size")?,
            memtable_bytes: sum("rocksdb.cur-size-all-mem-tables")?,
            keys_estimate: of_table(Table::Current, "rocksdb.estimate-num-keys")?,
            compaction_pending_bytes: sum("rocksdb.estimate-pending-compaction-bytes")?,
            level0_files_max,
            delayed_write_bytes_per_second: of_table(Table::Current, "rocksdb.actual-delayed-write-rate")?,
            write_stopped: of_table(Table::Current, "rocksdb.is-write-stopped")? != 0,
            // The count covers the whole database, but only the default column family reports it.
            background_errors: of_table(Table::Meta, "rocksdb.background-errors")?,
        })
    }

    /// All column families share one cache.
    pub(super) fn block_cache_bytes(&self) -> u64 {
        self.db.property_int_value("rocksdb.block-cache-usage").ok().flatten().unwrap_or(0)
    }

    /// Fails with the cause if RocksDB accepts no more writes because a flush or a compaction has
    /// failed. RocksDB reports this only to writers, so this writes an empty batch.
    pub(super) fn check_background_work(&self) -> Result<(), EngineError> {
        let written = self.db.write_opt(WriteBatch::default(), &self.write);
        written.map_err(|source| self.error("flush or compact files", source))
    }

    /// Makes RocksDB compactions of `history` and `changes` sleep `sleep_factor` times as long as
    /// they work.
    pub(in crate::state) fn throttle_merges(&self, sleep_factor: u32) {
        self.throttle.set(sleep_factor);
        // The engine may have been retired in between.
        if self.is_retired() {
            self.throttle.set(0);
        }
    }

    /// Totals over the files of a table.
    pub(in crate::state) fn files(&self, table: Table) -> Result<TableFiles, EngineError> {
        let sum = |files: TableFiles, file: LiveFile| TableFiles {
            bytes: files.bytes + file.size as u64,
            rows: files.rows + file.num_entries,
            deletes: files.deletes + file.num_deletions,
        };
        Ok(self.live_files(table)?.fold(TableFiles::default(), sum))
    }

    /// Returns how much of a table's files lies between two keys.
    pub(in crate::state) fn approximate_bytes(&self, table: Table, first: &[u8], end: &[u8]) -> u64 {
        self.db.get_approximate_sizes_cf(self.family(table), &[rocksdb::Range::new(first, end)]).iter().sum()
    }

    /// Splits the files of a table into spans of about this many bytes, at the ends of files.
    /// Ignores files at level 0, because they overlap and are few.
    pub(in crate::state) fn spans(&self, table: Table, bytes: u64) -> Result<Vec<KeySpan>, EngineError> {
        let mut files: Vec<LiveFile> = self.live_files(table)?.collect();
        files.sort_by(|a, b| a.end_key.cmp(&b.end_key));
        let Some(end) = files.last().and_then(|file| file.end_key.clone()) else { return Ok(Vec::new()) };
        let mut spans = Vec::new();
        let (mut first, mut gathered) = (Vec::new(), 0);
        for file in files.iter().filter(|file| file.level > 0) {
            gathered += file.size as u64;
            if let Some(last) = &file.end_key
                && gathered >= bytes
            {
                gathered = 0;
                let next = [last, &[0][..]].concat();
                spans.push(KeySpan { first: std::mem::replace(&mut first, next), last: last.clone() });
            }
        }
        if first <= end {
            spans.push(KeySpan { first, last: end });
        }
        Ok(spans)
    }

    fn live_files(&self, table: Table) -> Result<impl Iterator<Item = LiveFile>, EngineError> {
        let files = self.db.live_files().map_err(|source| self.error("list the files", source))?;
        Ok(files.into_iter().filter(move |file| file.column_family_name == name(table)))
    }

    /// Deletes the files below level 0 that have no key outside a span, without reading them.
    pub(in crate::state) fn delete_files(&self, table: Table, span: &KeySpan) -> Result<(), EngineError> {
        let dropped = self.db.delete_file_in_range_cf(self.family(table), &span.first, &span.last);
        dropped.map_err(|source| self.error("drop files", source))
    }

    /// Compacts a span down to the lowest level, and rewrites the lowest level if it may have dead
    /// rows. Runs concurrently with RocksDB's automatic compactions, and blocks until it is done. A
    /// failure stops RocksDB's background work, and the next write reports it.
    pub(in crate::state) fn rewrite(&self, table: Table, span: &KeySpan) {
        let mut options = CompactOptions::default();
        options.set_exclusive_manual_compaction(false);
        // In a table without a filter, rows that are only at the lowest level stay as they are.
        options.set_bottommost_level_compaction(match table {
            Table::History | Table::Changes => BottommostLevelCompaction::ForceOptimized,
            Table::Meta | Table::Current => BottommostLevelCompaction::IfHaveCompactionFilter,
        });
        let KeySpan { first, last } = span;
        self.db.compact_range_cf_opt(self.family(table), Some(first), Some(last), &options);
    }

    pub(super) fn open_as(directory: &Path, options: &RocksOptions, access: &Access) -> Result<Database, EngineError> {
        let cache = block_cache(options.block_cache_bytes.max(8 << 20));
        let (horizon, throttle) = (Horizon::default(), Throttle::default());
        let family = |table| {
            let mut family = table_options(table, options, &cache);
            if matches!(table, Table::History | Table::Changes) {
                let (horizon, throttle) = (horizon.clone(), throttle.clone());
                family.set_compaction_filter_factory(DeadRowFilters { table, horizon, throttle });
            }
            ColumnFamilyDescriptor::new(name(table), family)
        };
        let families = || Table::ALL.map(family);
        let mut database = database_options(options);
        let opened = match access {
            Access::Create => {
                database.create_if_missing(true);
                database.create_missing_column_families(true);
                database.set_error_if_exists(true);
                DB::open_cf_descriptors(&database, directory, families())
            }
            Access::Open => {
                ingest::open_repairing(directory, || DB::open_cf_descriptors(&database, directory, families()))
            }
            Access::ReadOnly => DB::open_cf_descriptors_read_only(&database, directory, families(), false),
        };
        let operation = match access {
            Access::Create => "create the database",
            Access::Open | Access::ReadOnly => "open the database",
        };
        let directory = directory.to_path_buf();
        let db = opened.map_err(|source| EngineError::Rocks { operation, directory: directory.clone(), source })?;
        for table in Table::ALL {
            if db.cf_handle(name(table)).is_none() {
                return Err(EngineError::TableMissing { directory, table });
            }
        }
        if matches!(access, Access::Open) {
            // This file is left behind only by a crash or a failure.
            let _removed = std::fs::remove_file(directory.join(ingest::FILE_NAME));
        }
        let mut read_durable = ReadOptions::default();
        read_durable.set_read_tier(ReadTier::Persisted);
        let mut read_uncached = ReadOptions::default();
        read_uncached.fill_cache(false);
        let mut write = WriteOptions::default();
        write.disable_wal(true);
        let retirement = Retirement { directory, retired: AtomicBool::new(false) };
        Ok(Database {
            db,
            retirement,
            read: ReadOptions::default(),
            read_durable,
            read_uncached,
            uncached_loads: AtomicU32::new(0),
            write,
            horizon,
            throttle,
            level0: level0::Level0::new(options.write_buffer_bytes),
        })
    }

    fn family(&self, table: Table) -> &ColumnFamily {
        self.db.cf_handle(name(table)).expect("every table was checked when the database was opened")
    }

    fn error(&self, operation: &'static str, source: rocksdb::Error) -> EngineError {
        EngineError::Rocks { operation, directory: self.retirement.directory.clone(), source }
    }
}

fn name(table: Table) -> &'static str {
    match table {
        // Every RocksDB database has a column family with this name.
        Table::Meta => "default",
        Table::Current => "current",
        Table::History => "history",
        Table::Changes => "changes",
    }
}

fn database_options(options: &RocksOptions) -> Options {
    let strict = Options::default().get_options_from_string(SYNC_STRICTLY);
    let mut database = strict.expect("RocksDB knows the option");
    database.set_atomic_flush(true);
    // Without concurrent writers, a memtable remembers its last insertion, so that ascending keys
    // need no search.
    database.set_allow_concurrent_memtable_write(false);
    database.set_paranoid_checks(true);
    database.set_max_background_jobs(clamp_i32(options.background_jobs.clamp(2, 64) + THROTTLED_JOBS));
    database.set_max_open_files(clamp_i32(options.open_files_max.max(64)));
    database.set_bytes_per_sync(SYNC_BYTES);
    database.set_max_log_file_size(INFO_LOG_BYTES_MAX);
    database.set_keep_log_file_num(INFO_LOG_FILES_MAX);
    database.set_stats_dump_period_sec(0);
    database
}

fn block_cache(bytes: usize) -> Cache {
    let mut options = LruCacheOptions::default();
    options.set_capacity(bytes);
    options.set_num_shard_bits(clamp_i32((bytes / CACHE_SHARD_BYTES_MIN).clamp(1, CACHE_SHARDS_MAX).ilog2()));
    Cache::new_lru_cache_opts(&options)
}

/// The layout of a table's files, whether RocksDB writes them or they are ingested.
fn block_options(table: Table) -> BlockBasedOptions {
    let mut blocks = BlockBasedOptions::default();
    blocks.set_block_size(BLOCK_BYTES);
    // In the other tables reads seek, and a filter on whole keys does not help.
    if matches!(table, Table::Current | Table::History) {
        blocks.set_bloom_filter(BLOOM_BITS_PER_KEY, false);
        blocks.set_optimize_filters_for_memory(true);
    }
    blocks
}

fn table_options(table: Table, options: &RocksOptions, cache: &Cache) -> Options {
    let mut blocks = block_options(table);
    blocks.set_block_cache(cache);
    blocks.set_cache_index_and_filter_blocks(true);
    blocks.set_pin_l0_filter_and_index_blocks_in_cache(true);
    let mut family =
        Options::default().get_options_from_string(UNCACHE_DELETED_FILES).expect("RocksDB knows the option");
    // Watches look up only rows of `history` that exist, so its largest level needs no filters.
    family.set_optimize_filters_for_hits(table == Table::History);
    if table == Table::Current {
        family.set_bottommost_compression_type(DBCompressionType::Zstd);
        // The other arguments are RocksDB's defaults.
        family.set_bottommost_compression_options(-14, ZSTD_LEVEL, 0, 0, true);
    }
    if matches!(table, Table::Meta | Table::Current) {
        let [window, deletes] = DELETES_WINDOW;
        family.add_compact_on_deletion_collector_factory(window, deletes, 0.0);
    }
    family.set_block_based_table_factory(&blocks);
    family.set_compression_type(DBCompressionType::Lz4);
    family.set_level_compaction_dynamic_level_bytes(true);
    family.set_write_buffer_size(options.write_buffer_bytes.clamp(1 << 20, 1 << 30));
    family.set_target_file_size_base(FILE_BYTES);
    family.set_max_compaction_bytes(MERGE_BYTES);
    let [compact, slow_down, stop] = level0::USUAL_FILES;
    family.set_level_zero_file_num_compaction_trigger(compact);
    family.set_level_zero_slowdown_writes_trigger(slow_down);
    family.set_level_zero_stop_writes_trigger(stop);
    family
}

/// Returns the rows that `load` finds, and how many blocks it has missed in the cache. The misses of large rows do
/// not count, because those are kept out of the cache.
pub(super) fn counting_misses(
    load: impl FnOnce() -> Result<Vec<Option<Bytes>>, EngineError>,
) -> Result<(Vec<Option<Bytes>>, u64), EngineError> {
    set_perf_stats(PerfStatsLevel::EnableCount);
    let context = PerfContext::default();
    let before = context.metric(PerfMetric::BlockReadCount);
    let rows = load()?;
    let large = rows.iter().flatten().filter(|row| row.len() >= LARGE_ROW_BYTES).count();
    let misses = context.metric(PerfMetric::BlockReadCount) - before;
    let misses = if large > rows.len() / 2 { 0 } else { misses };
    Ok((rows, misses))
}

fn clamp_i32(number: u32) -> i32 {
    i32::try_from(number).unwrap_or(i32::MAX)
}

impl Engine for Database {
    type Snapshot<'a> = DatabaseSnapshot<'a>;
    type Batch<'a> = DatabaseBatch<'a>;

    fn snapshot(&self) -> DatabaseSnapshot<'_> {
        DatabaseSnapshot { engine: self, snapshot: self.db.snapshot(), fills_cache: true, skipped_rows_max: 0 }
    }

    fn load(&self, table: Table, key: &[u8]) -> Result<Option<Bytes>, EngineError> {
        let value = self.db.get_pinned_cf_opt(self.family(table), key, &self.read);
        let value = value.map_err(|source| self.error("read a key", source))?;
        Ok(value.map(|value| Bytes::copy_from_slice(&value)))
    }

    fn load_many(&self, table: Table, keys: &[&[u8]]) -> Result<Vec<Option<Bytes>>, EngineError> {
        let is_uncached =
            self.uncached_loads.try_update(Ordering::Relaxed, Ordering::Relaxed, |left| left.checked_sub(1)).is_ok();
        let options = if is_uncached { &self.read_uncached } else { &self.read };
        let values = self.db.batched_multi_get_cf_opt(self.family(table), keys.iter().copied(), true, options);
        let is_large = |value: &DBPinnableSlice<'_>| value.len() >= LARGE_ROW_BYTES;
        if !is_uncached && values.iter().flatten().flatten().filter(|value| is_large(value)).count() > keys.len() / 2 {
            self.uncached_loads.store(UNCACHED_LOADS, Ordering::Relaxed);
        }
        let copy = |value: Result<Option<DBPinnableSlice<'_>>, rocksdb::Error>| match value {
            Ok(value) => Ok(value.map(|value| Bytes::copy_from_slice(&value))),
            Err(source) => Err(self.error("read keys", source)),
        };
        values.into_iter().map(copy).collect()
    }

    fn load_durable(&self, table: Table, key: &[u8]) -> Result<Option<Bytes>, EngineError> {
        let value = self.db.get_pinned_cf_opt(self.family(table), key, &self.read_durable);
        let value = value.map_err(|source| self.error("read a flushed key", source))?;
        Ok(value.map(|value| Bytes::copy_from_slice(&value)))
    }

    fn batch(&self, bytes_hint: usize) -> DatabaseBatch<'_> {
        DatabaseBatch {
            families: Table::ALL.map(|table| self.family(table)),
            batch: WriteBatch::with_capacity_bytes(bytes_hint),
        }
    }

    fn write(&self, batch: DatabaseBatch<'_>) -> Result<(), EngineError> {
        self.db.write_opt(batch.batch, &self.write).map_err(|source| self.error("write", source))
    }

    fn skipped_rows(&self) -> u64 {
        // RocksDB counts separately for each thread, from that thread's first call on.
        set_perf_stats(PerfStatsLevel::EnableCount);
        PerfContext::default().metric(PerfMetric::InternalDeleteSkippedCount)
    }

    fn flush(&self, wait: bool) -> Result<(), EngineError> {
        let mut options = FlushOptions::default();
        options.set_wait(wait);
        let families = Table::ALL.map(|table| self.family(table));
        self.db.flush_cfs_opt(&families, &options).map_err(|source| self.error("flush", source))
    }

    fn discard(&self, revision: u64) {
        self.horizon.advance(revision);
    }

    fn discard_before(&self) -> u64 {
        self.horizon.get()
    }
}

/// Writes that become visible together.
pub(in crate::state) struct DatabaseBatch<'a> {
    families: [&'a ColumnFamily; Table::ALL.len()],
    batch: WriteBatch,
}

impl Batch for DatabaseBatch<'_> {
    fn put(&mut self, table: Table, key: &[u8], value: &[u8]) {
        self.batch.put_cf(self.families[table as usize], key, value);
    }

    fn delete(&mut self, table: Table, key: &[u8]) {
        self.batch.delete_cf(self.families[table as usize], key);
    }
}

/// A consistent view of all tables. RocksDB keeps every version that the snapshot can see, so use
/// it for one read, and not for as long as a client is connected.
pub struct DatabaseSnapshot<'a> {
    engine: &'a Database,
    snapshot: rocksdb::Snapshot<'a>,
    /// Whether the blocks that its cursors read stay in the cache.
    fills_cache: bool,
    /// The maximum number of deleted rows that a cursor skips at a time; zero for no limit.
    skipped_rows_max: u64,
}

impl Snapshot for DatabaseSnapshot<'_> {
    type Cursor<'a>
        = DatabaseCursor<'a>
    where
        Self: 'a;

    fn in_bulk(mut self) -> Self {
        self.fills_cache = false;
        self
    }

    fn with_skip_limit(mut self) -> Self {
        self.skipped_rows_max = SKIPPED_ROWS_MAX;
        self
    }

    fn load(&self, table: Table, key: &[u8]) -> Result<Option<Bytes>, EngineError> {
        let value = self.snapshot.get_pinned_cf(self.engine.family(table), key);
        let value = value.map_err(|source| self.engine.error("read a key", source))?;
        Ok(value.map(|value| Bytes::copy_from_slice(&value)))
    }

    fn cursor(&self, table: Table, lower: &[u8], upper: Option<&[u8]>) -> DatabaseCursor<'_> {
        let mut options = ReadOptions::default();
        options.fill_cache(self.fills_cache);
        options.set_max_skippable_internal_keys(self.skipped_rows_max);
        options.set_iterate_lower_bound(lower);
        if let Some(upper) = upper {
            options.set_iterate_upper_bound(upper);
        }
        let iterator = self.snapshot.raw_iterator_cf_opt(self.engine.family(table), options);
        DatabaseCursor { engine: self.engine, iterator }
    }
}

/// A position in one table.
pub struct DatabaseCursor<'a> {
    engine: &'a Database,
    iterator: DBRawIterator<'a>,
}

impl Cursor for DatabaseCursor<'_> {
    fn seek_first(&mut self) {
        self.iterator.seek_to_first();
    }

    fn seek_last(&mut self) {
        self.iterator.seek_to_last();
    }

    fn seek(&mut self, key: &[u8]) {
        self.iterator.seek(key);
    }

    fn seek_at_or_before(&mut self, key: &[u8]) {
        self.iterator.seek_for_prev(key);
    }

    fn next(&mut self) {
        self.iterator.next();
    }

    fn previous(&mut self) {
        self.iterator.prev();
    }

    fn item(&self) -> Option<(&[u8], &[u8])> {
        self.iterator.item()
    }

    fn check(&self) -> Result<(), EngineError> {
        self.iterator.status().map_err(|source| self.engine.error("read a range", source))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn merges_write_small_files_and_sync_them_evenly() {
        let parent = tempfile::tempdir().unwrap();
        let engine =
            Database::open_as(&parent.path().join("state"), &RocksOptions::default(), &Access::Create).unwrap();
        let names = std::fs::read_dir(engine.directory()).unwrap().map(|entry| entry.unwrap().path());
        let options = names.filter(|path| path.file_name().unwrap().to_string_lossy().starts_with("OPTIONS"));
        let text = std::fs::read_to_string(options.max().unwrap()).unwrap();
        let lines = [
            "strict_bytes_per_sync=true",
            "bytes_per_sync=1048576",
            "target_file_size_base=8388608",
            "max_compaction_bytes=33554432",
        ];
        for line in lines {
            assert!(text.lines().any(|found| found.trim() == line), "{line} is not among\n{text}");
        }
    }

    fn put(engine: &Database, key: &str) {
        let mut batch = engine.batch(64);
        batch.put(Table::Current, key.as_bytes(), b"value");
        engine.write(batch).unwrap();
    }

    fn level0_files(engine: &Database, table: Table) -> i32 {
        let files = engine.db.property_value_cf(engine.family(table), "rocksdb.num-files-at-level0");
        files.unwrap().unwrap().parse().unwrap()
    }

    #[test]
    fn flushes_do_not_wait_for_a_throttled_compaction() {
        let parent = tempfile::tempdir().unwrap();
        let engine =
            Database::open_as(&parent.path().join("state"), &RocksOptions::default(), &Access::Create).unwrap();
        let [compact, slow_down, _] = level0::USUAL_FILES;
        // At this speed, the compaction of `history` would take about a minute.
        engine.throttle_merges(1000);
        for file in 0..compact {
            let mut batch = engine.batch(0);
            for row in 0..100_000 {
                batch.put(Table::History, format!("{row:06}/{file}").as_bytes(), b"value");
            }
            engine.write(batch).unwrap();
            engine.flush(true).unwrap();
        }
        for _ in 0..2 * slow_down {
            put(&engine, "key");
            engine.flush(true).unwrap();
        }
        let left = level0_files(&engine, Table::History);
        engine.throttle_merges(0);
        assert_eq!(left, compact, "a flush waited for the compaction of `history`");
    }

    #[test]
    fn rewriting_a_span_does_not_flush_memtables() {
        let parent = tempfile::tempdir().unwrap();
        let engine =
            Database::open_as(&parent.path().join("state"), &RocksOptions::default(), &Access::Create).unwrap();
        assert_eq!(engine.spans(Table::Current, 1).unwrap(), []);
        for round in 0..3 {
            for key in ["a", "b", "c"] {
                put(&engine, &format!("{key}{round}"));
            }
            engine.flush(true).unwrap();
        }
        let whole = KeySpan { first: Vec::new(), last: b"c2".to_vec() };
        assert_eq!(
            engine.spans(Table::Current, 1).unwrap(),
            std::slice::from_ref(&whole),
            "files of level 0 do not count"
        );
        put(&engine, "d");
        engine.rewrite(Table::Current, &whole);
        assert_eq!(engine.files(Table::Current).unwrap().rows, 9);
        assert_eq!(engine.load_durable(Table::Current, b"d").unwrap(), None, "it was flushed");
        // The rows are in files below level 0 now. The last span ends with the last file.
        assert_eq!(engine.spans(Table::Current, 1).unwrap(), [KeySpan { first: Vec::new(), last: b"c2".to_vec() }]);
        put(&engine, "e");
        engine.flush(true).unwrap();
        let after = KeySpan { first: b"c2\0".to_vec(), last: b"e".to_vec() };
        assert_eq!(engine.spans(Table::Current, 1).unwrap(), [whole, after]);
    }
}
