//! The log on disk: a segmented write-ahead log.
//!
//! # The idea
//!
//! A commit waits for a disk flush, so the log is designed for the cheapest possible flush:
//! `pwritev` and `fdatasync` over blocks that were written before. Segments are files that never
//! grow. A background thread fills them with zeros ahead of time, and reuses them under a new name
//! after compaction. A flush of such a segment changes no file size and allocates no block.
//!
//! Everything in one call of [`LogStore::write`] is one *write*: one positional vectored write into
//! one segment, then one `fdatasync`. Its records have the same *write sequence*, a number that
//! increases by one with each write and is never reset. A flag marks the last record of a write. A
//! write without its last record is treated as if it had never happened.
//!
//! # Torn tail or corruption
//!
//! Write k+1 begins only after the `fdatasync` of write k has returned. That rule decides what a
//! bad record means. Let b be the last complete write that recovery finds when it reads the writes
//! in order, starting at the log's first segment. The next write, b+1, is incomplete or missing.
//!
//! * If there is a record header of write b+2 or later anywhere after write b, in the same segment
//!   or in a later one, then write b+2 had begun. So write b+1 had been flushed and may have been
//!   acknowledged: **corruption**. The log refuses to open, names the file and the offset, and
//!   changes nothing.
//! * Otherwise write b+1 was the last one. The high-water mark (`high_water.rs`) decides whether it
//!   was acknowledged, because the mark is written after each flush, before [`LogStore::write`]
//!   returns. If the mark is above b, write b+1 was **acknowledged and lost**, and the log refuses
//!   to open as well. If not, write b+1 was never acknowledged. It is a **torn tail**, and dropped
//!   as a whole.
//!
//! A record header is sufficient proof of a write, even if the record's body is damaged. The header
//! has its own checksum, salted with the header's offset and with the segment's *epoch*, a random
//! number that changes whenever the file is reused. Neither old data from an earlier use of the
//! file nor a copy of a record inside a payload can therefore be mistaken for a header.
//!
//! # Old data after the end
//!
//! After recovery and before the first append, the log zeroes all nonzero data between the
//! recovered end and the end of that segment, and flushes the segment. So within an epoch, all data
//! after the recovered end was written by the current run of the log, and a later write can never
//! complete pieces of a dropped write. If a torn write had gone into a later segment, that segment
//! gets a new epoch.
//!
//! # A failed flush
//!
//! After any I/O error every later call fails. A failed `fdatasync` may have marked pages as clean
//! that never reached the disk, and a restarted process would read them from the page cache as if
//! they were on disk. Only the last write can be affected in this way. So recovery writes the last
//! complete write again, in place, and flushes it before reporting that write as recovered.
//!
//! # Invariants
//!
//! * A write is within one segment. The first record of a segment is a *head* record, which repeats
//!   the hard state, the log start and the end of the previous segment. So whole segments can be
//!   dropped, and a missing or short segment is noticed.
//! * A file called `*.wal` has a flushed, valid header, because the file gets that name only after
//!   its header is flushed.
//! * The high-water mark is never ahead of the flushed data.
//! * The durable log start moves past an entry only when the record that contains the new start is
//!   flushed. Segments are recycled only after that flush.
//!
//! # Caveats and limitations
//!
//! * The high-water mark is still exact after a crash of the process. A power failure may set the
//!   mark back to the value that it had when its file was last flushed. That file is flushed when
//!   the log is opened, starts a new segment, or is closed. If the mark is set back, damage to the
//!   last writes before the power failure looks like a torn tail.
//! * Rewriting a sector of 512 bytes with the same bytes is assumed to be atomic. Every log that
//!   packs several writes into one sector assumes this.
//! * There is no lock: the owner of the data directory keeps a second process out. There is no
//!   repair: a node whose log refuses to open is repaired from its peers.
//! * There is no compression and no encryption. There is only one Raft group; the group field in
//!   the headers is reserved for supporting more groups.
//!
//! The format is described in `docs/formats.md`, and the reasons for the design are in
//! `docs/decisions/0002-log.md`.

mod background;
mod contents;
pub mod disk;
mod encode;
mod error;
mod factory;
mod format;
mod high_water;
mod inspect;
pub(crate) mod log;
mod reader;
mod recover;
mod scan;
mod segment;

