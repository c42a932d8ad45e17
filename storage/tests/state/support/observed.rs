//! An engine in memory that records the size of each batch. A test can make its writes fail, or run
//! code during a read.

use bytes::Bytes;
use raftkv_storage::state::{Batch, Engine, EngineError, MemoryBatch, MemoryEngine, MemorySnapshot, Table};
use std::path::PathBuf;
use std::sync::{Arc, Mutex};

type Meanwhile = Box<dyn FnOnce() + Send>;

/// Clones share their data.
#[derive(Clone, Default)]
pub(crate) struct ObservedEngine {
    pub(crate) inner: MemoryEngine,
    writes: Arc<Mutex<Writes>>,
    after_load: Arc<Mutex<Option<Meanwhile>>>,
}

#[derive(Debug, Default)]
struct Writes {
    bytes: Vec<usize>,
    /// How many more writes succeed, or `None` if all writes succeed.
    left: Option<usize>,
}

impl ObservedEngine {
    /// The bytes of keys and values in each batch since the last call.
    pub(crate) fn take_written(&self) -> Vec<usize> {
        std::mem::take(&mut self.writes.lock().unwrap().bytes)
    }

    /// Makes all writes fail after this many more writes. With `None`, no write fails.
    pub(crate) fn fail_after(&self, writes: Option<usize>) {
        self.writes.lock().unwrap().left = writes;
    }

    /// Runs `work` once, after the next look-up of a value.
    pub(crate) fn after_next_load(&self, work: impl FnOnce() + Send + 'static) {
        *self.after_load.lock().unwrap() = Some(Box::new(work));
    }
}

#[derive(Debug, Default)]
pub(crate) struct ObservedBatch {
    inner: MemoryBatch,
    bytes: usize,
}

impl Batch for ObservedBatch {
    fn put(&mut self, table: Table, key: &[u8], value: &[u8]) {
        self.bytes += key.len() + value.len();
        self.inner.put(table, key, value);
    }

    fn delete(&mut self, table: Table, key: &[u8]) {
        self.bytes += key.len();
        self.inner.delete(table, key);
    }
}

impl Engine for ObservedEngine {
    type Snapshot<'a> = MemorySnapshot;
    type Batch<'a> = ObservedBatch;

    fn snapshot(&self) -> MemorySnapshot {
        self.inner.snapshot()
    }

    fn load(&self, table: Table, key: &[u8]) -> Result<Option<Bytes>, EngineError> {
        let found = self.inner.load(table, key);
        let meanwhile = self.after_load.lock().unwrap().take();
        meanwhile.into_iter().for_each(|happens| happens());
        found
    }

    fn load_durable(&self, table: Table, key: &[u8]) -> Result<Option<Bytes>, EngineError> {
        self.inner.load_durable(table, key)
    }

    fn batch(&self, _bytes_hint: usize) -> ObservedBatch {
        ObservedBatch::default()
    }

    fn write(&self, batch: ObservedBatch) -> Result<(), EngineError> {
        let mut writes = self.writes.lock().unwrap();
        match &mut writes.left {
            Some(0) => return Err(EngineError::TableMissing { directory: PathBuf::new(), table: Table::Meta }),
            Some(left) => *left -= 1,
            None => {}
        }
        writes.bytes.push(batch.bytes);
        self.inner.write(batch.inner)
    }

    fn flush(&self, wait: bool) -> Result<(), EngineError> {
        self.inner.flush(wait)
    }

    fn discard(&self, revision: u64) {
        self.inner.discard(revision);
    }

    fn discard_before(&self) -> u64 {
        self.inner.discard_before()
    }
}
