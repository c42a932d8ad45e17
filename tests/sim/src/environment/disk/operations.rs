//! The operations that a process performs on the disk, and the points at which faults affect them.

use super::faults::Progress;
use super::file::FileState;
use super::{DiskFault, NameChange, SECTOR_BYTES, SimDisk, State};
use parking_lot::MutexGuard;
use std::io::{self, IoSlice};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use storage::wal::disk::{Disk, DiskFile};

impl Disk for SimDisk {
    fn list(&self) -> io::Result<Vec<String>> {
        Ok(self.lock().names.keys().cloned().collect())
    }

    fn open(&self, name: &str) -> io::Result<Arc<dyn DiskFile>> {
        let state = self.lock();
        let file = *state.names.get(name).ok_or(io::ErrorKind::NotFound)?;
        Ok(self.handle(&state, file))
    }

    fn create(&self, name: &str) -> io::Result<Arc<dyn DiskFile>> {
        let mut state = self.lock();
        let progress = state.power.spend()?;
        state.refuse_if_full(0)?;
        let file = state.add_file(FileState::default());
        state.change(NameChange::Set(name.to_owned(), file));
        progress.result()?;
        Ok(self.handle(&state, file))
    }

    fn rename(&self, from: &str, to: &str) -> io::Result<()> {
        let mut state = self.lock();
        let progress = state.power.spend()?;
        if !state.names.contains_key(from) {
            return Err(io::ErrorKind::NotFound.into());
        }
        state.change(NameChange::Rename(from.to_owned(), to.to_owned()));
        progress.result()
    }

    fn remove(&self, name: &str) -> io::Result<()> {
        let mut state = self.lock();
        if !state.names.contains_key(name) {
            return Err(io::ErrorKind::NotFound.into());
        }
        let progress = state.power.spend()?;
        state.change(NameChange::Remove(name.to_owned()));
        progress.result()
    }

    fn sync_directory(&self) -> io::Result<()> {
        let mut state = self.lock();
        state.power.spend()?.result()?;
        state.changes.clear();
        state.durable_names = state.names.clone();
        Ok(())
    }

    fn path(&self, name: &str) -> PathBuf {
        Path::new("/simulated").join(name)
    }

    fn random(&self) -> io::Result<u64> {
        Ok(self.lock().random.next())
    }
}

struct Handle {
    disk: SimDisk,
    life: u64,
    file: u64,
}

impl Handle {
    /// Locks the disk, if the process that opened the file is still running.
    fn state(&self) -> io::Result<MutexGuard<'_, State>> {
        let state = self.disk.lock();
        if state.life == self.life {
            Ok(state)
        } else {
            Err(io::Error::other("the process that opened this file is gone"))
        }
    }
}

impl DiskFile for Handle {
    fn length(&self) -> io::Result<u64> {
        Ok(self.state()?.file(self.file).length())
    }

    fn read_at(&self, buffer: &mut [u8], offset: u64) -> io::Result<()> {
        let mut state = self.state()?;
        if state.hit(DiskFault::Read, self.file) {
            state.statistics.failed_reads += 1;
            return Err(reported());
        }
        state.file(self.file).read(buffer, offset)
    }

    fn write_at(&self, slices: &mut [IoSlice<'_>], offset: u64) -> io::Result<()> {
        let mut state = self.state()?;
        let progress = state.power.spend()?;
        let bytes = slices.iter().map(|slice| &slice[..]).collect::<Vec<_>>().concat();
        let growth_bytes = (offset + bytes.len() as u64).saturating_sub(state.file(self.file).length());
        if growth_bytes > 0 {
            state.refuse_if_full(growth_bytes)?;
        }
        if progress == Progress::Interrupted {
            // A uniform prefix would almost never be the whole write, so that case is drawn separately.
            let prefix = state.random.index(bytes.len() + 1);
            let kept = if state.random.chance(500) { prefix } else { bytes.len() };
            state.file(self.file).write(&bytes[..kept], offset);
            return progress.result();
        }
        if state.hit(DiskFault::Write, self.file) {
            state.statistics.failed_writes += 1;
            state.file(self.file).write(&bytes[..bytes.len() / 2], offset);
            return Err(reported());
        }
        let mut offset = offset;
        if state.hit(DiskFault::Misdirected, self.file) {
            state.statistics.misdirected += 1;
            offset += SECTOR_BYTES as u64;
        }
        state.file(self.file).write(&bytes, offset);
        Ok(())
    }

    fn sync(&self) -> io::Result<()> {
        let mut state = self.state()?;
        state.power.spend()?.result()?;
        if state.hit(DiskFault::Sync, self.file) {
            state.statistics.failed_flushes += 1;
            return Err(reported());
        }
        if state.hit(DiskFault::SyncForgets, self.file) {
            state.statistics.forgotten += 1;
            state.file(self.file).forget();
            return Err(reported());
        }
        state.file(self.file).sync();
        Ok(())
    }
}

impl SimDisk {
    fn handle(&self, state: &State, file: u64) -> Arc<dyn DiskFile> {
        Arc::new(Handle { disk: self.clone(), life: state.life, file })
    }
}

impl State {
    fn file(&mut self, file: u64) -> &mut FileState {
        self.files.get_mut(&file).expect("a file lasts as long as the process that has it open")
    }

    /// Consumes the pending fault if it equals `fault` and applies to `file`.
    fn hit(&mut self, fault: DiskFault, file: u64) -> bool {
        let hit = self.fault == Some(fault) && self.fault_file.is_none_or(|chosen| chosen == file);
        if hit {
            self.fault = None;
        }
        hit
    }

    fn change(&mut self, change: NameChange) {
        change.clone().apply(&mut self.names);
        self.changes.push(change);
    }

    fn refuse_if_full(&mut self, growth_bytes: u64) -> io::Result<()> {
        let used_bytes = || self.names.values().map(|file| self.files[file].length()).sum::<u64>();
        if self.full || self.capacity_bytes.is_some_and(|capacity| used_bytes() + growth_bytes > capacity) {
            self.statistics.full += 1;
            return Err(io::ErrorKind::StorageFull.into());
        }
        Ok(())
    }
}

fn reported() -> io::Error {
    io::Error::other("the disk reports an error")
}
