//! The engine on disk: RocksDB (`database`) behind layers in memory, and the thread that flushes
//! these layers.

mod database;
mod prefetch;

pub use database::scrub::ScrubPosition;
pub(in crate::state) use database::{Database, KeySpan};

use super::layered::{Layered, LayeredBatch, LayeredSnapshot};
use super::{Engine, EngineError, Table};
use bytes::Bytes;
use database::{Access, DatabaseSnapshot, counting_misses};
use parking_lot::Mutex;
use prefetch::Prefetcher;
use std::fmt;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::{Receiver, SyncSender, sync_channel};
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};

/// A node's RocksDB settings. They do not affect the stored data.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct RocksOptions {
    /// Memory for cached blocks, indexes and filters. At least 8 MiB. Default 256 MiB.
    pub block_cache_bytes: usize,
    /// The size of a layer of recent writes at which the layer is flushed. There are at most two
    /// layers. 1 MiB to 1 GiB. Default 32 MiB.
    pub write_buffer_bytes: usize,
    /// The maximum number of open files. At least 64. Default 1,024.
    pub open_files_max: u32,
    /// Threads for flushes and compactions, not counting one for throttled compactions. 2 to 64.
    /// Default 2.
    pub background_jobs: u32,
}

impl RocksOptions {
    /// Options for tasks that read a database once and write little.
    pub const SMALL: RocksOptions = RocksOptions {
        block_cache_bytes: 8 << 20,
        write_buffer_bytes: 8 << 20,
        open_files_max: 64,
        background_jobs: 2,
    };
}

impl Default for RocksOptions {
    fn default() -> RocksOptions {
        RocksOptions {
            block_cache_bytes: 256 << 20,
            write_buffer_bytes: 32 << 20,
            open_files_max: 1024,
            background_jobs: 2,
        }
    }
}

/// Statistics of the database.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct RocksStatistics {
    /// Bytes of all table files.
    pub disk_bytes: u64,
    /// Bytes of memory for writes that are not flushed yet.
    pub memtable_bytes: u64,
    /// The approximate number of keys.
    pub keys_estimate: u64,
    /// Approximate bytes that compaction still has to rewrite.
    pub compaction_pending_bytes: u64,
    /// The greatest number of level-0 files of any table. Writers are slowed down at 24 and stopped
    /// at 48.
    pub level0_files_max: u64,
    /// The rate to which writers are slowed down; zero if they are not.
    pub delayed_write_bytes_per_second: u64,
    /// Whether writers are stopped until a flush or compaction is done.
    pub write_stopped: bool,
    /// The number of flushes and RocksDB compactions that have failed since the database was
    /// opened. If it is not zero, the disk is full or broken.
    pub background_errors: u64,
}

impl RocksStatistics {
    /// Whether writers are slowed down or stopped because RocksDB compactions have not kept up.
    #[must_use]
    pub fn is_behind(&self) -> bool {
        self.delayed_write_bytes_per_second > 0 || self.write_stopped
    }
}

/// A consistent view of all tables.
pub type RocksSnapshot<'a> = LayeredSnapshot<DatabaseSnapshot<'a>>;

/// Implements [`Engine`] with RocksDB. Dropping it flushes.
pub struct RocksEngine {
    shared: Arc<Shared>,
    /// The flush thread and the channel that wakes it. Without this thread, writers do the
    /// flushing.
    flusher: Option<(SyncSender<()>, JoinHandle<()>)>,
    prefetcher: Prefetcher,
    is_read_only: bool,
}

struct Shared {
    layered: Layered<Database>,
    /// Whether the active layer should be flushed too.
    is_flush_wanted: AtomicBool,
    /// When the flush thread has begun its current step.
    step_began: Mutex<Option<Instant>>,
}

impl RocksEngine {
    /// Creates an empty database. The directory must not contain a database, and its parent must
    /// exist.
    pub fn create(directory: &Path, options: &RocksOptions) -> Result<RocksEngine, EngineError> {
        RocksEngine::open_as(directory, options, &Access::Create)
    }

