//! Errors of the log, one enum for each operation.

use super::HighWaterMark;
use raft::{GroupId, LogIndex};
use std::io;
use std::path::{Path, PathBuf};

/// Why a call to an open log failed.
#[derive(Debug, thiserror::Error)]
pub enum LogError {
    /// The entries have been compacted. The log is not affected.
    #[error("log entry {first} has been compacted away: the log starts after {start}")]
    Compacted {
        /// The first requested entry.
        first: LogIndex,
        /// The last compacted index.
        start: LogIndex,
    },
    /// The entries are after the end of the log. The log is not affected.
    #[error("log entry {first} has not been written: the log ends at {last}")]
    NotWritten {
        /// The first requested entry.
        first: LogIndex,
        /// The last index of the log.
        last: LogIndex,
    },
    /// The disk is full. The log is poisoned. Acknowledged data is safe.
    #[error("no space to {operation} {}: free some space on that file system, then start again", file.display())]
    DiskFull {
        /// The operation that failed.
        operation: &'static str,
        /// The file.
        file: PathBuf,
        /// The error of the operating system.
        #[source]
        source: io::Error,
    },
    /// The disk failed. The log is poisoned. The next start finds out whether the write was
    /// successful.
    #[error("could not {operation} {}: check the disk (kernel log, SMART), then start again", file.display())]
    Io {
        /// The operation that failed.
        operation: &'static str,
        /// The file.
        file: PathBuf,
        /// The error of the operating system.
        #[source]
        source: io::Error,
    },
    /// A record that was written successfully cannot be read. The log is poisoned.
    #[error("log record damaged in {} at offset {offset}: {damage}; stop the node and inspect with `raftkv inspect wal`", file.display())]
    Damaged {
        /// The segment.
        file: PathBuf,
        /// The offset of the record.
        offset: u64,
        /// The kind of damage.
        damage: Damage,
    },
    /// An earlier call failed. After an I/O error the log accepts no more work.
    #[error("the log stopped after a failure to {operation} {} ({kind}): restart the node", file.display())]
    Poisoned {
        /// The operation that failed first.
        operation: &'static str,
        /// The file.
        file: PathBuf,
        /// The kind of error.
        kind: io::ErrorKind,
    },
}

impl LogError {
    pub(super) fn io(operation: &'static str, file: &Path, source: io::Error) -> LogError {
        let file = file.to_path_buf();
        if matches!(source.kind(), io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded) {
            LogError::DiskFull { operation, file, source }
        } else {
            LogError::Io { operation, file, source }
        }
    }
}

/// The damage at an offset of a segment.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum Damage {
    /// No record header with a valid checksum.
    #[error("no valid record header")]
    Header,
    /// The header is valid, but the record extends beyond the end of the file.
    #[error("the record's {bytes} bytes go beyond the end of the file")]
    Length {
        /// The length of the body.
        bytes: u64,
    },
    /// The header is valid, but the body does not match its checksum.
    #[error("the record's body does not match its checksum")]
    Body,
    /// The checksums are valid, but the contents are not.
    #[error("the record is invalid: {reason}")]
    Malformed {
        /// The reason.
        reason: &'static str,
    },
    /// A valid record of an unexpected write.
    #[error("a record of write {found} was found where write {expected} should begin or continue")]
    OutOfOrder {
        /// The expected write.
        expected: u64,
        /// The write that was found.
        found: u64,
    },
    /// The file ends here.
    #[error("the file ends")]
    EndOfFile,
    /// The segment's own header is not valid.
    #[error("the segment's header is not valid")]
    SegmentHeader,
    /// The head of the next segment records a different end for this segment.
    #[error(
        "the next segment says that this segment ends at offset {expected_end} with write {expected_sequence}, but write {found_sequence} was found"
    )]
    SegmentEnd {
        /// The end according to the next segment.
        expected_end: u64,
        /// The last write according to the next segment.
        expected_sequence: u64,
        /// The last complete write found.
        found_sequence: u64,
    },
    /// The head of a segment contradicts the previous segments.
    #[error("the segment's head contradicts the segments before it")]
    Head,
    /// Entries between the log's start and the first segment are missing.
    #[error("a segment is missing: no file contains entries {first} to {last}")]
    MissingEntries {
        /// The first missing entry.
        first: LogIndex,
        /// The last missing entry.
        last: LogIndex,
    },
}

/// Why a log could not be opened. Nothing was changed, except with [`OpenError::Log`].
#[derive(Debug, thiserror::Error)]
pub enum OpenError {
    /// A setting is out of its bounds.
    #[error("log setting {setting} is {value}, which is not between {min} and {max}: correct the configuration")]
    Config {
        /// The name of the setting.
        setting: &'static str,
        /// Its value.
        value: u64,
        /// The minimum allowed value.
        min: u64,
        /// The maximum allowed value.
        max: u64,
    },
    /// Durable records are damaged.
    #[error(
        "the log is corrupt in {} at offset {offset}: {damage}; acknowledged data may be lost",
        file.display()
    )]
    Corrupt {
        /// The segment.
        file: PathBuf,
        /// The offset at which the damage begins.
        offset: u64,
        /// The kind of damage.
        damage: Damage,
    },
    /// The log ends before the last write that was acknowledged.
    #[error(
        "the log ends in {} at offset {offset} with write {found}, but write {} (index {}) had been acknowledged: acknowledged data is lost",
        file.display(), expected.write_sequence, expected.last_index
    )]
    AcknowledgedLost {
        /// The segment in which the log ends.
        file: PathBuf,
        /// The offset of the end.
        offset: u64,
        /// The high-water mark.
        expected: HighWaterMark,
        /// The last write found.
        found: u64,
    },
    /// There are segments, but the high-water mark is missing or damaged. So it is unknown whether
    /// the log is complete.
    #[error(
        "the high-water mark {} is missing, truncated or unreadable, so it is unknown whether the log is complete",
        file.display()
    )]
    HighWaterLost {
        /// The file.
        file: PathBuf,
    },
    /// Another version of this program wrote the file.
    #[error(
        "{} has log format version {found}, but this program supports version {known}; nothing was changed; start the node with the version of raftkv that wrote it",
        file.display()
    )]
    UnknownVersion {
        /// The file.
        file: PathBuf,
        /// Its version.
        found: u32,
        /// The version this program writes and reads.
        known: u32,
    },
    /// The log belongs to another group.
    #[error("{} belongs to group {found}, not to group {expected}; nothing was changed; check the data directory", file.display())]
    WrongGroup {
        /// The file.
        file: PathBuf,
        /// The group in it.
        found: GroupId,
        /// The expected group.
        expected: GroupId,
    },
    /// The log could not be read or prepared. It is safe to start again.
    #[error(transparent)]
    Log(#[from] LogError),
}

impl OpenError {
    /// Returns advice for a damaged log, in case the node is not repaired. The obvious way out
    /// would be an empty directory, so the advice warns against it: a node that has lost its log
    /// and starts without one could vote twice in a term.
    #[must_use]
    pub fn advice(&self) -> Option<&'static str> {
        let is_damage = matches!(
            self,
            OpenError::Corrupt { .. } | OpenError::AcknowledgedLost { .. } | OpenError::HighWaterLost { .. }
        );
        is_damage.then_some(
            "The node cannot start, and nothing was changed; leave this node stopped, and do not start it with an empty directory. Examine the log with `raftkv inspect wal`, and see \"A node has damaged or missing data\" in docs/operations/troubleshooting.md",
        )
    }
}