use raft::{Entry, GroupId, HardState, LogIndex, LogPosition, LogRange, Term};
use std::ops::Range;
use std::path::PathBuf;
use std::sync::Arc;

pub use error::{Damage, LogError, OpenError};
pub use format::{ENTRY_BYTES_MAX, FORMAT_VERSION, RecordKind};
pub use high_water::Mark as HighWaterMark;
pub use inspect::{InspectError, Inspection, RecordSummary, Records, SegmentHeader, SegmentSummary, Verdict};
pub use log::SegmentedLog;
pub use log::purge::PurgeStep;
pub use recover::holds_log;

/// The durable log of one node. The log thread owns it; [`LogStore::reader`] creates readers for
/// other threads.
pub trait LogStore: Send {
    /// Writes all of `writes` in order, as one write and one flush. They are durable when this
    /// returns. After a crash before that, all of them are in the log or none. Entries that start
    /// at or before the last index replace everything from there on (Raft §5.3).
    ///
    /// # Errors
    ///
    /// Any error poisons the log: the outcome is unknown until the next open, and every later call
    /// fails.
    ///
    /// # Panics
    ///
    /// If the entries leave a gap, begin at or before the log's start, or have a decreasing term.
    /// That is a bug in the caller.
    fn write(&mut self, writes: &[LogWrite]) -> Result<(), LogError>;

    /// Removes all entries up to and including `position`, and recycles whole segments. Durable
    /// when it returns. Does nothing if the log already starts there or later.
    ///
    /// # Errors
    ///
    /// Like [`LogStore::write`].
    ///
    /// # Panics
    ///
    /// If `position` is after the end of the log, or has another term than the entry there.
    fn compact(&mut self, position: LogPosition) -> Result<(), LogError>;

    /// Removes all entries. The log is then empty and starts after `start`. The hard state stays.
    /// Durable when it returns. Used for a snapshot that does not connect to the log.
    ///
    /// # Errors
    ///
    /// Like [`LogStore::write`].
    fn reset(&mut self, start: LogPosition) -> Result<(), LogError>;

    /// Returns a reader that works on any thread, in parallel with writes.
    fn reader(&self) -> LogReader;

    /// Bytes on disk, including spare segments.
    fn bytes(&self) -> u64;

    /// Returns a file of the log that was deleted, replaced or moved while the log was open.
    ///
    /// # Errors
    ///
    /// If a file cannot be read.
    fn find_displaced(&mut self) -> Result<Option<PathBuf>, LogError> {
        Ok(None)
    }

    /// Whether the last search for a displaced file has missed a segment that is no longer written.
    fn lacks_old_segment(&self) -> bool {
        false
    }

    /// Does a step of a purge.
    ///
    /// # Errors
    ///
    /// If a file cannot be written or removed.
    fn purge(&mut self, _step: log::purge::PurgeStep) -> Result<(), LogError> {
        Err(LogError::io("purge", std::path::Path::new("the log"), std::io::ErrorKind::Unsupported.into()))
    }
}

/// A hard state, entries, or both.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct LogWrite {
    /// The term and vote, if they changed.
    pub hard_state: Option<HardState>,
    /// Consecutive entries. They replace everything from the first one's index on.
    pub entries: Vec<Entry>,
}

/// Reads entries. Cheap to clone, usable on any thread, even after the log itself is dropped.
#[derive(Clone)]
pub struct LogReader {
    inner: Arc<dyn ReadEntries>,
    poisons: bool,
}

/// The implementation of a [`LogReader`].
pub trait ReadEntries: Send + Sync {
    /// See [`LogReader::entries`].
    ///
    /// # Errors
    ///
    /// See [`LogReader::entries`].
    fn entries(&self, range: LogRange, bytes_max: usize) -> Result<Vec<Entry>, LogError>;

    /// See [`LogReader::without_poisoning`].
    fn try_entries(&self, range: LogRange, bytes_max: usize) -> Result<Vec<Entry>, LogError> {
        self.entries(range, bytes_max)
    }

    /// See [`LogReader::scrub`].
    fn scrub(&self, _segment: u64) -> Result<(), LogError> {
        Ok(())
    }

    /// See [`LogReader::segments`].
    fn segments(&self) -> Range<u64> {
        0..0
    }
}