    /// Opens a database for reading and writing. It must exist, and no other process may have it
    /// open.
    pub fn open(directory: &Path, options: &RocksOptions) -> Result<RocksEngine, EngineError> {
        RocksEngine::open_as(directory, options, &Access::Open)
    }

    /// Opens a database for reading, without any change on disk. Shows only flushed data, and also
    /// works while a node is using the database.
    pub fn open_read_only(directory: &Path, options: &RocksOptions) -> Result<RocksEngine, EngineError> {
        RocksEngine::open_as(directory, options, &Access::ReadOnly)
    }

    /// The directory of the database.
    #[must_use]
    pub fn directory(&self) -> &Path {
        self.database().directory()
    }

    /// Marks the directory for removal when the last user drops the engine. RocksDB compactions
    /// that are still running are no longer throttled.
    pub fn retire(&self) {
        self.database().retire();
    }

    /// Writes a copy of everything written so far into `directory`, which must not exist. Flushes
    /// first, then links files where possible, and copies the others.
    pub fn checkpoint(&self, directory: &Path) -> Result<(), EngineError> {
        self.shared.layered.while_flushed(|database| database.checkpoint(directory))?
    }

    /// Returns the database's statistics.
    pub fn statistics(&self) -> Result<RocksStatistics, EngineError> {
        let layered = &self.shared.layered;
        // Read these first, so that rows whose flush completes in between are not missed.
        let (memtable_bytes, keys) = (layered.unflushed_bytes(), layered.unflushed_keys());
        let base = self.database().statistics()?;
        Ok(RocksStatistics {
            memtable_bytes: memtable_bytes.max(base.memtable_bytes),
            keys_estimate: base.keys_estimate + keys,
            write_stopped: base.write_stopped || layered.is_stalled(),
            background_errors: base.background_errors.max(layered.check().is_err().into()),
            ..base
        })
    }

    pub(in crate::state) fn block_cache_bytes(&self) -> u64 {
        self.database().block_cache_bytes()
    }

    /// Fails with the cause if no more writes are accepted because a flush or a RocksDB compaction
    /// has failed.
    pub fn check_background_work(&self) -> Result<(), EngineError> {
        self.database().check_background_work().and(self.shared.layered.check())
    }

    /// Returns how long the current step of a flush has taken so far. It does not wait for the disk.
    #[must_use]
    pub fn flush_wait(&self) -> Duration {
        self.shared.step_began.lock().map_or(Duration::ZERO, |began| began.elapsed())
    }

    /// Begins to read the rows of `current` with these keys, unless the caches serve nearly all such reads.
    pub(in crate::state) fn announce<'k>(&self, keys: impl FnOnce() -> Vec<&'k [u8]>) {
        if self.prefetcher.are_misses_frequent() {
            self.prefetcher.announce(&keys());
        }
    }

    pub(in crate::state) fn database(&self) -> &Database {
        self.shared.layered.base()
    }

    fn open_as(directory: &Path, options: &RocksOptions, access: &Access) -> Result<RocksEngine, EngineError> {
        let database = Database::open_as(directory, options, access)?;
        let layered = Layered::new(database, options.write_buffer_bytes.clamp(1 << 20, 1 << 30));
        let shared =
            Arc::new(Shared { layered, is_flush_wanted: AtomicBool::new(false), step_began: Mutex::default() });
        let is_read_only = matches!(access, Access::ReadOnly);
        let flusher = (!is_read_only).then(|| {
            let ((wake, woken), shared) = (sync_channel(1), shared.clone());
            // If a flush fails, the next write reports the error.
            let thread =
                thread::Builder::new().name("raftkv-flush".into()).spawn(move || drop(shared.flush_when(&woken)));
            Some((wake, thread.inspect_err(|error| tracing::warn!(%error, "cannot start the flush thread")).ok()?))
        });
        let for_prefetching = shared.clone();
        let prefetcher = Prefetcher::new(move |key| {
            let load = || Ok(vec![for_prefetching.layered.load(Table::Current, key)?]);
            counting_misses(load).map_or(0, |(_, misses)| misses)
        });
        Ok(RocksEngine { shared, flusher: flusher.flatten(), prefetcher, is_read_only })
    }

    fn flush_soon(&self) -> Result<(), EngineError> {
        let Some((wake, _)) = &self.flusher else { return self.flush(true) };
        // If the send fails, the thread already has a pending wake-up, or has failed.
        let _woken = wake.try_send(());
        self.shared.layered.check()
    }
}

