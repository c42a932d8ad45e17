//! The Raft log on a raw disk. Sector 0 is the header, and sector `n` holds entry `n`.
//!
//! Entries are written and flushed first. Then the header is written with the new end of the log,
//! and flushed. Only then is anything acknowledged. A torn write therefore cannot be confused with
//! corruption: an invalid sector after the end of the log was never acknowledged, and an invalid
//! sector within the log is corruption, even if it holds the last entry.
//!
//! Every sector ends with a CRC-32C. The checksum of an entry also covers the checksum of the
//! previous entry. If a write is lost and leaves a stale entry in its sector, the checksums
//! therefore detect that too.
//!
//! All entries are also kept in memory. There is no compaction: the log has a fixed capacity.

mod header;
#[cfg(test)]
mod tests;

use crate::disk::{DISK_BYTES, Disk, DiskError, SECTOR_BYTES};
use crate::entry;
use crate::settings::Identity;
use alloc::vec;
use alloc::vec::Vec;
use header::Header;
use raft::{Entry, EntryKind, HardState, LogIndex, LogRange, Membership, RepairId, Restored};

/// The capacity of the log.
pub const ENTRIES_MAX: u64 = (DISK_BYTES / SECTOR_BYTES) as u64 - 1;
/// The maximum number of sectors in one disk request.
const CHUNK_SECTORS: usize = 128;
const CHECKSUM_AT: usize = SECTOR_BYTES - 4;

static CRC: crc::Crc<u32> = crc::Crc::<u32>::new(&crc::CRC_32_ISCSI);

/// The persistent state of one member. Changes are durable after [`Log::sync`].
#[derive(Debug)]
pub struct Log<D> {
    disk: D,
    /// The header as it is on the disk.
    written: Header,
    hard_state: HardState,
    repair: Option<RepairId>,
    entries: Vec<Entry>,
    /// One checksum for each entry that is on the disk and has not been replaced.
    checksums: Vec<u32>,
}

/// The state in which a usable disk was found.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Found {
    /// This member's log.
    Intact,
    /// This member's log, and after its end a write that was interrupted or has been replaced.
    TornTail,
    /// The disk contains only zeros. The member may have lost a vote and entries, so it is under
    /// repair.
    Blank,
}

impl<D: Disk> Log<D> {
    /// Prepares the disk of an initial member of a new cluster, which votes from its first start.
    /// Do this only once for each member: on a replacement disk, it would hide the loss of the
    /// earlier disk.
    pub fn found(disk: D, owner: &Identity) -> Result<Log<D>, DiskError> {
        Log::create(disk, owner, None)
    }

    /// Reads and checks the whole log. A blank disk is marked with `loss`, which must be random.
    /// A disk that is refused is not written to.
    pub fn open(mut disk: D, owner: &Identity, loss: RepairId) -> Result<(Log<D>, Found), DiskError> {
        if disk.sectors() <= ENTRIES_MAX {
            return Err(DiskError::Small { bytes: disk.sectors() * SECTOR_BYTES as u64 });
        }
        if is_zero(&mut disk, 0, ENTRIES_MAX as usize)? {
            if owner.members == 1 {
                return Err(DiskError::BlankAndAlone);
            }
            return Ok((Log::create(disk, owner, Some(loss))?, Found::Blank));
        }
        let mut sector = [0; SECTOR_BYTES];
        disk.read(0, &mut sector)?;
        let header = Header::decode(&sector)?;
        if header.owner != *owner {
            return Err(DiskError::OtherMember { owner: header.owner });
        }
        let mut log = Log::empty(disk, header);
        log.read_entries()?;
        let after = log.entries.len() + 1;
        let is_clean = after as u64 > ENTRIES_MAX || is_zero(&mut log.disk, after, after)?;
        Ok((log, if is_clean { Found::Intact } else { Found::TornTail }))
    }

    /// Returns the state that the core needs to start. Call it before any change.
    pub fn restored(&self) -> Restored {
        let Header { ref owner, hard_state, repair, applied, last, .. } = self.written;
        let mut restored = Restored { hard_state, repair, applied, log_last: last, ..Restored::new(owner.founders()) };
        for entry in &self.entries {
            if restored.term_runs.last().is_none_or(|(_, term)| *term != entry.term) {
                restored.term_runs.push((entry.index, entry.term));
            }
            if entry.kind == EntryKind::Membership {
                let membership = Membership::decode(&entry.payload).expect("the core checks what enters the log");
                if entry.index <= applied {
                    restored.membership = membership;
                } else {
                    restored.memberships.push((entry.index, membership));
                }
            }
        }
        restored
    }

    /// Returns entries that are in the log.
    pub fn entries(&self, range: LogRange) -> &[Entry] {
        if range.is_empty() { &[] } else { &self.entries[range.first.0 as usize - 1..range.last.0 as usize] }
    }

    /// Adds an entry. It replaces the entry at its index and all later entries (Raft §5.3).
    pub fn append(&mut self, entry: Entry) {
        let before = entry.index.0 as usize - 1;
        assert!(before <= self.entries.len(), "entry {} after {}", entry.index, self.entries.len());
        self.entries.truncate(before);
        self.checksums.truncate(before);
        self.entries.push(entry);
    }