impl LogReader {
    /// Creates a reader on top of `inner`.
    pub fn new(inner: Arc<dyn ReadEntries>) -> LogReader {
        LogReader { inner, poisons: true }
    }

    /// Returns entries from the start of `range`: at least one, and as many as fit in `bytes_max`
    /// payload bytes. Returns none for an empty range. The result is consistent: it shows a
    /// concurrent truncation completely or not at all. Checksums are verified.
    ///
    /// # Errors
    ///
    /// [`LogError::Compacted`] and [`LogError::NotWritten`] if the first entry is not in the log.
    /// These do not affect the log. Any other error is a failure, and poisons it.
    pub fn entries(&self, range: LogRange, bytes_max: usize) -> Result<Vec<Entry>, LogError> {
        if self.poisons { self.inner.entries(range, bytes_max) } else { self.inner.try_entries(range, bytes_max) }
    }

    /// Returns a reader whose failures do not stop the log.
    #[must_use]
    pub fn without_poisoning(&self) -> LogReader {
        LogReader { inner: self.inner.clone(), poisons: false }
    }

    /// Returns the numbers of the segments that have entries.
    #[must_use]
    pub fn segments(&self) -> Range<u64> {
        self.inner.segments()
    }

    /// Verifies a segment, unless it has left the log. A failure does not stop the log.
    pub fn scrub(&self, segment: u64) -> Result<(), LogError> {
        self.inner.scrub(segment)
    }
}

impl std::fmt::Debug for LogReader {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("LogReader").finish_non_exhaustive()
    }
}

/// Settings of a [`SegmentedLog`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct LogConfig {
    /// The group of this log.
    pub group: GroupId,
    /// Size of a segment file. 16 KiB to 4 GiB. Default 64 MiB. The segments of a new log double from
    /// 1 MiB to this size. A write that does not fit gets a larger segment.
    pub segment_bytes: u64,
    /// The maximum number of segments kept for reuse after compaction, in addition to the current
    /// and the prepared segment. Any further segments are deleted. Default 4.
    pub recycled_segments_max: usize,
    /// A record ends after this many payload bytes, and the next one begins. This bounds the cost
    /// of reading one entry, unless the entry itself is larger. 1 KiB to 64 MiB. Default 256 KiB.
    pub record_bytes_max: usize,
    /// How segments are prepared.
    pub preparation: Preparation,
}

/// How the next segment is prepared.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Preparation {
    /// By a background thread, one segment ahead. For production.
    Background,
    /// By the caller, when the segment is needed. For the simulator: without threads, the order of
    /// events is always the same.
    Inline,
}

impl Default for LogConfig {
    fn default() -> LogConfig {
        LogConfig {
            group: GroupId::ONLY,
            segment_bytes: 64 << 20,
            recycled_segments_max: 4,
            record_bytes_max: 256 << 10,
            preparation: Preparation::Background,
        }
    }
}

impl LogConfig {
    fn check(&self) -> Result<(), OpenError> {
        let bounds = [
            ("segment_bytes", self.segment_bytes, 16 << 10, 4 << 30),
            ("record_bytes_max", self.record_bytes_max as u64, 1 << 10, 64 << 20),
        ];
        for (setting, value, min, max) in bounds {
            if value < min || value > max {
                return Err(OpenError::Config { setting, value, min, max });
            }
        }
        Ok(())
    }
}

/// The contents of a log when it was opened.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RecoveredLog {
    /// The newest durable term and vote.
    pub hard_state: HardState,
    /// The position just before the first entry.
    pub start: LogPosition,
    /// The last index; equal to `start.index` if the log is empty.
    pub last: LogIndex,
    /// The first index and the term of each run of entries of one term, ascending, as for
    /// [`raft::Restored::term_runs`].
    pub term_runs: Vec<(LogIndex, Term)>,
    /// The indexes of membership entries, ascending. They take effect as soon as they are in the
    /// log, so the core needs those that are not applied yet.
    pub memberships: Vec<LogIndex>,
    /// An incomplete last write that was dropped. It had never been acknowledged.
    pub torn_tail: Option<TornTail>,
}

/// An incomplete last write.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TornTail {
    /// The segment of the write.
    pub file: PathBuf,
    /// The offset at which it began.
    pub offset: u64,
    /// A lower bound on its length in bytes.
    pub bytes: u64,
}