impl Shared {
    fn flush_when(&self, woken: &Receiver<()>) -> Result<(), EngineError> {
        for () in woken {
            *self.step_began.lock() = Some(Instant::now());
            if self.is_flush_wanted.swap(false, Ordering::SeqCst) {
                self.layered.flush(false)?;
            }
            while self.layered.is_flushing() {
                self.layered.flush_step()?;
                *self.step_began.lock() = Some(Instant::now());
            }
            *self.step_began.lock() = None;
        }
        Ok(())
    }
}

impl Drop for RocksEngine {
    fn drop(&mut self) {
        // Stop throttling, because a flush may wait for a RocksDB compaction.
        self.database().throttle_merges(0);
        if let Some((wake, thread)) = self.flusher.take() {
            drop(wake);
            let _panic = thread.join();
        }
        if !self.database().is_retired()
            && let Err(error) = self.flush(true)
        {
            tracing::warn!(%error, "the last writes were not flushed; they will be replayed from the log");
        }
    }
}

impl fmt::Debug for RocksEngine {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("RocksEngine").field("directory", &self.directory()).finish_non_exhaustive()
    }
}

impl Engine for RocksEngine {
    type Snapshot<'a> = RocksSnapshot<'a>;
    type Batch<'a> = LayeredBatch;

    fn snapshot(&self) -> RocksSnapshot<'_> {
        self.shared.layered.snapshot()
    }

    fn load(&self, table: Table, key: &[u8]) -> Result<Option<Bytes>, EngineError> {
        self.shared.layered.load(table, key)
    }

    fn load_many(&self, table: Table, keys: &[&[u8]]) -> Result<Vec<Option<Bytes>>, EngineError> {
        let (rows, misses) = counting_misses(|| self.shared.layered.load_many(table, keys))?;
        self.prefetcher.record_misses(keys.len(), misses);
        Ok(rows)
    }

    fn prefetch(&self, keys: &[&[u8]]) {
        self.prefetcher.prefetch(keys);
    }

    fn load_durable(&self, table: Table, key: &[u8]) -> Result<Option<Bytes>, EngineError> {
        self.shared.layered.load_durable(table, key)
    }

    fn batch(&self, bytes_hint: usize) -> LayeredBatch {
        self.shared.layered.batch(bytes_hint)
    }

    fn write(&self, batch: LayeredBatch) -> Result<(), EngineError> {
        if self.is_read_only {
            // Write an empty batch to get RocksDB's read-only error.
            self.database().write(self.database().batch(0))?;
        }
        self.shared.layered.write(batch)?;
        if self.shared.layered.is_flushing() { self.flush_soon() } else { Ok(()) }
    }

    fn skipped_rows(&self) -> u64 {
        self.shared.layered.skipped_rows()
    }

    fn flush(&self, wait: bool) -> Result<(), EngineError> {
        if wait {
            return self.shared.layered.flush(true);
        }
        self.shared.is_flush_wanted.store(true, Ordering::SeqCst);
        self.flush_soon()
    }

    fn discard(&self, revision: u64) {
        self.shared.layered.discard(revision);
    }

    fn discard_before(&self) -> u64 {
        self.shared.layered.discard_before()
    }
}
