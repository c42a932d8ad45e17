//! Creates segments from new or spare files, and recycles segments that are no longer needed.
//!
//! A file becomes a segment only once its header is flushed. The header is written while the file
//! still has the name of a spare or unfinished file, and the rename comes last. So a crash at any
//! point leaves either no segment or a complete, empty segment.

use super::LogConfig;
use super::disk::{Disk, DiskFile};
use super::error::LogError;
use super::format::{FIRST_RECORD, FileHeader};
use super::segment::{Segment, segment_name, spare_name, unfinished_name};
use std::io::{self, IoSlice};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

const ZEROS_BYTES: usize = 1 << 20;
static ZEROS: [u8; ZEROS_BYTES] = [0; ZEROS_BYTES];

/// Overwrites `bytes` bytes from `offset` on with zeros.
pub(super) fn write_zeros(file: &dyn DiskFile, mut offset: u64, mut bytes: u64) -> io::Result<()> {
    while bytes > 0 {
        let step = usize::try_from(bytes).unwrap_or(usize::MAX).min(ZEROS_BYTES);
        file.write_at(&mut [IoSlice::new(&ZEROS[..step])], offset)?;
        offset += step as u64;
        bytes -= step as u64;
    }
    Ok(())
}

/// Fills a new file with zeros and flushes it in steps. A single large flush would delay the log's
/// own flushes for as long as it takes.
fn fill_with_zeros(file: &dyn DiskFile, length: u64) -> io::Result<()> {
    for offset in (0..length).step_by(ZEROS_BYTES) {
        write_zeros(file, offset, (length - offset).min(ZEROS_BYTES as u64))?;
        file.sync()?;
    }
    Ok(())
}

/// The segment that continues the log. Segments start small and double up to the configured length, so that an
/// almost empty log takes little disk space.
#[derive(Clone, Copy)]
pub(super) struct Successor {
    pub(super) sequence: u64,
    length: u64,
}

impl Successor {
    const FIRST: Successor = Successor { sequence: 1, length: 1 << 20 };

    /// Continues a log whose last segment has filled up.
    pub(super) fn larger(last: Option<&Arc<Segment>>) -> Successor {
        let same = Successor::same(last);
        Successor { length: if last.is_some() { 2 * same.length } else { same.length }, ..same }
    }

    /// Continues a log that does not need more space.
    pub(super) fn same(last: Option<&Arc<Segment>>) -> Successor {
        last.map_or(Successor::FIRST, |last| Successor {
            sequence: last.header.sequence + 1,
            length: last.header.length,
        })
    }
}

/// Creates segments. Used by one thread.
pub(super) struct Factory {
    disk: Arc<dyn Disk>,
    config: LogConfig,
    /// Spare files, all of the configured length.
    spares: Vec<String>,
    next_spare: u64,
    /// A segment prepared ahead of time, which already has its name.
    prepared: Option<Arc<Segment>>,
    bytes: Arc<AtomicU64>,
}

impl Factory {
    /// `next_spare` must be greater than the number of every spare file. `bytes` counts the bytes
    /// on disk.
    pub(super) fn new(
        disk: Arc<dyn Disk>,
        config: LogConfig,
        spares: Vec<String>,
        next_spare: u64,
        bytes: Arc<AtomicU64>,
    ) -> Factory {
        Factory { disk, config, spares, next_spare, prepared: None, bytes }
    }

    /// Creates a segment ahead of its use.
    pub(super) fn prepare(&mut self, next: Successor) -> Result<(), LogError> {
        let segment = self.take(next, 0)?;
        self.prepared = Some(segment);
        Ok(())
    }

