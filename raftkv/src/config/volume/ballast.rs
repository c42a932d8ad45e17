//! Keeps disk space in a file, so that a node can recover after its volume has filled up unannounced.
//!
//! The *ballast* is an allocated file without contents. Every start releases it, which leaves the
//! space for replaying the log, deleting keys and compacting. The ballast grows ahead of the state,
//! so it is usually the first file to reach a hidden limit. The node then knows that limit, and its
//! disk reserve stops writes before any other allocation fails.

use super::{BLOCK_BYTES, DataVolume, allocated_bytes, reported_space};
use rustix::fs::{FallocateFlags, Mode, OFlags, fallocate};
use rustix::io::Errno;
use std::fs::{self, File};
use std::io::{self, ErrorKind};
use std::os::unix::fs::MetadataExt;

const BALLAST: &str = "RESERVE";
const BALLAST_BYTES_MAX: u64 = 1 << 30;
/// A test takes at most this share of the reported free space. It then harms no other program, and
/// a failure proves a hidden limit.
const TESTED_SHARE: u64 = 16;
/// The precision of a limit that is found.
const STEP_BYTES_MIN: u64 = 1 << 20;

/// Returns the size of the ballast. It covers a new log segment, a copy of all values in the history,
/// and the rewriting of the state. Rounding keeps the file from changing all the time.
fn wanted_bytes(segment_bytes: u64, state_bytes: u64) -> u64 {
    segment_bytes.saturating_add(state_bytes.saturating_mul(2)).min(BALLAST_BYTES_MAX).next_power_of_two()
}

impl DataVolume {
    pub(crate) fn ballast_bytes(&self) -> u64 {
        fs::metadata(self.data_dir.join(BALLAST)).map_or(0, |file| file.len().min(file.blocks() * BLOCK_BYTES))
    }

    /// Returns the size of the ballast for the current log and a state of `state_bytes`.
    pub(crate) fn wanted_ballast_bytes(&self, segment_bytes: u64, state_bytes: u64) -> u64 {
        // The segments of a young log double, so the next two together are about three times as large as the log.
        let growth = 3 * allocated_bytes(&self.data_dir.join("wal"));
        wanted_bytes(segment_bytes.min(growth), state_bytes)
    }

    /// Gives the ballast this size. If a hidden limit prevents that, releases it and records the limit.
    pub(crate) fn resize_ballast(&self, bytes: u64) {
        let before = self.ballast_bytes();
        if bytes == before {
            return;
        }
        let mut options = storage::private::file();
        let resized =
            options.write(true).create(true).truncate(false).open(self.data_dir.join(BALLAST)).and_then(|file| {
                if bytes < before {
                    return file.set_len(bytes);
                }
                // A failed allocation may have taken all that was left.
                let allocated = extend(&file, before, bytes);
                allocated.inspect_err(|_| drop(file.set_len(0))).map_err(io::Error::from)
            });
        // Other errors do no harm: some file systems cannot allocate in advance.
        if resized.is_err_and(|error| is_out_of_space(&error)) && self.reported_free_bytes() / 2 > bytes {
            self.record_limit(self.used_bytes() + before.saturating_sub(self.ballast_bytes()));
        }
    }

    /// Releases the ballast of a stopped node, and finds out whether a hidden limit is near.
    pub(crate) fn prepare_start(&self, segment_bytes: u64) {
        self.resize_ballast(0);
        match self.find_limit(segment_bytes) {
            Some(limit) => self.record_limit(limit),
            None if self.found_limit().is_some() => self.set_found_limit(None),
            None => {}
        }
    }

    /// Returns the limit that a stopped node would soon reach, and leaves its files unchanged.
    pub(crate) fn find_limit(&self, segment_bytes: u64) -> Option<u64> {
        let wanted = 2 * wanted_bytes(segment_bytes, allocated_bytes(&self.data_dir.join("state")));
        // A limit that is known is measured again, because it may have been changed.
        let known_free = self.found_limit().map_or(0, |limit| limit.saturating_sub(self.used_bytes()));
        let wanted = (known_free + wanted).min(self.reported_free_bytes() / TESTED_SHARE);
        let available = self.allocate_for_test(wanted, STEP_BYTES_MIN)?;
        (available < wanted).then(|| self.used_bytes() + available)
    }

    /// Forgets the limit that was found, if `bytes` more than that limit can be allocated now.
    pub(crate) fn check_found_limit(&self, bytes: u64) {
        let Some(limit) = self.found_limit() else { return };
        let wanted = limit.saturating_sub(self.used_bytes()) + bytes;
        if wanted <= self.reported_free_bytes() / 2 && self.allocate_for_test(wanted, wanted) == Some(wanted) {
            tracing::info!("the quota of the data directory has been raised");
            self.set_found_limit(None);
        }
    }

    fn record_limit(&self, bytes: u64) {
        tracing::warn!(
            "a quota limits the data directory to about {} MiB, although its file system reports more free space; set resources.volume_mib to the size of the quota",
            bytes >> 20
        );
        self.set_found_limit(Some(bytes));
    }

    fn reported_free_bytes(&self) -> u64 {
        reported_space(&self.data_dir).map_or(0, |space| space.free_bytes)
    }

    /// Allocates up to `wanted` bytes in a file without a name, in steps of at least `step_min`, and
    /// releases them. Returns how many it got, or `None` if the file system cannot tell.
    fn allocate_for_test(&self, wanted: u64, step_min: u64) -> Option<u64> {
        let flags = OFlags::TMPFILE | OFlags::WRONLY | OFlags::CLOEXEC;
        let file = match rustix::fs::open(&self.data_dir, flags, Mode::WUSR) {
            Ok(file) => File::from(file),
            Err(error) => return matches!(error, Errno::DQUOT).then_some(0),
        };
        let (mut allocated, mut step) = (0, wanted);
        while allocated < wanted && step >= step_min.min(wanted) {
            let bytes = step.min(wanted - allocated);
            match fallocate(&file, FallocateFlags::empty(), allocated, bytes) {
                Ok(()) => allocated += bytes,
                Err(error) if is_out_of_space(&error.into()) => step /= 2,
                Err(_) => return None,
            }
        }
        // Some file systems release the space of a closed file only later.
        let _released = file.set_len(0);
        Some(allocated)
    }
}

/// Allocates in pieces that end at powers of two. btrfs frees only whole pieces when the file shrinks.
fn extend(file: &File, mut length: u64, target: u64) -> Result<(), Errno> {
    while length < target {
        let end = (length + 1).max(STEP_BYTES_MIN).next_power_of_two().min(target);
        fallocate(file, FallocateFlags::empty(), length, end - length)?;
        length = end;
    }
    Ok(())
}

pub(crate) fn is_out_of_space(error: &io::Error) -> bool {
    matches!(error.kind(), ErrorKind::StorageFull | ErrorKind::QuotaExceeded)
}
