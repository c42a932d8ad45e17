//! Helpers that open logs and build their entries.

#![allow(unreachable_pub, reason = "the module is private to the tests")]

mod model;

pub use model::{Model, read_all};

use bytes::Bytes;
use raft::{Entry, EntryKind, LogIndex, LogPosition, Term};
use raftkv_storage::wal::{LogConfig, LogWrite, Preparation, RecoveredLog, SegmentedLog};
use sim::disk::SimDisk;
use std::sync::Arc;

/// Returns a configuration with small segments, so that a few writes fill a segment, and without
/// threads, so that the disk sees the same operations in every run.
pub fn small_config() -> LogConfig {
    LogConfig {
        segment_bytes: 16 << 10,
        record_bytes_max: 1 << 10,
        recycled_segments_max: 2,
        preparation: Preparation::Inline,
        ..LogConfig::default()
    }
}

pub fn open(disk: &SimDisk) -> (SegmentedLog, RecoveredLog) {
    SegmentedLog::open_on(Arc::new(disk.clone()), small_config()).unwrap()
}

pub fn entry(term: u64, index: u64, payload: &[u8]) -> Entry {
    let payload = Bytes::copy_from_slice(payload);
    Entry { term: Term(term), index: LogIndex(index), kind: EntryKind::Command, payload }
}

pub fn position(term: u64, index: u64) -> LogPosition {
    LogPosition { term: Term(term), index: LogIndex(index) }
}

pub fn entries_write(entries: Vec<Entry>) -> LogWrite {
    LogWrite { hard_state: None, entries }
}

/// Returns a write of `count` entries of `bytes` bytes each, starting at `first`.
pub fn run(term: u64, first: u64, count: u64, bytes: usize) -> LogWrite {
    let entries = (first..first + count).map(|index| {
        let salt = u8::try_from((index * 31 + term * 7) % 251).unwrap();
        // Each term has its membership entries at different indexes, so that overwriting moves them.
        let kind = if (index + term).is_multiple_of(7) { EntryKind::Membership } else { EntryKind::Command };
        Entry { kind, ..entry(term, index, &vec![salt; bytes]) }
    });
    entries_write(entries.collect())
}