    /// Sets term and vote.
    pub fn set_hard_state(&mut self, hard_state: HardState) {
        self.hard_state = hard_state;
    }

    /// Records that the repair is complete.
    pub fn set_repaired(&mut self) {
        self.repair = None;
    }

    /// Makes all changes durable, and records that the log is applied up to `applied`. After an
    /// error, the log must not be used any more.
    pub fn sync(&mut self, applied: LogIndex) -> Result<(), DiskError> {
        if self.entries.len() as u64 > ENTRIES_MAX {
            return Err(DiskError::Full);
        }
        // Replaced entries are removed from the log before their sectors are overwritten. Otherwise
        // a reset in between would look like corruption.
        if (self.checksums.len() as u64) < self.written.last.0 {
            self.write_header(self.written.applied)?;
        }
        if self.checksums.len() < self.entries.len() {
            self.write_entries()?;
        }
        self.write_header(applied)
    }

    fn empty(disk: D, written: Header) -> Log<D> {
        let Header { hard_state, repair, .. } = written;
        Log { disk, written, hard_state, repair, entries: Vec::new(), checksums: Vec::new() }
    }

    fn create(disk: D, owner: &Identity, repair: Option<RepairId>) -> Result<Log<D>, DiskError> {
        let (hard_state, zero) = (HardState::default(), LogIndex::ZERO);
        let header = Header { owner: owner.clone(), hard_state, repair, applied: zero, last: zero, last_checksum: 0 };
        let mut log = Log::empty(disk, header);
        log.write_header(zero)?;
        Ok(log)
    }

    fn read_entries(&mut self) -> Result<(), DiskError> {
        let last = self.written.last.0 as usize;
        scan(&mut self.disk, 1, last, |sector, mut bytes| {
            let damaged = || DiskError::Damaged { sector };
            self.checksums.push(verify(bytes, newest(&self.checksums)).ok_or_else(damaged)?);
            self.entries.push(entry::decode(LogIndex(sector as u64), &mut bytes).ok_or_else(damaged)?);
            Ok(true)
        })?;
        if newest(&self.checksums) != self.written.last_checksum {
            return Err(DiskError::Damaged { sector: last });
        }
        Ok(())
    }

    fn write_entries(&mut self) -> Result<(), DiskError> {
        for chunk in self.entries[self.checksums.len()..].chunks(CHUNK_SECTORS) {
            let mut bytes = vec![0; chunk.len() * SECTOR_BYTES];
            for (entry, sector) in chunk.iter().zip(bytes.chunks_mut(SECTOR_BYTES)) {
                entry::encode(entry, &mut &mut sector[..]);
                self.checksums.push(seal(sector, newest(&self.checksums)));
            }
            self.disk.write(chunk[0].index.0 as usize, &bytes)?;
        }
        self.disk.flush()
    }

    fn write_header(&mut self, applied: LogIndex) -> Result<(), DiskError> {
        let last = LogIndex(self.checksums.len() as u64);
        assert!(applied <= last, "applied {applied} is after the end {last} of the log");
        let (hard_state, repair, last_checksum) = (self.hard_state, self.repair, newest(&self.checksums));
        self.written = Header { owner: self.written.owner.clone(), hard_state, repair, applied, last, last_checksum };
        self.disk.write(0, &self.written.encode())?;
        self.disk.flush()
    }
}

/// Visits the sectors from `first` to `last` until `visit` returns `false`. Returns whether `visit`
/// returned `true` for every sector.
fn scan(
    disk: &mut impl Disk,
    first: usize,
    last: usize,
    mut visit: impl FnMut(usize, &[u8]) -> Result<bool, DiskError>,
) -> Result<bool, DiskError> {
    let mut buffer = vec![0; CHUNK_SECTORS * SECTOR_BYTES];
    for start in (first..=last).step_by(CHUNK_SECTORS) {
        let chunk = &mut buffer[..CHUNK_SECTORS.min(last + 1 - start) * SECTOR_BYTES];
        disk.read(start, chunk)?;
        for (sector, bytes) in (start..).zip(chunk.chunks(SECTOR_BYTES)) {
            if !visit(sector, bytes)? {
                return Ok(false);
            }
        }
    }
    Ok(true)
}

fn is_zero(disk: &mut impl Disk, first: usize, last: usize) -> Result<bool, DiskError> {
    scan(disk, first, last, |_, bytes| Ok(bytes == [0; SECTOR_BYTES]))
}

fn newest(checksums: &[u32]) -> u32 {
    checksums.last().copied().unwrap_or(0)
}

fn checksum(sector: &[u8], previous: u32) -> u32 {
    let mut digest = CRC.digest();
    digest.update(&previous.to_be_bytes());
    digest.update(&sector[..CHECKSUM_AT]);
    digest.finalize()
}

/// Puts the checksum at the end of a sector, and returns it.
fn seal(sector: &mut [u8], previous: u32) -> u32 {
    let checksum = checksum(sector, previous);
    sector[CHECKSUM_AT..].copy_from_slice(&checksum.to_be_bytes());
    checksum
}

/// Returns the checksum of a sector if it is valid.
fn verify(sector: &[u8], previous: u32) -> Option<u32> {
    Some(checksum(sector, previous)).filter(|checksum| sector[CHECKSUM_AT..] == checksum.to_be_bytes())
}
