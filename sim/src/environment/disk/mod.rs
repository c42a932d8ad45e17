//! A disk with realistic failures.
//!
//! It is one directory of files. Written data is readable at once, as through a page cache, and
//! survives the process. It survives a power cut only after its file was flushed, and a new name
//! only after the directory was flushed. In a power cut each unflushed sector is lost, kept or
//! *torn*, which means that its beginning is new and its end is old. A prefix of the unflushed
//! directory changes is kept, as with a journal.
//!
//! Faults are injected one at a time: reads, writes and flushes that fail; a flush that fails but
//! marks the pages clean, so the data can be read until a power cut loses it; a full disk; flipped
//! bits; a misdirected write; the loss of everything.
//!
//! A disk outlives its processes. File handles of an earlier process fail, so that it cannot change
//! anything after its crash.

mod file;
mod operations;
mod statistics;
#[cfg(test)]
mod tests;

pub use statistics::DiskStatistics;

use crate::environment::random::Random;
use file::FileState;
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

/// The size of a sector, which is the unit that a power cut keeps, loses or tears.
pub const SECTOR_BYTES: usize = 512;

/// A fault that affects the next matching operation.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum DiskFault {
    /// A read fails.
    Read,
    /// A write fails after writing a part of its data.
    Write,
    /// A flush fails, and its data stays dirty.
    Sync,
    /// A flush fails, and its data counts as clean: it can be read, but a power cut loses it.
    SyncForgets,
    /// A write goes to the next sector and reports success.
    Misdirected,
}

/// A simulated disk with injectable faults. Clones refer to the same disk.
#[derive(Clone)]
pub struct SimDisk(Arc<Mutex<State>>);

struct State {
    random: Random,
    files: BTreeMap<u64, FileState>,
    next_file: u64,
    /// The names as a process sees them.
    names: BTreeMap<String, u64>,
    /// The names after a power cut.
    durable_names: BTreeMap<String, u64>,
    /// Directory changes since the last flush.
    changes: Vec<NameChange>,
    life: u64,
    /// The number of changes that may still succeed before the power fails.
    power_left: Option<u32>,
    fault: Option<DiskFault>,
    full: bool,
    statistics: DiskStatistics,
}

enum NameChange {
    Set(String, u64),
    Rename(String, String),
    Remove(String),
}

impl NameChange {
    fn apply(self, names: &mut BTreeMap<String, u64>) {
        match self {
            NameChange::Set(name, file) => {
                names.insert(name, file);
            }
            NameChange::Rename(from, to) => {
                if let Some(file) = names.remove(&from) {
                    names.insert(to, file);
                }
            }
            NameChange::Remove(name) => {
                names.remove(&name);
            }
        }
    }
}

impl SimDisk {
    /// An empty disk. `seed` determines the result of [`storage::wal::disk::Disk::random`].
    #[must_use]
    pub fn new(seed: u64) -> SimDisk {
        SimDisk(Arc::new(Mutex::new(State {
            random: Random::new(seed),
            files: BTreeMap::new(),
            next_file: 0,
            names: BTreeMap::new(),
            durable_names: BTreeMap::new(),
            changes: Vec::new(),
            life: 0,
            power_left: None,
            fault: None,
            full: false,
            statistics: DiskStatistics::default(),
        })))
    }

    /// Simulates the death of the process. Its file handles fail from here on; the page cache
    /// survives.
    pub fn kill(&self) {
        let mut state = self.lock();
        state.life += 1;
        (state.power_left, state.fault) = (None, None);
        let named: Vec<u64> = state.names.values().chain(state.durable_names.values()).copied().collect();
        state.files.retain(|file, _| named.contains(file));
    }

    /// Cuts the power: `random` decides whether unflushed data is lost, kept or torn.
    pub fn crash(&self, random: &mut Random) {
        let mut state = self.lock();
        let changes = std::mem::take(&mut state.changes);
        let kept = random.index(changes.len() + 1);
        state.statistics.names_lost += (changes.len() - kept) as u64;
        for change in changes.into_iter().take(kept) {
            change.apply(&mut state.durable_names);
        }
        state.names = state.durable_names.clone();
        let State { files, statistics, .. } = &mut *state;
        for file in files.values_mut() {
            let (lost, torn) = file.crash(random);
            statistics.lost += lost;
            statistics.torn += torn;
        }
        drop(state);
        self.kill();
    }

    /// Lets this many more writes, flushes and directory changes succeed. All later operations fail
    /// until the process is killed or the power is cut.
    pub fn cut_power_after(&self, operations: u32) {
        self.lock().power_left = Some(operations);
    }

    /// Injects this fault into the next matching operation of the current process.
    pub fn fail_next(&self, fault: DiskFault) {
        self.lock().fault = Some(fault);
    }

    /// Sets whether the disk is full.
    pub fn set_full(&self, full: bool) {
        self.lock().full = full;
    }

    /// Flips one durable bit, in a file whose name `hits` accepts. Returns the file name and the
    /// offset.
    pub fn rot(&self, random: &mut Random, hits: impl Fn(&str) -> bool) -> Option<(String, u64)> {
        let mut state = self.lock();
        let candidates: Vec<(String, u64)> = state
            .durable_names
            .iter()
            .filter(|(name, _)| hits(name))
            .map(|(name, file)| (name.clone(), *file))
            .collect();
        if candidates.is_empty() {
            return None;
        }
        let (name, file) = random.pick(&candidates).clone();
        let offset = state.files.get_mut(&file)?.rot(random)?;
        Some((name, offset))
    }

    /// Removes everything, as if the disk had been replaced. No process may be using it.
    pub fn wipe(&self) {
        let mut state = self.lock();
        state.life += 1;
        state.files.clear();
        state.names.clear();
        state.durable_names.clear();
        state.changes.clear();
    }

    /// The number of faults so far.
    #[must_use]
    pub fn statistics(&self) -> DiskStatistics {
        self.lock().statistics
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
