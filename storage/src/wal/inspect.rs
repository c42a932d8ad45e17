//! Inspects a log without modifying it, for `raftkv inspect wal`. Inspection also works on a log
//! that cannot be opened, and reports the reason.
//!
//! A log may be inspected while it is being written. In that case the end of the log keeps
//! changing, so the report about the end is unreliable.

use super::disk::{Disk, RealDisk};
use super::error::{Damage, OpenError};
use super::format::{FILE_HEADER_BYTES, FIRST_RECORD, FileHeader, FileHeaderFault, RecordHeader, RecordKind};
use super::recover::scan;
use super::scan::{Window, record_at};
use super::segment::FileRole;
use super::{HighWaterMark, LogConfig, RecoveredLog};
use raft::{GroupId, LogIndex, Term};
use std::io;
use std::path::{Path, PathBuf};

/// Why a log could not be inspected.
#[derive(Debug, thiserror::Error)]
#[error("could not read {}", file.display())]
pub struct InspectError {
    /// The file or directory.
    pub file: PathBuf,
    /// The error of the operating system.
    #[source]
    pub source: io::Error,
}

/// The inspected directory of a log.
pub struct Inspection {
    disk: RealDisk,
    segments: Vec<SegmentSummary>,
}

/// A segment file.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SegmentSummary {
    /// The file.
    pub file: PathBuf,
    /// The sequence number in its name.
    pub sequence: u64,
    /// Its length on disk.
    pub bytes: u64,
    /// Its header, or the damage if the header is not valid.
    pub header: Result<SegmentHeader, Damage>,
    name: String,
}

/// The header of a segment.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct SegmentHeader {
    /// The salt of the checksums, new for each use of the file.
    pub epoch: u64,
    /// The group.
    pub group: GroupId,
    /// The length of the prepared file.
    pub bytes: u64,
    /// Whether the file was new and not recycled.
    pub fresh: bool,
}

/// A record.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RecordSummary {
    /// The segment.
    pub file: PathBuf,
    /// Its offset.
    pub offset: u64,
    /// Its kind.
    pub kind: RecordKind,
    /// The epoch of the segment.
    pub epoch: u64,
    /// The sequence of its write.
    pub write_sequence: u64,
    /// Its index in the write, from 0.
    pub part: u16,
    /// Whether it is the last record of the write.
    pub last_of_write: bool,
    /// The node's term at the time of the write.
    pub term: Term,
    /// The index of the first entry, or the first index after the record's position.
    pub first_index: LogIndex,
    /// The number of entries.
    pub count: u32,
    /// Its length, including header and padding.
    pub bytes: u64,
    /// The damage, if there is any. The header is valid; otherwise the record is not listed.
    pub damage: Option<Damage>,
}

/// The result that opening the log would have.
#[derive(Debug)]
pub enum Verdict {
    /// It would open. A torn tail would be dropped.
    Opens {
        /// Its contents.
        recovered: RecoveredLog,
        /// Its end.
        end: HighWaterMark,
    },
    /// It would refuse to open, for example because of corruption, lost data or an unknown version.
    Refuses(OpenError),
}

impl Inspection {
    /// Lists the segments in `directory`.
    ///
    /// # Errors
    ///
    /// If the directory or a file cannot be read.
    pub fn open(directory: &Path) -> Result<Inspection, InspectError> {
        let disk = RealDisk::read_only(directory);
        let error = |source| InspectError { file: directory.to_path_buf(), source };
        let mut segments = Vec::new();
        for name in disk.list().map_err(error)? {
            if let FileRole::Segment(sequence) = FileRole::of(&name) {
                let file = disk.path(&name);
                let summary = summarize(&disk, name, sequence);
                segments.push(summary.map_err(|source| InspectError { file, source })?);
            }
        }
        segments.sort_by_key(|segment| segment.sequence);
        Ok(Inspection { disk, segments })
    }

