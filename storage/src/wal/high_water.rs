//! The high-water mark: the last flushed write, kept in a file of its own.
//!
//! The file has two slots, each with a checksum and in a sector of its own. The mark is written
//! after each flush of the log, before the log's write is reported as durable. It is written with a
//! plain `pwrite`, to the two slots alternately. This costs no flush, and the mark survives a crash
//! of the process because it is in the page cache. The mark's file is flushed when the log is
//! opened, starts a new segment, or is closed. So after a power failure, the mark is only a lower
//! bound on the last flushed write.
//!
//! A power failure may tear both slots, because both may have been written since the file was last
//! flushed. The file therefore has two more places for the mark, called *anchors*. Each flush of
//! the file first writes the mark to one anchor, alternating between the two. Anchors are written
//! at no other time, so the anchor of the previous flush is always intact on disk.

use super::disk::{Disk, DiskFile};
use super::error::{LogError, OpenError};
use super::format::{FORMAT_VERSION, u32_at, u64_at};
use parking_lot::Mutex;
use raft::LogIndex;
use std::io::IoSlice;
use std::path::PathBuf;
use std::sync::Arc;

/// The name of the file.
pub(super) const FILE: &str = "high-water";
const MAGIC: [u8; 8] = *b"raftkvHW";
const SLOT_BYTES: usize = 64;
const SLOT_OFFSETS: [u64; 2] = [0, 4096];
const ANCHOR_OFFSETS: [u64; 2] = [2048, 6144];
const FILE_BYTES: usize = 8192;

/// How much of the log has been flushed.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Mark {
    /// The sequence of the last write.
    pub write_sequence: u64,
    /// The last index after that write, for messages. It is not compared, because a truncation may
    /// lower it.
    pub last_index: LogIndex,
    /// The segment of that write, for messages.
    pub segment: u64,
}

impl Mark {
    fn encode(&self) -> [u8; SLOT_BYTES] {
        let mut bytes = [0; SLOT_BYTES];
        bytes[..8].copy_from_slice(&MAGIC);
        bytes[8..12].copy_from_slice(&FORMAT_VERSION.to_le_bytes());
        bytes[16..24].copy_from_slice(&self.write_sequence.to_le_bytes());
        bytes[24..32].copy_from_slice(&self.last_index.0.to_le_bytes());
        bytes[32..40].copy_from_slice(&self.segment.to_le_bytes());
        let checksum = Mark::checksum(&bytes);
        bytes[12..16].copy_from_slice(&checksum.to_le_bytes());
        bytes
    }

    /// Decodes the mark and its format version, if the slot is intact.
    fn decode(bytes: &[u8; SLOT_BYTES]) -> Option<(Mark, u32)> {
        if bytes[..8] != MAGIC || u32_at(bytes, 12) != Mark::checksum(bytes) {
            return None;
        }
        let mark = Mark {
            write_sequence: u64_at(bytes, 16),
            last_index: LogIndex(u64_at(bytes, 24)),
            segment: u64_at(bytes, 32),
        };
        Some((mark, u32_at(bytes, 8)))
    }

    fn checksum(bytes: &[u8; SLOT_BYTES]) -> u32 {
        crc32c::crc32c_append(crc32c::crc32c(&bytes[..12]), &bytes[16..])
    }
}

/// The open file.
#[derive(Clone)]
pub(super) struct HighWater {
    file: Arc<dyn DiskFile>,
    path: PathBuf,
    /// The mark that the next flush writes to an anchor.
    mark: Arc<Mutex<Mark>>,
    /// The anchor for the next flush.
    next_anchor: Arc<Mutex<usize>>,
}

impl HighWater {
    /// Creates the file with the mark of an empty log. Durable when it returns.
    pub(super) fn create(disk: &dyn Disk) -> Result<HighWater, LogError> {
        let unfinished = format!("{FILE}.tmp");
        let path = disk.path(FILE);
        let error = |source| LogError::io("create", &path, source);
        let file = disk.create(&unfinished).map_err(error)?;
        let mut bytes = [0; FILE_BYTES];
        for offset in SLOT_OFFSETS.into_iter().chain(ANCHOR_OFFSETS) {
            let at = usize::try_from(offset).expect("a slot is within the file");
            bytes[at..at + SLOT_BYTES].copy_from_slice(&Mark::default().encode());
        }
        file.write_at(&mut [IoSlice::new(&bytes)], 0).map_err(error)?;
        file.sync().map_err(error)?;
        disk.rename(&unfinished, FILE).map_err(error)?;
        disk.sync_directory().map_err(error)?;
        Ok(HighWater::new(file, path, Mark::default(), 0))
    }

    fn new(file: Arc<dyn DiskFile>, path: PathBuf, mark: Mark, next_anchor: usize) -> HighWater {
        HighWater { file, path, mark: Arc::new(Mutex::new(mark)), next_anchor: Arc::new(Mutex::new(next_anchor)) }
    }

