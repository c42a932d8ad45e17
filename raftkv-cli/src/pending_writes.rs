//! Tracks concurrent writes. At most one write per key is in flight, so the last write to a key
//! wins.

use bytes::Bytes;
use std::collections::HashSet;
use tokio::task::JoinSet;

/// The maximum number of writes in flight.
const WRITES_MAX: usize = 256;
/// The maximum total size of the keys and values in flight. A larger key-value pair is written
/// alone.
const BYTES_MAX: usize = 32 << 20;

pub(crate) struct Writes<T> {
    running: JoinSet<Completed<T>>,
    keys: HashSet<Bytes>,
    bytes: usize,
}

struct Completed<T> {
    key: Bytes,
    bytes: usize,
    outcome: T,
}

impl<T: Send + 'static> Writes<T> {
    pub(crate) fn new() -> Writes<T> {
        Writes { running: JoinSet::new(), keys: HashSet::new(), bytes: 0 }
    }

    /// Returns whether a write to this key may start. Any write may start if no writes are in
    /// flight.
    pub(crate) fn can_start(&self, key: &Bytes, bytes: usize) -> bool {
        self.running.is_empty()
            || (self.running.len() < WRITES_MAX && self.bytes + bytes <= BYTES_MAX && !self.keys.contains(key))
    }

    /// Starts a write. The caller must have checked that there is capacity for it.
    pub(crate) fn start(&mut self, key: Bytes, bytes: usize, write: impl Future<Output = T> + Send + 'static) {
        self.bytes += bytes;
        self.keys.insert(key.clone());
        self.running.spawn(async move { Completed { key, bytes, outcome: write.await } });
    }

    /// Waits for a write to complete. Returns `None` if no writes are in flight.
    pub(crate) async fn next(&mut self) -> Option<T> {
        let Completed { key, bytes, outcome } =
            self.running.join_next().await?.expect("a write neither panics nor is cancelled");
        self.bytes -= bytes;
        self.keys.remove(&key);
        Some(outcome)
    }
}
