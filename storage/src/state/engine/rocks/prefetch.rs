//! Reads rows into the caches on several threads, ahead of the thread that needs them.
//!
//! A write must read the rows that it replaces. Once the data no longer fits into memory, reading
//! them one at a time would limit the writes to one per disk latency. The apply thread reads the
//! keys of a run in ascending order, and meanwhile these threads read them in descending order.

use crate::state::engine::disk_reads::DiskReads;
use bytes::Bytes;
use parking_lot::{Condvar, Mutex};
use std::sync::Arc;
use std::thread::{self, JoinHandle};

/// The number of concurrent reads. Disks in a cloud need about this many to reach their rate.
const THREADS: usize = 15;
/// Only this many keys of a run are prefetched, so that no row is evicted before it is needed.
const KEYS_MAX: usize = 4096;
/// A thread is woken for at least this many keys.
const KEYS_PER_THREAD_MIN: usize = 2;

/// Prefetches keys while reads go to the disk. Its threads start when they are first needed.
pub(super) struct Prefetcher {
    shared: Arc<Shared>,
    threads: Mutex<Option<Vec<JoinHandle<()>>>>,
}

type Load = dyn Fn(&[u8]) + Send + Sync;

struct Shared {
    load: Box<Load>,
    disk_reads: DiskReads,
    queue: Mutex<Queue>,
    changed: Condvar,
}

#[derive(Default)]
struct Queue {
    keys: Vec<Bytes>,
    is_closed: bool,
}

impl Prefetcher {
    /// `load` reads one key. It ignores errors, because the thread that needs the key gets them too.
    pub(super) fn new(load: impl Fn(&[u8]) + Send + Sync + 'static) -> Prefetcher {
        let (disk_reads, queue, changed) = Default::default();
        Prefetcher {
            shared: Arc::new(Shared { load: Box::new(load), disk_reads, queue, changed }),
            threads: Mutex::default(),
        }
    }

    /// Replaces the keys that are waiting, unless the caches serve nearly all reads.
    pub(super) fn prefetch(&self, keys: &[&[u8]]) {
        // Asking the kernel for its count would cost more than applying a single key.
        if keys.len() < KEYS_PER_THREAD_MIN {
            return;
        }
        // This counts the caller's disk reads for its previous keys.
        self.shared.disk_reads.record(keys.len());
        if self.shared.disk_reads.are_frequent() {
            self.enqueue(keys);
        }
    }

    fn enqueue(&self, keys: &[&[u8]]) {
        let wanted = THREADS.min(keys.len() / KEYS_PER_THREAD_MIN);
        if wanted == 0 {
            return;
        }
        self.threads.lock().get_or_insert_with(|| self.start());
        // The caller is about to read the first key itself.
        self.shared.queue.lock().keys =
            keys[1..].iter().take(KEYS_MAX).map(|key| Bytes::copy_from_slice(key)).collect();
        for _ in 0..wanted {
            self.shared.changed.notify_one();
        }
    }

    fn start(&self) -> Vec<JoinHandle<()>> {
        let start = |_| {
            let shared = self.shared.clone();
            let thread = thread::Builder::new().name("raftkv-prefetch".into()).spawn(move || shared.run());
            thread.inspect_err(|error| tracing::warn!(%error, "cannot start a prefetch thread")).ok()
        };
        (0..THREADS).map_while(start).collect()
    }
}

impl Shared {
    fn run(&self) {
        while let Some(key) = self.next_key() {
            (self.load)(&key);
            self.disk_reads.record(0);
        }
    }

    fn next_key(&self) -> Option<Bytes> {
        let mut queue = self.queue.lock();
        self.changed.wait_while(&mut queue, |queue| queue.keys.is_empty() && !queue.is_closed);
        queue.keys.pop()
    }
}

impl Drop for Prefetcher {
    /// Waits for the threads, because they keep the database open.
    fn drop(&mut self) {
        *self.shared.queue.lock() = Queue { keys: Vec::new(), is_closed: true };
        self.shared.changed.notify_all();
        for thread in self.threads.get_mut().take().unwrap_or_default() {
            let _panic = thread.join();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::sync::mpsc::channel;
    use std::time::Duration;

    #[test]
    fn the_last_keys_are_read_concurrently_and_dropping_releases_the_reader() {
        let (loaded, loads) = channel();
        let disk = Arc::new(parking_lot::RwLock::new(()));
        let (stalled, in_use) = (disk.write(), disk.clone());
        let prefetcher = Prefetcher::new(move |key| {
            loaded.send(key[0]).unwrap();
            drop(in_use.read());
        });
        let keys: Vec<[u8; 1]> = (0..100).map(|number| [number]).collect();
        prefetcher.enqueue(&keys.iter().map(|key| &key[..]).collect::<Vec<_>>());

        let mut first: Vec<u8> = (0..THREADS).map(|_| loads.recv_timeout(Duration::from_secs(60)).unwrap()).collect();
        first.sort_unstable();
        assert_eq!(first, (85..100).collect::<Vec<u8>>());
        drop(stalled);
        drop(prefetcher);
        assert_eq!(Arc::strong_count(&disk), 1);
    }

    #[test]
    fn no_thread_starts_while_reads_are_cached() {
        let prefetcher = Prefetcher::new(|_| {});
        prefetcher.prefetch(&[&b"key"[..]; 1000]);
        assert!(prefetcher.threads.lock().is_none());
    }
}
