//! The injection of faults: failed operations, a full disk, flipped bits and the loss of power.

use super::SimDisk;
use crate::environment::random::Random;
use std::io;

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

impl SimDisk {
    /// Lets this many more writes, flushes and directory changes succeed. All later changes fail
    /// without effect until the process is killed or the power is cut.
    pub fn cut_power_after(&self, operations: u32) {
        self.lock().power = Power::EndsAfter(operations);
    }

    /// Works like [`SimDisk::cut_power_after`], except that the first failing operation is
    /// interrupted midway. A write stores all or a prefix of its data, a directory change takes
    /// effect, and a flush does nothing.
    pub fn interrupt_after(&self, operations: u32) {
        self.lock().power = Power::InterruptsAfter(operations);
    }

    /// Returns whether the current process has reached the operation that
    /// [`SimDisk::interrupt_after`] chose.
    #[must_use]
    pub fn is_interrupted(&self) -> bool {
        self.lock().power == Power::Interrupted
    }

    /// Injects this fault into the next matching operation of the current process.
    pub fn fail_next(&self, fault: DiskFault) {
        let mut state = self.lock();
        (state.fault, state.fault_file) = (Some(fault), None);
    }

    /// Injects this fault into the next matching operation on the file `name`.
    ///
    /// # Panics
    ///
    /// If the file does not exist.
    pub fn fail_next_on(&self, name: &str, fault: DiskFault) {
        let mut state = self.lock();
        let file = *state.names.get(name).expect("a fault is injected into a file that exists");
        (state.fault, state.fault_file) = (Some(fault), Some(file));
    }

    /// Sets whether the disk is full. A full disk can neither create nor extend a file.
    pub fn set_full(&self, full: bool) {
        self.lock().full = full;
    }

    /// Limits the total length of all files. Unlike with [`SimDisk::set_full`], removing a file
    /// frees disk space.
    pub fn set_capacity(&self, capacity_bytes: u64) {
        self.lock().capacity_bytes = Some(capacity_bytes);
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
}

/// The number of changes that the disk still performs for the current process.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Power {
    On,
    EndsAfter(u32),
    InterruptsAfter(u32),
    Interrupted,
}

/// Whether a change that has started also finishes.
#[derive(Clone, Copy, PartialEq, Eq)]
#[must_use]
pub(super) enum Progress {
    Finishes,
    Interrupted,
}

impl Power {
    /// Counts a change, or returns an error if the change cannot start.
    pub(super) fn spend(&mut self) -> io::Result<Progress> {
        match self {
            Power::On => Ok(Progress::Finishes),
            Power::EndsAfter(0) | Power::Interrupted => Err(io::Error::other("the power is out")),
            Power::InterruptsAfter(0) => {
                *self = Power::Interrupted;
                Ok(Progress::Interrupted)
            }
            Power::EndsAfter(left) | Power::InterruptsAfter(left) => {
                *left -= 1;
                Ok(Progress::Finishes)
            }
        }
    }
}

impl Progress {
    /// Returns the result that the process sees.
    pub(super) fn result(self) -> io::Result<()> {
        match self {
            Progress::Finishes => Ok(()),
            Progress::Interrupted => Err(io::Error::other("the operation was interrupted")),
        }
    }
}
