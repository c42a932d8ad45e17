//! Keeps recent writes in memory, in front of another engine, which is called the *base*
//! (`docs/decisions/0016-write-path.md`).
//!
//! Writes go to the *active* layer. A full layer is *frozen*, and flushed to the base in key order,
//! without the rows that were overwritten meanwhile. Its rows of `current` and `meta` then stay in
//! memory as a cache until the next layer is frozen. Reads look in the active layer, the frozen
//! layer, and the base.
//!
//! A flush writes `changes` and `history` first. Then it writes `current` and `meta` in one batch,
//! which includes the position of the last applied log entry. A crash between these two steps
//! leaves rows of revisions that the state has not reached. Reads ignore these rows
//! (`apply/rows.rs`), and replaying the log writes the same rows again.
//!
//! There are two layers at most. If the active layer fills up during a flush, the writer waits.
//!
//! This module starts no thread. The owner of the engine calls [`Layered::flush_step`], so the
//! simulator runs this code too.

mod cursor;
mod layer;
mod row;

pub use cursor::LayeredCursor;
pub(in crate::state) use row::prefetching;
pub use row::{LayeredBatch, Row};

use super::{Batch, Engine, EngineError, SHARED_BYTES_MIN, Snapshot, Table};
use bytes::Bytes;
use layer::{Layer, Lengths, View};
use parking_lot::{Mutex, RwLock};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};

/// An engine that layers are flushed to.
pub trait Base: Engine {
    /// Writes rows of `history` or `changes`. Their keys must be in ascending order. The rows are
    /// durable after the next flush at the latest.
    fn ingest(&self, table: Table, rows: &[&Row]) -> Result<(), EngineError>;

    /// Announces the size of the largest row of `current` that the next write has.
    fn expect_rows_up_to(&self, _bytes: usize) {}
}

/// Writes rows in one batch.
pub(crate) fn write_rows(engine: &impl Engine, tables: &[(Table, &[&Row])]) -> Result<(), EngineError> {
    /// The overhead for a row's kind, table and lengths.
    const FRAMING_BYTES: usize = 16;
    let mut batch =
        engine.batch(tables.iter().flat_map(|(_, rows)| *rows).map(|row| row.bytes() + FRAMING_BYTES).sum());
    for (table, rows) in tables {
        for row in prefetching(rows) {
            match row.value() {
                Some(value) => batch.put(*table, row.key(), value),
                None => batch.delete(*table, row.key()),
            }
        }
    }
    engine.write(batch)
}

/// Recent writes in memory, in front of another engine.
#[derive(Debug)]
pub struct Layered<B> {
    base: B,
    layer_bytes: usize,
    layers: RwLock<Layers>,
    /// The next step for the frozen layer. Locked during a step, and before `layers`.
    step: Mutex<Option<Step>>,
    /// The previously frozen layer. The next flush step frees it, so that no write waits for the
    /// deallocation.
    replaced: Mutex<Option<Arc<Layer>>>,
    spare: Mutex<row::Spare>,
    is_stalled: AtomicBool,
    /// After a step has failed, nothing more is written.
    failure: OnceLock<EngineError>,
}

#[derive(Debug, Clone, Default)]
struct Layers {
    active: Arc<Layer>,
    frozen: Arc<Layer>,
    /// Whether some of the frozen layer is not yet durable in the base.
    is_flushing: bool,
}

#[derive(Debug, Clone, Copy)]
enum Step {
    Changes,
    History,
    Publish,
    Sync,
}

impl<B: Base> Layered<B> {
    /// Creates the engine. A layer is frozen when the layer and its flush would take `layer_bytes`
    /// of memory.
    pub fn new(base: B, layer_bytes: usize) -> Layered<B> {
        let (is_stalled, failure) = (AtomicBool::new(false), OnceLock::new());
        Layered {
            base,
            layer_bytes,
            layers: RwLock::default(),
            step: Mutex::default(),
            replaced: Mutex::default(),
            spare: Mutex::default(),
            is_stalled,
            failure,
        }
    }

    /// The engine behind the layers.
    pub fn base(&self) -> &B {
        &self.base
    }

    /// Whether [`flush_step`](Layered::flush_step) has work.
    pub fn is_flushing(&self) -> bool {
        self.layers.read().is_flushing
    }

