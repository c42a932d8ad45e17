//! Checks that the files which the log writes are still the files in its directory.
//!
//! Writes to an open file succeed even after the file was deleted, or after its directory was moved,
//! replaced or hidden by a mount. The next start would not find those writes. The check therefore
//! opens the files by name, as a start would, and looks for the beginning of two writes:
//!
//! - The latest write is missing if the log writes to a file that no longer has that name.
//! - The write that was the latest at the previous check is missing if an older copy has overwritten
//!   the file since then.
//!
//! A missing segment that is no longer written is reported separately. The log can still read it, and needs it only
//! until the state has stored its entries.

use crate::wal::disk::Disk;
use crate::wal::error::LogError;
use crate::wal::high_water;
use crate::wal::segment::Segment;
use rustix::io::Errno;
use std::collections::VecDeque;
use std::io::{self, ErrorKind, IoSlice};
use std::path::PathBuf;
use std::sync::Arc;

/// This part of a write is within its first record header, and includes a checksum.
const SAMPLE_BYTES: usize = 16;

/// The beginning of one write.
#[derive(Clone, Copy)]
pub(super) struct Sample {
    segment: u64,
    offset: u64,
    bytes: [u8; SAMPLE_BYTES],
}

impl Sample {
    pub(super) fn of(segment: &Segment, offset: u64, slices: &[IoSlice<'_>]) -> Sample {
        let mut bytes = [0; SAMPLE_BYTES];
        bytes.iter_mut().zip(slices.iter().flat_map(|slice| slice.iter())).for_each(|(to, from)| *to = *from);
        Sample { segment: segment.header.sequence, offset, bytes }
    }
}

/// Remembers what the next check has to find.
pub(super) struct Presence {
    disk: Arc<dyn Disk>,
    latest: Option<Sample>,
    checked: Option<Sample>,
    /// Whether the last check has missed an old segment.
    pub(super) lacks_old_segment: bool,
}

impl Presence {
    pub(super) fn new(disk: Arc<dyn Disk>) -> Presence {
        Presence { disk, latest: None, checked: None, lacks_old_segment: false }
    }

    /// Records a write that has succeeded.
    pub(super) fn record(&mut self, sample: Sample) {
        self.latest = Some(sample);
    }

    /// Returns the path of a file that is missing, or that lacks a write.
    pub(super) fn find_displaced(&mut self, segments: &VecDeque<Arc<Segment>>) -> Result<Option<PathBuf>, LogError> {
        let active = segments.back().map(|segment| segment.header.sequence);
        self.lacks_old_segment = false;
        let segments = segments.iter().map(|segment| (&*segment.name, Some(segment.header.sequence)));
        for (name, sequence) in segments.chain([(high_water::FILE, None)]) {
            match self.has_samples(name, sequence) {
                Ok(true) => {}
                // Clients can cause this error, and it says nothing about the file.
                Err(error) if matches!(Errno::from_io_error(&error), Some(Errno::MFILE | Errno::NFILE)) => {
                    return Ok(None);
                }
                Err(error) if !is_absence(&error) => return Err(LogError::io("check", &self.disk.path(name), error)),
                Err(_) if sequence.is_some() && sequence < active => self.lacks_old_segment = true,
                Ok(false) | Err(_) => return Ok(Some(self.disk.path(name))),
            }
        }
        self.checked = self.latest;
        Ok(None)
    }

    fn has_samples(&self, name: &str, segment: Option<u64>) -> io::Result<bool> {
        let file = self.disk.open(name)?;
        for sample in self.latest.iter().chain(&self.checked).filter(|sample| Some(sample.segment) == segment) {
            let mut found = [0; SAMPLE_BYTES];
            file.read_at(&mut found, sample.offset)?;
            if found != sample.bytes {
                return Ok(false);
            }
        }
        Ok(true)
    }
}

fn is_absence(error: &io::Error) -> bool {
    matches!(
        error.kind(),
        ErrorKind::NotFound | ErrorKind::NotADirectory | ErrorKind::UnexpectedEof | ErrorKind::StaleNetworkFileHandle
    )
}
