//! Process exits and power cuts, and the data that survives them.

use super::faults::Power;
use super::file::FileState;
use super::{NameChange, SimDisk, State};
use crate::environment::random::Random;

impl SimDisk {
    /// Simulates the death of the process. Its file handles fail from here on, but the page cache
    /// survives.
    pub fn kill(&self) {
        let mut state = self.lock();
        state.life += 1;
        (state.power, state.fault) = (Power::On, None);
        state.release_unnamed_files();
    }

    /// Cuts the power. `random` decides whether each unflushed sector is lost, kept or torn.
    pub fn crash(&self, random: &mut Random) {
        let mut state = self.lock();
        let kept = random.index(state.changes.len() + 1);
        state.keep_name_changes(kept);
        let State { files, unlinked, statistics, .. } = &mut *state;
        for file in files.values_mut() {
            let (lost, torn) = file.crash(random);
            statistics.lost += lost;
            statistics.torn += torn;
        }
        // These files rarely return, so they draw no random numbers that would shift the whole run.
        unlinked.values_mut().for_each(FileState::discard_cache);
        drop(state);
        self.kill();
    }

    /// Cuts the power, and keeps each unflushed sector with one probability for the whole disk: 0,
    /// 25, 50, 75 or 100 percent, as the seed of the disk decides. No sector is torn.
    ///
    /// [`SimDisk::crash`] almost never keeps or loses a long write as a whole, although recovery must
    /// handle both cases.
    pub fn crash_with_bias(&self) {
        let mut state = self.lock();
        let changes = state.changes.len();
        let kept = state.random.index(changes + 1);
        state.keep_name_changes(kept);
        let State { files, unlinked, random, statistics, .. } = &mut *state;
        let quarters_kept = random.between(0, 4);
        for file in files.values_mut().chain(unlinked.values_mut()) {
            statistics.lost += file.crash_keeping(|| random.below(4) < quarters_kept);
        }
        drop(state);
        self.kill();
    }
}

impl State {
    /// Makes the first `kept` unflushed directory changes durable, and loses the others.
    fn keep_name_changes(&mut self, kept: usize) {
        self.statistics.names_lost += (self.changes.len() - kept) as u64;
        for change in self.changes.drain(..).take(kept) {
            change.apply(&mut self.durable_names);
        }
        self.names = self.durable_names.clone();
    }

    /// Frees the files that have no name and cannot regain a name in a power cut.
    fn release_unnamed_files(&mut self) {
        let files = std::mem::take(&mut self.files).into_iter().chain(std::mem::take(&mut self.unlinked));
        for (file, contents) in files {
            if self.names.values().chain(self.durable_names.values()).any(|named| *named == file) {
                self.files.insert(file, contents);
            } else if self.changes.iter().any(|change| matches!(change, NameChange::Set(_, named) if *named == file)) {
                self.unlinked.insert(file, contents);
            }
        }
    }
}
