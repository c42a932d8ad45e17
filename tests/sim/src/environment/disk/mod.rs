//! A disk with realistic failures, for the simulator and for the tests of the log.
//!
//! The disk is one directory of files. Written data is readable at once, as through a page cache,
//! and survives the process. The data is certain to survive a power cut only after its file was
//! flushed, and a new file name is certain to survive only after the directory was flushed. In a
//! power cut, each unflushed sector is lost, kept or *torn*, where torn means that the beginning of
//! the sector has the new data and its end has the old data. A prefix of the unflushed directory
//! changes is kept, as in a file system with a journal.
//!
//! A disk outlives its processes. The file handles of an earlier process fail, so that the process
//! cannot change anything after its crash.
//!
//! `faults` injects failures into the operations of a running process, and `crash` ends the
//! process.
//!
//! A seed must always reproduce the same simulation. Some faults are used only by the tests of the
//! log. The code for such a fault must therefore draw no random numbers unless the fault has been
//! injected.

mod crash;
mod faults;
mod file;
mod operations;
mod statistics;
#[cfg(test)]
mod tests;

pub use faults::DiskFault;
pub use statistics::DiskStatistics;

use crate::environment::random::Random;
use faults::Power;
use file::FileState;
use parking_lot::{Mutex, MutexGuard};
use std::collections::BTreeMap;
use std::sync::Arc;

/// The size of a sector, which is the unit that a power cut keeps, loses or tears.
pub const SECTOR_BYTES: usize = 512;

/// A simulated disk with injectable faults. Clones refer to the same disk.
#[derive(Clone)]
pub struct SimDisk(Arc<Mutex<State>>);

struct State {
    random: Random,
    files: BTreeMap<u64, FileState>,
    /// Files that were created and removed since the last flush of the directory, and that no process
    /// has open. They are retained because a power cut may keep the creation and lose the removal.
    unlinked: BTreeMap<u64, FileState>,
    next_file: u64,
    /// The names as a process sees them.
    names: BTreeMap<String, u64>,
    /// The names as of the last flush of the directory.
    durable_names: BTreeMap<String, u64>,
    /// Directory changes since the last flush.
    changes: Vec<NameChange>,
    /// Identifies the current process, so that the handles of earlier processes can be rejected.
    life: u64,
    power: Power,
    fault: Option<DiskFault>,
    /// The only file that `fault` affects, if the fault is restricted to a file.
    fault_file: Option<u64>,
    full: bool,
    capacity_bytes: Option<u64>,
    statistics: DiskStatistics,
}

#[derive(Clone)]
enum NameChange {
    Set(String, u64),
    Rename(String, String),
    Remove(String),
}

impl SimDisk {
    /// Creates an empty disk. `seed` determines the result of [`storage::wal::disk::Disk::random`].
    #[must_use]
    pub fn new(seed: u64) -> SimDisk {
        SimDisk(Arc::new(Mutex::new(State {
            random: Random::new(seed),
            files: BTreeMap::new(),
            unlinked: BTreeMap::new(),
            next_file: 0,
            names: BTreeMap::new(),
            durable_names: BTreeMap::new(),
            changes: Vec::new(),
            life: 0,
            power: Power::On,
            fault: None,
            fault_file: None,
            full: false,
            capacity_bytes: None,
            statistics: DiskStatistics::default(),
        })))
    }

    /// Creates a disk on which `files` are durable.
    #[must_use]
    pub fn with_files(seed: u64, files: &BTreeMap<String, Vec<u8>>) -> SimDisk {
        let disk = SimDisk::new(seed);
        let mut state = disk.lock();
        for (name, bytes) in files {
            let file = state.add_file(FileState::flushed(bytes));
            state.names.insert(name.clone(), file);
        }
        state.durable_names = state.names.clone();
        drop(state);
        disk
    }

    /// Returns the name and contents of every file, as a process would read them.
    #[must_use]
    pub fn files(&self) -> BTreeMap<String, Vec<u8>> {
        let state = self.lock();
        state.names.iter().map(|(name, file)| (name.clone(), state.files[file].contents().to_vec())).collect()
    }

    /// Evicts every page from the page cache. This affects only [`SimDisk::reads_for_writes`].
    pub fn evict_page_cache(&self) {
        self.lock().files.values_mut().for_each(FileState::evict);
    }

    /// Counts the evicted pages that had to be read because a write covered only a part of them, in
    /// the files whose names `matches` accepts.
    #[must_use]
    pub fn reads_for_writes(&self, matches: impl Fn(&str) -> bool) -> u64 {
        let state = self.lock();
        let files = state.names.iter().filter(|(name, _)| matches(name));
        files.map(|(_, file)| state.files[file].reads_for_writes()).sum()
    }

    /// Removes everything, as if the disk had been replaced. No process may be using it.
    pub fn wipe(&self) {
        let mut state = self.lock();
        state.life += 1;
        state.files.clear();
        state.unlinked.clear();
        state.names.clear();
        state.durable_names.clear();
        state.changes.clear();
    }

    /// Returns the number of faults so far.
    #[must_use]
    pub fn statistics(&self) -> DiskStatistics {
        self.lock().statistics
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.0.lock()
    }
}

impl State {
    fn add_file(&mut self, contents: FileState) -> u64 {
        let file = self.next_file;
        self.next_file += 1;
        self.files.insert(file, contents);
        file
    }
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
