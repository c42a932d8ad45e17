//! The contents of a file, and the data that survives a power cut.

use super::SECTOR_BYTES;
use crate::environment::random::Random;
use std::collections::BTreeSet;
use std::io;

/// The size of a page, which is the unit of the page cache.
const PAGE_BYTES: usize = 4096;

/// The cached and the durable contents of one simulated file.
#[derive(Debug, Default)]
pub(super) struct FileState {
    /// The contents as a process reads them.
    current: Vec<u8>,
    /// The contents on the disk.
    durable: Vec<u8>,
    /// Sectors written since the last flush.
    dirty: BTreeSet<usize>,
    /// Pages that are not in the page cache.
    evicted: BTreeSet<usize>,
    /// The number of evicted pages that were read because a write covered only a part of them.
    reads_for_writes: u64,
}

impl FileState {
    pub(super) fn flushed(bytes: &[u8]) -> FileState {
        FileState { current: bytes.to_vec(), durable: bytes.to_vec(), ..FileState::default() }
    }

    pub(super) fn contents(&self) -> &[u8] {
        &self.current
    }

    pub(super) fn reads_for_writes(&self) -> u64 {
        self.reads_for_writes
    }

    pub(super) fn length(&self) -> u64 {
        self.current.len() as u64
    }

    pub(super) fn read(&self, buffer: &mut [u8], offset: u64) -> io::Result<()> {
        let from = usize::try_from(offset).map_err(io::Error::other)?;
        let part = self.current.get(from..from + buffer.len()).ok_or(io::ErrorKind::UnexpectedEof)?;
        buffer.copy_from_slice(part);
        Ok(())
    }

    pub(super) fn write(&mut self, bytes: &[u8], offset: u64) {
        if bytes.is_empty() {
            return;
        }
        let from = usize::try_from(offset).expect("simulated files are small");
        let to = from + bytes.len();
        if self.current.len() < to {
            self.current.resize(to, 0);
        }
        self.current[from..to].copy_from_slice(bytes);
        self.dirty.extend(from / SECTOR_BYTES..to.div_ceil(SECTOR_BYTES));
        for page in from / PAGE_BYTES..to.div_ceil(PAGE_BYTES) {
            let is_partial = from > page * PAGE_BYTES || to < (page + 1) * PAGE_BYTES;
            self.reads_for_writes += u64::from(self.evicted.remove(&page) && is_partial);
        }
    }

    pub(super) fn evict(&mut self) {
        self.evicted = (0..self.current.len().div_ceil(PAGE_BYTES)).collect();
    }

    pub(super) fn sync(&mut self) {
        self.durable.resize(self.current.len(), 0);
        for sector in std::mem::take(&mut self.dirty) {
            let (from, to) = bounds(sector, self.current.len());
            self.durable[from..to].copy_from_slice(&self.current[from..to]);
        }
    }

    /// Treats written data as flushed, though it is not on the disk.
    pub(super) fn forget(&mut self) {
        self.dirty.clear();
    }

    /// Simulates a power cut. Returns the numbers of lost and torn sectors.
    pub(super) fn crash(&mut self, random: &mut Random) -> (u64, u64) {
        let (mut lost, mut torn) = (0, 0);
        let grown = self.current.len() > self.durable.len() && random.chance(500);
        if grown {
            self.durable.resize(self.current.len(), 0);
        }
        for sector in std::mem::take(&mut self.dirty) {
            let (from, to) = bounds(sector, self.durable.len());
            if from >= to {
                continue;
            }
            let kept = match random.below(3) {
                0 => 0,
                1 => to - from,
                _ => random.index(to - from),
            };
            lost += u64::from(kept == 0);
            torn += u64::from(kept > 0 && kept < to - from);
            self.durable[from..from + kept].copy_from_slice(&self.current[from..from + kept]);
        }
        self.discard_cache();
        (lost, torn)
    }

    /// Simulates a power cut in which `keeps` decides whether each unflushed sector survives. Returns
    /// the number of lost sectors.
    pub(super) fn crash_keeping(&mut self, mut keeps: impl FnMut() -> bool) -> u64 {
        let mut lost = 0;
        for sector in std::mem::take(&mut self.dirty) {
            if keeps() {
                let (from, to) = bounds(sector, self.current.len());
                self.durable.resize(self.durable.len().max(to), 0);
                self.durable[from..to].copy_from_slice(&self.current[from..to]);
            } else {
                lost += 1;
            }
        }
        self.discard_cache();
        lost
    }

    /// Loses all data that is not on the disk.
    pub(super) fn discard_cache(&mut self) {
        self.dirty.clear();
        self.current.clone_from(&self.durable);
    }

    /// Flips a bit on the disk and in the cache. Returns the offset of the changed byte.
    pub(super) fn rot(&mut self, random: &mut Random) -> Option<u64> {
        let length = self.durable.len().min(self.current.len());
        if length == 0 {
            return None;
        }
        // Most of a log is unused and zero, so the search prefers bytes that are not zero.
        let at =
            (0..64).map(|_| random.index(length)).find(|at| self.durable[*at] != 0).unwrap_or(random.index(length));
        let bit = 1 << random.below(8);
        self.durable[at] ^= bit;
        self.current[at] ^= bit;
        Some(at as u64)
    }
}

fn bounds(sector: usize, length: usize) -> (usize, usize) {
    (sector * SECTOR_BYTES, ((sector + 1) * SECTOR_BYTES).min(length))
}
