//! Detects that reads go to the disk.
//!
//! Spreading reads over many threads pays only if they wait for the disk. Their duration cannot
//! tell, because a thread is also slow when it waits for a CPU. The kernel, however, counts the
//! sectors that each thread has read from a disk.

use nix::sys::resource::{UsageWho, getrusage};
use std::cell::Cell;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};

/// The number of reads after which the result is updated.
const WINDOW_READS: u64 = 256;
const SECTORS_PER_BLOCK: u64 = 16;
/// This is one block for every eight reads.
const SECTORS_PER_READ_MIN: u64 = SECTORS_PER_BLOCK / 8;

thread_local! {
    /// The kernel's count at this thread's last call of [`DiskReads::record`].
    static SECTORS_BEFORE: Cell<Option<u64>> = const { Cell::new(None) };
}

/// Tells whether many of the recent reads of a group of threads went to the disk.
#[derive(Debug, Default)]
pub struct DiskReads {
    reads: AtomicU64,
    sectors: AtomicU64,
    are_frequent: AtomicBool,
}

impl DiskReads {
    /// Counts `reads` reads, and what the calling thread has read from the disk since its last call.
    pub fn record(&self, reads: usize) {
        let now = getrusage(UsageWho::RUSAGE_THREAD).map_or(0, |usage| u64::try_from(usage.block_reads()).unwrap_or(0));
        let before = SECTORS_BEFORE.replace(Some(now)).unwrap_or(now);
        self.add(reads as u64, now.saturating_sub(before));
    }

    /// Keeps what the calling thread has read so far out of its next call of [`record`](DiskReads::record).
    pub(crate) fn ignore_earlier() {
        SECTORS_BEFORE.set(None);
    }

    /// Counts `reads` reads and blocks from RocksDB's files, although the page cache may have had them.
    pub(crate) fn record_blocks(&self, reads: usize, blocks: u64) {
        self.add(reads as u64, blocks * SECTORS_PER_BLOCK);
    }

    /// Whether many of the recent reads went to the disk.
    pub fn are_frequent(&self) -> bool {
        self.are_frequent.load(Relaxed)
    }

    /// Concurrent calls may count a few reads in the wrong window, which is harmless.
    fn add(&self, reads: u64, sectors: u64) {
        self.sectors.fetch_add(sectors, Relaxed);
        if self.reads.fetch_add(reads, Relaxed) + reads >= WINDOW_READS {
            let (reads, sectors) = (self.reads.swap(0, Relaxed).max(WINDOW_READS), self.sectors.swap(0, Relaxed));
            self.are_frequent.store(sectors >= reads * SECTORS_PER_READ_MIN, Relaxed);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_result_follows_the_latest_window() {
        let disk_reads = DiskReads::default();
        disk_reads.add(100, 1600);
        assert!(!disk_reads.are_frequent(), "the window is not complete");
        disk_reads.add(200, 0);
        assert!(disk_reads.are_frequent());
        disk_reads.add(300, 160);
        assert!(!disk_reads.are_frequent(), "ten blocks are too few");
    }
}