    /// Does the next step of the flush that is under way, if there is one.
    pub fn flush_step(&self) -> Result<(), EngineError> {
        self.advance(&mut self.step.lock())
    }

    /// Flushes, and runs `work` while the base holds whole batches only.
    pub fn while_flushed<T>(&self, work: impl FnOnce(&B) -> T) -> Result<T, EngineError> {
        let mut step = self.step.lock();
        self.freeze(&mut step)?;
        self.finish(&mut step)?;
        Ok(work(&self.base))
    }

    /// Bytes of memory for the rows that are not flushed.
    pub fn unflushed_bytes(&self) -> u64 {
        self.unflushed(Layer::bytes)
    }

    /// The number of keys of `current` among the unflushed rows. The base may have these keys too.
    pub(crate) fn unflushed_keys(&self) -> u64 {
        self.unflushed(Layer::keys)
    }

    /// Whether the writer waits for a flush.
    pub(crate) fn is_stalled(&self) -> bool {
        self.is_stalled.load(Ordering::Relaxed)
    }

    /// Returns the error of a failed flush, if there was one.
    pub(crate) fn check(&self) -> Result<(), EngineError> {
        self.failure.get().cloned().map_or(Ok(()), Err)
    }

    fn unflushed(&self, measure: fn(&Layer) -> usize) -> u64 {
        let layers = self.layers.read();
        (measure(&layers.active) + if layers.is_flushing { measure(&layers.frozen) } else { 0 }) as u64
    }

    /// Finishes the flush that is under way, and begins the next.
    fn freeze(&self, step: &mut Option<Step>) -> Result<(), EngineError> {
        self.finish(step)?;
        let frozen = self.layers.read().active.clone();
        if frozen.lengths() != Lengths::default() {
            let next = Layers { active: Arc::new(frozen.successor()), frozen, is_flushing: true };
            *self.replaced.lock() = Some(std::mem::replace(&mut *self.layers.write(), next).frozen);
            *step = Some(Step::Changes);
        }
        Ok(())
    }

    fn finish(&self, step: &mut Option<Step>) -> Result<(), EngineError> {
        while step.is_some() {
            self.advance(step)?;
        }
        Ok(())
    }

    fn advance(&self, step: &mut Option<Step>) -> Result<(), EngineError> {
        self.check()?;
        let Some(now) = *step else { return Ok(()) };
        *self.replaced.lock() = None;
        let frozen = self.layers.read().frozen.clone();
        let rows = frozen.rows();
        let (done, next) = match now {
            Step::Changes => (self.base.ingest(Table::Changes, &rows.sorted(Table::Changes)), Some(Step::History)),
            Step::History => (self.base.ingest(Table::History, &rows.sorted(Table::History)), Some(Step::Publish)),
            Step::Publish => {
                let [current, meta] = [Table::Current, Table::Meta].map(|table| rows.sorted(table));
                self.base.expect_rows_up_to(current.iter().map(|row| row.bytes()).max().unwrap_or(0));
                (write_rows(&self.base, &[(Table::Current, &current), (Table::Meta, &meta)]), Some(Step::Sync))
            }
            Step::Sync => (self.base.flush(true), None),
        };
        done.map_err(|error| self.failure.get_or_init(|| error).clone())?;
        *step = next;
        if next.is_none() {
            // The old layer is freed below, outside the lock, unless a snapshot still uses it.
            let cache = Arc::new(rows.to_cache());
            let mut layers = self.layers.write();
            (layers.frozen, layers.is_flushing) = (cache, false);
        }
        Ok(())
    }
}

impl Layers {
    /// Looks a key up in both layers. Returns `None` if neither has a row for it.
    fn load(&self, table: Table, key: &[u8], visible: u32) -> Option<Option<Bytes>> {
        self.active.load(table, key, visible).or_else(|| self.frozen.load(table, key, u32::MAX))
    }
}

impl<B: Base> Engine for Layered<B> {
    type Snapshot<'a> = LayeredSnapshot<B::Snapshot<'a>>;
    type Batch<'a> = LayeredBatch;