    /// Opens the file and reads the newest mark in its slots and anchors. Rejects a file that is
    /// truncated or lacks a readable slot. No crash can cause either: the file gets its name only
    /// after it was flushed at its full length, and later writes stay within that length. If a slot
    /// after the end were ignored, the mark could silently go back.
    pub(super) fn open(disk: &dyn Disk) -> Result<(HighWater, Mark), OpenError> {
        let path = disk.path(FILE);
        let error = |source| LogError::io("read", &path, source);
        let file = disk.open(FILE).map_err(error)?;
        if file.length().map_err(error)? < FILE_BYTES as u64 {
            return Err(OpenError::HighWaterLost { file: path });
        }
        let mut newest: Option<Mark> = None;
        let mut anchors: [Option<u64>; 2] = [None; 2];
        for (position, offset) in SLOT_OFFSETS.into_iter().chain(ANCHOR_OFFSETS).enumerate() {
            let mut bytes = [0; SLOT_BYTES];
            file.read_at(&mut bytes, offset).map_err(error)?;
            let Some((mark, found)) = Mark::decode(&bytes) else { continue };
            if found != FORMAT_VERSION {
                return Err(OpenError::UnknownVersion { file: path, found, known: FORMAT_VERSION });
            }
            if newest.is_none_or(|other| mark.write_sequence > other.write_sequence) {
                newest = Some(mark);
            }
            if let Some(anchor) = position.checked_sub(SLOT_OFFSETS.len()) {
                anchors[anchor] = Some(mark.write_sequence);
            }
        }
        let Some(mark) = newest else { return Err(OpenError::HighWaterLost { file: path }) };
        // The older anchor is overwritten next. An unreadable anchor counts as the oldest.
        let next_anchor = usize::from(anchors[1] < anchors[0]);
        Ok((HighWater::new(file, path, mark, next_anchor), mark))
    }

    /// Raises the mark without a flush.
    pub(super) fn write(&self, mark: &Mark) -> Result<(), LogError> {
        *self.mark.lock() = *mark;
        let offset = SLOT_OFFSETS[usize::from(mark.write_sequence % 2 == 1)];
        self.file
            .write_at(&mut [IoSlice::new(&mark.encode())], offset)
            .map_err(|source| LogError::io("write", &self.path, source))
    }

    /// Makes the mark durable.
    pub(super) fn sync(&self) -> Result<(), LogError> {
        // Locked during the flush: the other anchor must not be written before this one is on disk.
        let mut next_anchor = self.next_anchor.lock();
        let mark = *self.mark.lock();
        self.file
            .write_at(&mut [IoSlice::new(&mark.encode())], ANCHOR_OFFSETS[*next_anchor])
            .map_err(|source| LogError::io("write", &self.path, source))?;
        self.file.sync().map_err(|source| LogError::io("flush", &self.path, source))?;
        *next_anchor = 1 - *next_anchor;
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::super::disk::RealDisk;
    use super::*;

    fn mark(write_sequence: u64) -> Mark {
        Mark { write_sequence, last_index: LogIndex(write_sequence), segment: 1 }
    }

    /// Both slots were written since the last flush, and the power failure tore both.
    #[test]
    fn torn_slots_leave_the_mark_of_the_last_flush() {
        let folder = tempfile::tempdir().unwrap();
        let disk = RealDisk::create(folder.path()).unwrap();
        let high_water = HighWater::create(&disk).unwrap();
        for flushed in [3, 7, 8] {
            high_water.write(&mark(flushed)).unwrap();
            high_water.sync().unwrap();
            for sequence in [flushed + 1, flushed + 2] {
                high_water.write(&mark(sequence)).unwrap();
            }
            assert_eq!(HighWater::open(&disk).unwrap().1, mark(flushed + 2));
            for offset in SLOT_OFFSETS {
                high_water.file.write_at(&mut [IoSlice::new(&[0xaa; 40])], offset).unwrap();
            }
            let (reopened, found) = HighWater::open(&disk).unwrap();
            assert_eq!(found, mark(flushed));
            let next = *reopened.next_anchor.lock();
            assert_eq!(next, *high_water.next_anchor.lock(), "the older anchor is next");
        }
    }

    /// The power failure came during a flush, and tore the anchor that was being written, too.
    #[test]
    fn a_torn_anchor_leaves_the_other_one() {
        let folder = tempfile::tempdir().unwrap();
        let disk = RealDisk::create(folder.path()).unwrap();
        let high_water = HighWater::create(&disk).unwrap();
        for sequence in [1, 2] {
            high_water.write(&mark(sequence)).unwrap();
            high_water.sync().unwrap();
        }
        let next_anchor = *high_water.next_anchor.lock();
        for offset in SLOT_OFFSETS.into_iter().chain([ANCHOR_OFFSETS[next_anchor]]) {
            high_water.file.write_at(&mut [IoSlice::new(&[0xaa; 40])], offset).unwrap();
        }
        assert_eq!(HighWater::open(&disk).unwrap().1, mark(2));
    }
}