    /// Returns a segment with capacity for at least `length_min` bytes, including the file header.
    pub(super) fn take(&mut self, next: Successor, length_min: u64) -> Result<Arc<Segment>, LogError> {
        let sequence = next.sequence;
        if let Some(prepared) = self.prepared.take() {
            if prepared.header.sequence == sequence && prepared.header.length >= length_min {
                return Ok(prepared);
            }
            // The write does not fit. A larger segment with the same number replaces the prepared
            // one.
            self.retire(&[(prepared.name.clone(), prepared.header.length)], true)?;
        }
        let full = self.config.segment_bytes.next_multiple_of(FIRST_RECORD);
        if let Some(spare) = self.spares.pop_if(|_| length_min <= full) {
            return self.reuse(&spare, sequence, full);
        }
        self.create(sequence, next.length.min(full).max(length_min).next_multiple_of(FIRST_RECORD))
    }

    fn reuse(&self, spare: &str, sequence: u64, length: u64) -> Result<Arc<Segment>, LogError> {
        let path = self.disk.path(spare);
        let error = |source| LogError::io("reuse the spare segment", &path, source);
        let file = self.disk.open(spare).map_err(error)?;
        self.finish(file, spare, sequence, length, false).map_err(error)
    }

    fn create(&self, sequence: u64, length: u64) -> Result<Arc<Segment>, LogError> {
        let name = unfinished_name(sequence);
        let path = self.disk.path(&name);
        let error = |source| LogError::io("prepare the log segment", &path, source);
        let file = self.disk.create(&name).map_err(error)?;
        if let Err(source) = fill_with_zeros(&*file, length) {
            // Free the little space that was taken. The failed write is the error to report.
            let _ = self.disk.remove(&name);
            return Err(error(source));
        }
        self.bytes.fetch_add(length, Ordering::Relaxed);
        self.finish(file, &name, sequence, length, true).map_err(error)
    }

    /// Writes and flushes the header, then renames the file durably.
    fn finish(
        &self,
        file: Arc<dyn DiskFile>,
        from: &str,
        sequence: u64,
        length: u64,
        zeroed: bool,
    ) -> io::Result<Arc<Segment>> {
        let header = FileHeader { epoch: self.disk.random()?, sequence, group: self.config.group, length, zeroed };
        file.write_at(&mut [IoSlice::new(&header.encode())], 0)?;
        file.sync()?;
        let name = segment_name(sequence);
        self.disk.rename(from, &name)?;
        self.disk.sync_directory()?;
        let path = self.disk.path(&name);
        Ok(Arc::new(Segment { header, name, path, file }))
    }

    /// Removes the spare files and the prepared segment, which may contain old entries.
    pub(super) fn discard_spares(&mut self) -> Result<(), LogError> {
        let length = self.config.segment_bytes.next_multiple_of(FIRST_RECORD);
        let prepared = self.prepared.take().map(|segment| (segment.name.clone(), segment.header.length));
        let files: Vec<_> = self.spares.drain(..).map(|name| (name, length)).chain(prepared).collect();
        self.retire(&files, false)
    }

    /// Retires files that are no longer needed, oldest first. Keeps some as spares and removes the
    /// others. Durable when it returns.
    pub(super) fn retire(&mut self, files: &[(String, u64)], may_reuse: bool) -> Result<(), LogError> {
        for (name, length) in files {
            let path = self.disk.path(name);
            let fits = *length == self.config.segment_bytes.next_multiple_of(FIRST_RECORD);
            let (action, result) = if may_reuse && fits && self.spares.len() < self.config.recycled_segments_max {
                let spare = spare_name(self.next_spare);
                self.next_spare += 1;
                let Err(source) = self.disk.rename(name, &spare) else {
                    self.spares.push(spare);
                    continue;
                };
                ("recycle", Err(source))
            } else {
                ("remove", self.disk.remove(name))
            };
            // Somebody may have deleted the file while it was open (`log/presence.rs`).
            if let Some(source) = result.err().filter(|source| source.kind() != std::io::ErrorKind::NotFound) {
                return Err(LogError::io(action, &path, source));
            }
            self.bytes.fetch_sub(*length, Ordering::Relaxed);
        }
        if let Some((name, _)) = files.first() {
            let path = self.disk.path(name);
            self.disk.sync_directory().map_err(|source| LogError::io("flush the directory of", &path, source))?;
        }
        Ok(())
    }
}
