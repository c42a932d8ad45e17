//! The operations that a process performs on the disk, and the points at which faults affect them.

use super::file::FileState;
use super::{DiskFault, NameChange, SECTOR_BYTES, SimDisk, State};
use std::io::{self, IoSlice};
use std::path::{Path, PathBuf};
use std::sync::{Arc, MutexGuard};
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
        state.spend_power()?;
        state.refuse_if_full()?;
        let file = state.next_file;
        state.next_file += 1;
        state.files.insert(file, FileState::default());
        state.change(NameChange::Set(name.to_owned(), file));
        Ok(self.handle(&state, file))
    }

    fn rename(&self, from: &str, to: &str) -> io::Result<()> {
        let mut state = self.lock();
        state.spend_power()?;
        if !state.names.contains_key(from) {
            return Err(io::ErrorKind::NotFound.into());
        }
        state.change(NameChange::Rename(from.to_owned(), to.to_owned()));
        Ok(())
    }

    fn remove(&self, name: &str) -> io::Result<()> {
        let mut state = self.lock();
        if !state.names.contains_key(name) {
            return Err(io::ErrorKind::NotFound.into());
        }
        state.spend_power()?;
        state.change(NameChange::Remove(name.to_owned()));
        Ok(())
    }

    fn sync_directory(&self) -> io::Result<()> {
        let mut state = self.lock();
        state.spend_power()?;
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
    /// The disk, if the process that opened the file is still running.
    fn state(&self) -> io::Result<MutexGuard<'_, State>> {
        let state = self.disk.lock();
        if state.life == self.life {
            Ok(state)
        } else {
            Err(io::Error::other("the process that opened this file is gone"))
        }
    }
}

impl State {
    fn file(&mut self, file: u64) -> &mut FileState {
        self.files.get_mut(&file).expect("a file lasts as long as the process that has it open")
    }
}

impl DiskFile for Handle {
    fn length(&self) -> io::Result<u64> {
        Ok(self.state()?.file(self.file).length())
    }

    fn read_at(&self, buffer: &mut [u8], offset: u64) -> io::Result<()> {
        let mut state = self.state()?;
        if state.hit(DiskFault::Read) {
            state.statistics.failed_reads += 1;
            return Err(reported());
        }
        state.file(self.file).read(buffer, offset)
    }

    fn write_at(&self, slices: &mut [IoSlice<'_>], offset: u64) -> io::Result<()> {
        let mut state = self.state()?;
        state.spend_power()?;
        let bytes = slices.iter().map(|slice| &slice[..]).collect::<Vec<_>>().concat();
        if offset + bytes.len() as u64 > state.file(self.file).length() {
            state.refuse_if_full()?;
        }
        if state.hit(DiskFault::Write) {
            state.statistics.failed_writes += 1;
            state.file(self.file).write(&bytes[..bytes.len() / 2], offset);
            return Err(reported());
        }
        let mut offset = offset;
        if state.hit(DiskFault::Misdirected) {
            state.statistics.misdirected += 1;
            offset += SECTOR_BYTES as u64;
        }
        state.file(self.file).write(&bytes, offset);
        Ok(())
    }

    fn sync(&self) -> io::Result<()> {
        let mut state = self.state()?;
        state.spend_power()?;
        if state.hit(DiskFault::Sync) {
            state.statistics.failed_flushes += 1;
            return Err(reported());
        }
        if state.hit(DiskFault::SyncForgets) {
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
    /// Checks whether another change may succeed.
    fn spend_power(&mut self) -> io::Result<()> {
        match &mut self.power_left {
            Some(0) => Err(io::Error::other("the power is out")),
            Some(left) => {
                *left -= 1;
                Ok(())
            }
            None => Ok(()),
        }
    }

    /// Takes the pending fault if it equals `fault`.
    fn hit(&mut self, fault: DiskFault) -> bool {
        let hit = self.fault == Some(fault);
        if hit {
            self.fault = None;
        }
        hit
    }

    fn change(&mut self, change: NameChange) {
        let again = match &change {
            NameChange::Set(name, file) => NameChange::Set(name.clone(), *file),
            NameChange::Rename(from, to) => NameChange::Rename(from.clone(), to.clone()),
            NameChange::Remove(name) => NameChange::Remove(name.clone()),
        };
        again.apply(&mut self.names);
        self.changes.push(change);
    }

    fn refuse_if_full(&mut self) -> io::Result<()> {
        if self.full {
            self.statistics.full += 1;
            return Err(io::ErrorKind::StorageFull.into());
        }
        Ok(())
    }
}

fn reported() -> io::Error {
    io::Error::other("the disk reports an error")
}
