//! The records in a segment of the log. `docs/formats.md` describes their layout.

use raft::{Entry, EntryKind, HardState, LogIndex, LogPosition, LogRange, NodeId, Term};
use raftkv_sim::disk::SimDisk;
use std::io::{self, IoSlice};
use std::sync::Arc;
use storage::wal::disk::{Disk, DiskFile};
use storage::wal::{LogConfig, LogStore, LogWrite, Preparation, SegmentedLog};

const SEGMENT_BYTES: usize = 16 << 10;
const FIRST_RECORD: usize = 4096;
const RECORD_HEADER_BYTES: usize = 48;

/// Replaces the records of a new log with the input. Checks that the log is either rejected or
/// usable: all its entries can be read, and it opens again with the same contents.
pub fn check(input: &[u8]) {
    let (disk, log) = new_log();
    drop(log);
    replace_records(&disk, input).expect("the simulated disk has no faults");
    let Ok((log, found)) = SegmentedLog::open_on(disk.clone(), config()) else { return };
    let mut next = found.start.index.next();
    while next <= found.last {
        let entries = log.reader().entries(LogRange { first: next, last: found.last }, 100);
        for entry in entries.expect("the entries of an opened log can be read") {
            assert_eq!(entry.index, next);
            next = next.next();
        }
    }
    drop(log);
    let (_, again) = SegmentedLog::open_on(disk, config()).expect("a log that has opened opens again");
    assert_eq!((again.hard_state, again.start, again.last), (found.hard_state, found.start, found.last));
    assert_eq!((again.term_runs, again.memberships), (found.term_runs, found.memberships));
}

/// Returns the records of a log with each kind of record.
#[must_use]
pub fn samples() -> Vec<Vec<u8>> {
    let entry = |term, index, kind| Entry { term: Term(term), index: LogIndex(index), kind, payload: "payload".into() };
    let position = |term, index| LogPosition { term: Term(term), index: LogIndex(index) };
    let (disk, mut log) = new_log();
    let first = vec![entry(1, 1, EntryKind::Noop), entry(1, 2, EntryKind::Command), entry(1, 3, EntryKind::Membership)];
    let hard_state = Some(HardState { term: Term(2), vote: Some(NodeId(3)) });
    let written = log
        .write(&[LogWrite { hard_state: None, entries: first }])
        .and_then(|()| log.write(&[LogWrite { hard_state, entries: vec![entry(2, 3, EntryKind::Noop)] }]))
        .and_then(|()| log.compact(position(1, 1)));
    written.expect("the simulated disk has no faults");
    let before_reset = records(&disk);
    log.reset(position(2, 9)).expect("the simulated disk has no faults");
    vec![before_reset, records(&disk)]
}

fn config() -> LogConfig {
    LogConfig { segment_bytes: SEGMENT_BYTES as u64, preparation: Preparation::Inline, ..LogConfig::default() }
}

fn new_log() -> (Arc<SimDisk>, SegmentedLog) {
    let disk = Arc::new(SimDisk::new(1));
    let (mut log, _) = SegmentedLog::open_on(disk.clone(), config()).expect("an empty disk can be used");
    let hard_state = Some(HardState { term: Term(1), vote: None });
    log.write(&[LogWrite { hard_state, entries: Vec::new() }]).expect("the simulated disk has no faults");
    (disk, log)
}

/// Returns the newest segment and its contents.
fn segment(disk: &SimDisk) -> io::Result<(Arc<dyn DiskFile>, Vec<u8>)> {
    let name = disk.list()?.into_iter().filter(|name| name.ends_with(".wal")).max();
    let file = disk.open(&name.expect("a log that was written has a segment"))?;
    let mut bytes = vec![0; SEGMENT_BYTES];
    file.read_at(&mut bytes, 0)?;
    Ok((file, bytes))
}

fn records(disk: &SimDisk) -> Vec<u8> {
    let (_, bytes) = segment(disk).expect("the simulated disk has no faults");
    let end = bytes.iter().rposition(|byte| *byte != 0).map_or(0, |last| last + 1);
    bytes[FIRST_RECORD..end.next_multiple_of(8)].to_vec()
}

/// Writes the input after the file's header, and corrects the checksums of each record. The first
/// byte of a record's checksum decides which checksum is left wrong, so that corruption is covered
/// too.
fn replace_records(disk: &SimDisk, input: &[u8]) -> io::Result<()> {
    let (file, mut bytes) = segment(disk)?;
    let epoch = bytes[16..24].to_vec();
    bytes.splice(FIRST_RECORD.., input.iter().copied());
    bytes.resize(SEGMENT_BYTES, 0);
    let mut offset = FIRST_RECORD;
    while let Some((header, rest)) = bytes[offset..].split_first_chunk_mut::<RECORD_HEADER_BYTES>()
        && header[12] != 0
        && header[0] != 0xff
    {
        let body_bytes = u32::from_le_bytes([header[8], header[9], header[10], header[11]]) as usize;
        if let Some(body) = rest.get(..body_bytes).filter(|_| header[0] != 0xfe) {
            header[4..8].copy_from_slice(&crc32c::crc32c(body).to_le_bytes());
        }
        let checksum = crc32c::crc32c(&[&epoch[..], &(offset as u64).to_le_bytes(), &header[4..]].concat());
        header[..4].copy_from_slice(&checksum.to_le_bytes());
        offset = (offset + RECORD_HEADER_BYTES + body_bytes).next_multiple_of(8).min(SEGMENT_BYTES);
    }
    file.write_at(&mut [IoSlice::new(&bytes)], 0)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn corrected_checksums_are_those_of_the_log() {
        let (disk, _) = new_log();
        let mut input = samples().remove(0);
        let payload = input.windows(7).position(|bytes| bytes == b"payload").expect("the sample has entries");
        input[payload] = b'P';
        replace_records(&disk, &input).expect("the simulated disk has no faults");
        let (_, found) = SegmentedLog::open_on(disk, config()).expect("the records are valid");
        assert_eq!((found.start.index, found.last), (LogIndex(1), LogIndex(3)));
    }
}
