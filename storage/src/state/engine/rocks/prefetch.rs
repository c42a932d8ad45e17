//! Reads rows into the caches on several threads, ahead of the thread that needs them.
//!
//! A write must read the rows that it replaces. Once the data no longer fits into memory, reading
//! them one at a time would limit the writes to one per disk latency, and even a block from the page
//! cache has to be decompressed. These threads help at two moments:
//!
//! - While RocksDB's cache misses often, they read the keys of an entry that waits for its commit.
//! - If the apply thread still waits for the disk, as in a replay of the log, it reads the keys of a
//!   run in ascending order, and meanwhile these threads read them in descending order.

use crate::state::engine::disk_reads::DiskReads;
use bytes::Bytes;
use parking_lot::{Condvar, Mutex};
use std::collections::VecDeque;
use std::sync::Arc;
use std::thread::{self, JoinHandle};

/// The number of concurrent reads. Disks in a cloud need about this many to reach their rate.
const THREADS: usize = 15;
/// Only this many keys of a run are prefetched, so that no row is evicted before it is needed.
const KEYS_MAX: usize = 4096;
/// A thread is woken for at least this many keys.
const KEYS_PER_THREAD_MIN: usize = 2;

/// Prefetches keys while reads miss the caches. Its threads start when they are first needed.
pub(super) struct Prefetcher {
    shared: Arc<Shared>,
    threads: Mutex<Option<Vec<JoinHandle<()>>>>,
}

type Load = dyn Fn(&[u8]) -> u64 + Send + Sync;

struct Shared {
    load: Box<Load>,
    disk_reads: DiskReads,
    cache_misses: DiskReads,
    queue: Mutex<Queue>,
    changed: Condvar,
}

#[derive(Default)]
struct Queue {
    /// The keys of the run that is being applied. They go first.
    keys: Vec<Bytes>,
    appended: VecDeque<Bytes>,
    is_closed: bool,
}

impl Prefetcher {
    /// `load` reads one key, and returns its misses as for [`record_misses`](Prefetcher::record_misses). It ignores
    /// errors, because the thread that needs the key gets them too.
    pub(super) fn new(load: impl Fn(&[u8]) -> u64 + Send + Sync + 'static) -> Prefetcher {
        let (disk_reads, cache_misses, queue, changed) = Default::default();
        Prefetcher {
            shared: Arc::new(Shared { load: Box::new(load), disk_reads, cache_misses, queue, changed }),
            threads: Mutex::default(),
        }
    }

    /// Records that the apply thread has loaded keys, and how many blocks that belong in the cache were not there.
    pub(super) fn record_misses(&self, keys: usize, blocks: u64) {
        self.shared.cache_misses.record_blocks(keys, blocks);
    }

    pub(super) fn are_misses_frequent(&self) -> bool {
        self.shared.cache_misses.are_frequent()
    }

    /// Adds the keys of entries that are not committed yet. Does not block.
    pub(super) fn announce(&self, keys: &[&[u8]]) {
        let mut queue = self.shared.queue.lock();
        queue.appended.extend(keys.iter().take(KEYS_MAX).map(|key| Bytes::copy_from_slice(key)));
        // The apply thread has probably passed the oldest keys.
        let excess = queue.appended.len().saturating_sub(KEYS_MAX);
        queue.appended.drain(..excess);
        drop(queue);
        self.wake(keys.len().div_ceil(KEYS_PER_THREAD_MIN));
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
        // The caller is about to read the first key itself.
        self.shared.queue.lock().keys =
            keys.iter().skip(1).take(KEYS_MAX).map(|key| Bytes::copy_from_slice(key)).collect();
        self.wake(keys.len() / KEYS_PER_THREAD_MIN);
    }

    fn wake(&self, threads: usize) {
        self.threads.lock().get_or_insert_with(|| self.start());
        for _ in 0..threads.min(THREADS) {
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
        while let Some((key, is_awaited)) = self.next_key() {
            self.cache_misses.record_blocks(0, (self.load)(&key));
            if is_awaited {
                self.disk_reads.record(0);
            } else {
                DiskReads::ignore_earlier();
            }
        }
    }

    /// Returns a key, and whether the apply thread is about to read it.
    fn next_key(&self) -> Option<(Bytes, bool)> {
        let mut queue = self.queue.lock();
        self.changed.wait_while(&mut queue, |it| it.keys.is_empty() && it.appended.is_empty() && !it.is_closed);
        queue.keys.pop().map(|key| (key, true)).or_else(|| queue.appended.pop_front().map(|key| (key, false)))
    }
}

impl Drop for Prefetcher {
    /// Waits for the threads, because they keep the database open.
    fn drop(&mut self) {
        *self.shared.queue.lock() = Queue { is_closed: true, ..Queue::default() };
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
            0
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
    fn announced_keys_are_read_and_their_misses_keep_the_announcements_going() {
        let (loaded, loads) = channel();
        let prefetcher = Prefetcher::new(move |key| loaded.send(key[0]).map_or(0, |()| 1));
        prefetcher.record_misses(1000, 0);
        assert!(!prefetcher.are_misses_frequent());
        prefetcher.announce(&[&[7][..]; 1000]);
        (0..1000).for_each(|_| assert_eq!(loads.recv_timeout(Duration::from_secs(60)), Ok(7)));
        prefetcher.record_misses(1000, 0);
        assert!(prefetcher.are_misses_frequent());
    }

    #[test]
    fn no_thread_starts_while_reads_are_cached() {
        let prefetcher = Prefetcher::new(|_| 0);
        prefetcher.prefetch(&[&b"key"[..]; 1000]);
        assert!(prefetcher.threads.lock().is_none());
    }
}
