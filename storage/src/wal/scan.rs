//! Reads segments from front to back and verifies everything. Memory is bounded, because the scan
//! reads one window of the file at a time.

use super::disk::DiskFile;
use super::error::{Damage, LogError};
use super::format::{ALIGNMENT, FILE_HEADER_BYTES, FIRST_RECORD, FileHeader, RECORD_HEADER_BYTES, RecordHeader};
use super::segment::Segment;
use raft::GroupId;
use rustix::fs::{Advice, fadvise};
use std::io;
use std::num::NonZero;
use std::sync::Arc;

/// Bytes to read at a time. A larger record is read whole.
const WINDOW_BYTES: u64 = 1 << 20;

/// A part of a file in memory.
pub(super) struct Window {
    file: Arc<dyn DiskFile>,
    pub(super) length: u64,
    buffer: Vec<u8>,
    start: u64,
}

impl Window {
    pub(super) fn new(file: Arc<dyn DiskFile>) -> io::Result<Window> {
        let length = file.length()?;
        Ok(Window { file, length, buffer: Vec::new(), start: 0 })
    }

    /// Returns `bytes` bytes at `offset`; `None` if the file ends before.
    pub(super) fn at(&mut self, offset: u64, bytes: u64) -> io::Result<Option<&[u8]>> {
        let Some(end) = offset.checked_add(bytes).filter(|end| *end <= self.length) else { return Ok(None) };
        if offset < self.start || end > self.start + self.buffer.len() as u64 {
            let size = bytes.max(WINDOW_BYTES).min(self.length - offset);
            self.buffer.resize(usize::try_from(size).expect("a window fits in memory"), 0);
            self.start = offset;
            if let Err(error) = self.file.read_at(&mut self.buffer, offset) {
                self.buffer.clear();
                return Err(error);
            }
        }
        let from = usize::try_from(offset - self.start).expect("within the window");
        let to = usize::try_from(end - self.start).expect("within the window");
        Ok(Some(&self.buffer[from..to]))
    }
}

/// An invalid record. Its header is present if it is valid by itself.
#[derive(Debug, Clone, Copy)]
pub(super) struct Invalid {
    pub(super) damage: Damage,
    pub(super) header: Option<RecordHeader>,
}

impl From<Damage> for Invalid {
    fn from(damage: Damage) -> Invalid {
        Invalid { damage, header: None }
    }
}

/// Decodes the header at `offset`.
pub(super) fn header_at(window: &mut Window, epoch: u64, offset: u64) -> io::Result<Result<RecordHeader, Damage>> {
    let Some(bytes) = window.at(offset, RECORD_HEADER_BYTES as u64)? else { return Ok(Err(Damage::EndOfFile)) };
    Ok(RecordHeader::decode(bytes.try_into().expect("as long as a header"), epoch, offset))
}

/// Reads and verifies the record at `offset`: header, length, body and group.
pub(super) fn record_at(
    window: &mut Window,
    epoch: u64,
    group: GroupId,
    offset: u64,
) -> io::Result<Result<(RecordHeader, &[u8]), Invalid>> {
    let header = match header_at(window, epoch, offset)? {
        Ok(header) => header,
        Err(damage) => return Ok(Err(damage.into())),
    };
    let invalid = |damage| Ok(Err(Invalid { damage, header: Some(header) }));
    let body_bytes = u64::from(header.body_bytes);
    match window.at(offset + RECORD_HEADER_BYTES as u64, body_bytes)? {
        None => invalid(Damage::Length { bytes: body_bytes }),
        Some(body) if crc32c::crc32c(body) != header.body_checksum => invalid(Damage::Body),
        Some(_) if header.group != group => invalid(Damage::Malformed { reason: "it belongs to another group" }),
        Some(body) => Ok(Ok((header, body))),
    }
}

/// The data after the end of a log in one segment.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct Tail {
    /// The sequence number of a write after the first missing write. It proves that the missing
    /// write had been flushed.
    pub(super) later_write: Option<u64>,
    /// The end of the last record of the first missing write.
    pub(super) torn_end: Option<u64>,
    /// The range of bytes that are not zero; the end is exclusive.
    pub(super) dirty: Option<(u64, u64)>,
}

/// Searches the data from `from` on for headers of writes after `last_write`, at every possible
/// offset.
pub(super) fn tail(window: &mut Window, segment: &Segment, from: u64, last_write: u64) -> io::Result<Tail> {
    let mut found = Tail::default();
    let mut offset = from;
    while offset < window.length {
        let step = ALIGNMENT.min(window.length - offset);
        let zero = window.at(offset, step)?.is_some_and(|bytes| bytes.iter().all(|byte| *byte == 0));
        if !zero {
            let first = found.dirty.map_or(offset, |(first, _)| first);
            found.dirty = Some((first, offset + step));
        }
        // Even if these eight bytes are zero, a header may begin here, because its checksum may be
        // zero. Its kind, in the next eight bytes, is never zero.
        if let Ok(header) = header_at(window, segment.header.epoch, offset)? {
            if header.write_sequence > last_write + 1 {
                found.later_write.get_or_insert(header.write_sequence);
            } else if header.write_sequence == last_write + 1 {
                let end = (offset + header.span()).min(window.length);
                found.torn_end = Some(found.torn_end.map_or(end, |other| other.max(end)));
            }
        }
        offset += ALIGNMENT;
    }
    Ok(found)
}

/// Searches the whole segment for a header of a write after `last_write + 1`.
pub(super) fn later_write(segment: &Segment, last_write: u64) -> io::Result<Option<u64>> {
    let mut window = Window::new(Arc::clone(&segment.file))?;
    Ok(tail(&mut window, segment, FIRST_RECORD, last_write)?.later_write)
}

/// Verifies the header of a segment, and its records before `end`.
pub(super) fn verify(segment: &Segment, end: u64) -> Result<(), LogError> {
    let failed = |source| LogError::io("read", &segment.path, source);
    let damaged = |offset, damage| LogError::Damaged { file: segment.path.clone(), offset, damage };
    // The page cache would hide damage on the disk.
    let _evicted = std::fs::File::open(&segment.path).map(|file| fadvise(file, 0, NonZero::new(end), Advice::DontNeed));
    let mut header = [0; FILE_HEADER_BYTES];
    segment.file.read_at(&mut header, 0).map_err(failed)?;
    FileHeader::decode(&header).map_err(|_| damaged(0, Damage::SegmentHeader))?;
    let mut window = Window::new(segment.file.clone()).map_err(failed)?;
    let mut offset = FIRST_RECORD;
    while offset < end {
        let record = record_at(&mut window, segment.header.epoch, segment.header.group, offset).map_err(failed)?;
        offset += record.map_err(|invalid| damaged(offset, invalid.damage))?.0.span();
    }
    Ok(())
}