    /// The segments, oldest first.
    #[must_use]
    pub fn segments(&self) -> &[SegmentSummary] {
        &self.segments
    }

    /// Returns the records of a segment, up to the first offset without a valid header: the end of
    /// the log, or damage.
    ///
    /// # Errors
    ///
    /// If the file cannot be read.
    pub fn records(&self, segment: &SegmentSummary) -> Result<Records, InspectError> {
        let error = |source| InspectError { file: segment.file.clone(), source };
        let window = self.disk.open(&segment.name).and_then(Window::new).map_err(error)?;
        Ok(Records { file: segment.file.clone(), header: segment.header.ok(), window, offset: FIRST_RECORD, end: None })
    }

    /// Checks whether the log would open, without opening it.
    #[must_use]
    pub fn verdict(&self, group: GroupId) -> Verdict {
        let config = LogConfig { group, ..LogConfig::default() };
        match scan(&self.disk, &config) {
            Err(error) => Verdict::Refuses(error),
            Ok(found) => Verdict::Opens { recovered: found.recovered(), end: found.mark() },
        }
    }
}

fn summarize(disk: &RealDisk, name: String, sequence: u64) -> io::Result<SegmentSummary> {
    let mut window = Window::new(disk.open(&name)?)?;
    let header = match window.at(0, FILE_HEADER_BYTES as u64)? {
        None => Err(Damage::EndOfFile),
        Some(bytes) => match FileHeader::decode(bytes.try_into().expect("as long as a file header")) {
            Ok(header) => Ok(SegmentHeader {
                epoch: header.epoch,
                group: header.group,
                bytes: header.length,
                fresh: header.zeroed,
            }),
            Err(FileHeaderFault::Damaged) => Err(Damage::SegmentHeader),
            Err(FileHeaderFault::Version(_)) => Err(Damage::Malformed { reason: "unknown format version" }),
        },
    };
    Ok(SegmentSummary { file: disk.path(&name), sequence, bytes: window.length, header, name })
}

/// Iterates over the records of one segment.
pub struct Records {
    file: PathBuf,
    header: Option<SegmentHeader>,
    window: Window,
    offset: u64,
    end: Option<(u64, Damage)>,
}

impl Records {
    /// After the iteration: the offset of the first invalid record, and its damage. Every healthy
    /// log ends with an invalid record; [`Inspection::verdict`] tells whether it is harmless.
    #[must_use]
    pub fn end(&self) -> Option<(u64, Damage)> {
        self.end
    }

    fn summary(&self, header: &RecordHeader, epoch: u64, damage: Option<Damage>) -> RecordSummary {
        RecordSummary {
            file: self.file.clone(),
            offset: self.offset,
            kind: header.kind,
            epoch,
            write_sequence: header.write_sequence,
            part: header.part,
            last_of_write: header.last,
            term: header.term,
            first_index: header.first_index,
            count: header.count,
            bytes: header.span(),
            damage,
        }
    }
}

impl Iterator for Records {
    type Item = Result<RecordSummary, InspectError>;

    fn next(&mut self) -> Option<Self::Item> {
        if self.end.is_some() {
            return None;
        }
        let Some(segment) = self.header else {
            self.end = Some((0, Damage::SegmentHeader));
            return None;
        };
        let found = record_at(&mut self.window, segment.epoch, segment.group, self.offset);
        let found = found.map(|found| found.map(|(header, _)| header));
        let (header, damage) = match found {
            Err(source) => {
                self.end = Some((self.offset, Damage::EndOfFile));
                return Some(Err(InspectError { file: self.file.clone(), source }));
            }
            Ok(Ok(header)) => (header, None),
            Ok(Err(invalid)) => match invalid.header {
                Some(header) => (header, Some(invalid.damage)),
                None => {
                    self.end = Some((self.offset, invalid.damage));
                    return None;
                }
            },
        };
        let summary = self.summary(&header, segment.epoch, damage);
        self.offset += header.span();
        Some(Ok(summary))
    }
}
