//! The encoding of a log entry, on the disk and on the wire: term, kind, length, payload. The index
//! follows from the position of the entry.

use crate::disk::SECTOR_BYTES;
use bytes::{Buf, BufMut, Bytes};
use raft::{Entry, EntryKind, LogIndex, Term};

/// The bytes before the payload.
pub(crate) const OVERHEAD_BYTES: usize = 11;
/// An entry and its checksum fit in one sector.
pub(crate) const PAYLOAD_BYTES_MAX: usize = SECTOR_BYTES - OVERHEAD_BYTES - 4;

pub(crate) fn encode(entry: &Entry, out: &mut impl BufMut) {
    let length = entry.payload.len();
    assert!(length <= PAYLOAD_BYTES_MAX, "entry {} has {length} bytes", entry.index);
    out.put_u64(entry.term.0);
    out.put_u8(match entry.kind {
        EntryKind::Command => 1,
        EntryKind::Noop => 2,
        EntryKind::Membership => 3,
    });
    out.put_u16(length as u16);
    out.put_slice(&entry.payload);
}

pub(crate) fn decode(index: LogIndex, input: &mut &[u8]) -> Option<Entry> {
    let term = Term(input.try_get_u64().ok()?);
    let kind = match input.try_get_u8().ok()? {
        1 => EntryKind::Command,
        2 => EntryKind::Noop,
        3 => EntryKind::Membership,
        _ => return None,
    };
    let length = usize::from(input.try_get_u16().ok()?);
    let payload = input.split_off(..length).filter(|_| length <= PAYLOAD_BYTES_MAX)?;
    Some(Entry { term, index, kind, payload: Bytes::copy_from_slice(payload) })
}