    fn snapshot(&self) -> Self::Snapshot<'_> {
        // The snapshot is taken under the lock, so the base has no row of the active layer.
        let layers = self.layers.read();
        LayeredSnapshot { view: layers.active.view(), base: self.base.snapshot(), layers: layers.clone() }
    }

    fn load(&self, table: Table, key: &[u8]) -> Result<Option<Bytes>, EngineError> {
        let known = self.layers.read().load(table, key, u32::MAX);
        known.map_or_else(|| self.base.load(table, key), Ok)
    }

    fn load_many(&self, table: Table, keys: &[&[u8]]) -> Result<Vec<Option<Bytes>>, EngineError> {
        let layers = self.layers.read();
        layers.active.prefetch(table, keys);
        let known: Vec<_> = keys.iter().map(|key| layers.load(table, key, u32::MAX)).collect();
        drop(layers);
        let rest: Vec<_> = keys.iter().zip(&known).filter(|(_, known)| known.is_none()).map(|(key, _)| *key).collect();
        let mut loaded = if rest.is_empty() { Vec::new() } else { self.base.load_many(table, &rest)? }.into_iter();
        Ok(known.into_iter().map(|known| known.or_else(|| loaded.next()).expect("each key has an answer")).collect())
    }

    fn load_durable(&self, table: Table, key: &[u8]) -> Result<Option<Bytes>, EngineError> {
        self.base.load_durable(table, key)
    }

    fn batch(&self, _bytes_hint: usize) -> LayeredBatch {
        LayeredBatch { spare: std::mem::take(&mut self.spare.lock()), rows: Vec::with_capacity(64) }
    }

    fn write(&self, batch: LayeredBatch) -> Result<(), EngineError> {
        self.check()?;
        *self.spare.lock() = batch.spare;
        let weight = self.layers.read().active.append(batch.rows);
        if weight < self.layer_bytes {
            return Ok(());
        }
        self.is_stalled.store(self.is_flushing(), Ordering::Relaxed);
        let mut step = self.step.lock();
        // Another thread may have frozen the layer meanwhile.
        let is_active = self.layers.read().active.bytes() > 0;
        let frozen = if is_active { self.freeze(&mut step) } else { Ok(()) };
        self.is_stalled.store(false, Ordering::Relaxed);
        frozen
    }

    fn skipped_rows(&self) -> u64 {
        self.base.skipped_rows() + cursor::skipped_rows()
    }

    fn flush(&self, wait: bool) -> Result<(), EngineError> {
        if wait { self.while_flushed(|_| ()) } else { self.freeze(&mut self.step.lock()) }
    }

    fn discard(&self, revision: u64) {
        self.base.discard(revision);
    }

    fn discard_before(&self) -> u64 {
        self.base.discard_before()
    }
}

/// A consistent view of all tables. It keeps its layers in memory, so use it for one read, and not
/// for as long as a client is connected.
pub struct LayeredSnapshot<S> {
    layers: Layers,
    /// The visible rows of the active layer.
    view: View,
    base: S,
}

impl<S: Snapshot> Snapshot for LayeredSnapshot<S> {
    type Cursor<'a>
        = LayeredCursor<'a, LayeredCursor<'a, S::Cursor<'a>>>
    where
        Self: 'a;

    fn in_bulk(self) -> Self {
        LayeredSnapshot { base: self.base.in_bulk(), ..self }
    }

    fn with_skip_limit(self) -> Self {
        LayeredSnapshot { base: self.base.with_skip_limit(), ..self }
    }

    fn load(&self, table: Table, key: &[u8]) -> Result<Option<Bytes>, EngineError> {
        match self.layers.load(table, key, self.view.lengths[table as usize]) {
            Some(Some(value)) if value.len() >= SHARED_BYTES_MIN => Ok(Some(value)),
            // Copy a small value: watches keep these values, and a shared value would keep its whole
            // chunk in memory.
            Some(known) => Ok(known.map(|value| Bytes::copy_from_slice(&value))),
            None => self.base.load(table, key),
        }
    }

    fn cursor(&self, table: Table, lower: &[u8], upper: Option<&[u8]>) -> Self::Cursor<'_> {
        let Layers { active, frozen, is_flushing } = &self.layers;
        let unflushed = if *is_flushing { frozen.lengths()[table as usize] } else { 0 };
        let below = LayeredCursor::new(frozen, table, unflushed, (lower, upper), self.base.cursor(table, lower, upper));
        LayeredCursor::new(active, table, self.view.lengths[table as usize], (lower, upper), below)
    }
}
