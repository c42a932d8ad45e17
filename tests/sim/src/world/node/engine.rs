//! The server's write layers, which hold recent writes, on top of an in-memory storage engine. A
//! hook runs after a batch has been written and before it is published to readers.
//!
//! In a server, read threads see the state while the apply thread writes. The simulator has one
//! thread, so it runs such reads from this hook.

use bytes::Bytes;
use parking_lot::Mutex;
use std::sync::Arc;
use storage::state::{
    Engine, EngineError, Layered, LayeredBatch, LayeredSnapshot, MemoryEngine, MemorySnapshot, Table,
};

/// A hook that runs between the next write and its publication.
type PublishHook = Box<dyn FnOnce() + Send>;

/// The size of a layer. It is small, so that every run freezes many layers.
const LAYER_BYTES: usize = 16 << 10;

/// The storage engine of a simulated node, which keeps its data in memory. Clones share all state.
#[derive(Clone)]
pub(crate) struct SimEngine {
    inner: Arc<Layered<MemoryEngine>>,
    before_publish: Arc<Mutex<Option<PublishHook>>>,
}

impl SimEngine {
    /// An empty engine.
    pub(crate) fn new() -> SimEngine {
        SimEngine::on(MemoryEngine::new())
    }

    fn on(base: MemoryEngine) -> SimEngine {
        SimEngine { inner: Arc::new(Layered::new(base, LAYER_BYTES)), before_publish: Arc::default() }
    }

    /// Loses the layers, and all data that the base has not flushed.
    pub(crate) fn crash(&mut self) {
        // Pending reads are lost with the process.
        *self.before_publish.lock() = None;
        self.inner.base().crash();
        *self = SimEngine::on(self.inner.base().clone());
    }

    /// Returns a checkpoint of the engine.
    pub(crate) fn fork(&self) -> SimEngine {
        SimEngine::on(self.inner.while_flushed(MemoryEngine::fork).expect("memory does not fail"))
    }

    /// Returns the size of the state: [`MemoryEngine::bytes`] plus the unflushed layers.
    pub(crate) fn bytes(&self) -> u64 {
        self.inner.base().bytes() + self.inner.unflushed_bytes()
    }

    /// Whether a layer is being flushed; see [`Layered::is_flushing`].
    pub(crate) fn is_flushing(&self) -> bool {
        self.inner.is_flushing()
    }

    /// Simulates one step of the flush thread.
    pub(crate) fn flush_step(&self) {
        self.inner.flush_step().expect("memory does not fail");
    }

    /// Runs `work` once, right after the next batch is written.
    pub(crate) fn before_publish(&self, work: PublishHook) {
        *self.before_publish.lock() = Some(work);
    }
}

impl Engine for SimEngine {
    type Snapshot<'a> = LayeredSnapshot<MemorySnapshot>;
    type Batch<'a> = LayeredBatch;

    fn snapshot(&self) -> Self::Snapshot<'_> {
        self.inner.snapshot()
    }

    fn load(&self, table: Table, key: &[u8]) -> Result<Option<Bytes>, EngineError> {
        self.inner.load(table, key)
    }

    fn load_many(&self, table: Table, keys: &[&[u8]]) -> Result<Vec<Option<Bytes>>, EngineError> {
        self.inner.load_many(table, keys)
    }

    fn load_durable(&self, table: Table, key: &[u8]) -> Result<Option<Bytes>, EngineError> {
        self.inner.load_durable(table, key)
    }

    fn batch(&self, bytes_hint: usize) -> LayeredBatch {
        self.inner.batch(bytes_hint)
    }

    fn write(&self, batch: LayeredBatch) -> Result<(), EngineError> {
        self.inner.write(batch)?;
        let work = self.before_publish.lock().take();
        if let Some(work) = work {
            work();
        }
        Ok(())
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
