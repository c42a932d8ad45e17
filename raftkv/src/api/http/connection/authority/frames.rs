//! Finds the header blocks among the frames of a connection, and writes edited blocks as frames.

use super::fields::Table;
use std::borrow::Cow;

const PREFACE_BYTES: usize = 24;
const FRAME_HEADER_BYTES: usize = 9;
/// The largest payload of a frame that the server accepts.
const PAYLOAD_BYTES_MAX: usize = 16 << 10;
/// The most frames that `h2` accepts for one header block, given the server's limit on the size of
/// a header. A test of the listener checks that the two limits agree.
const BLOCK_FRAMES_MAX: usize = 12;

// The types and flags of the frames that carry a header block (RFC 9113 §6.2, §6.10).
const HEADERS: u8 = 0x1;
const CONTINUATION: u8 = 0x9;
const END_HEADERS: u8 = 0x4;
const PADDED: u8 = 0x8;
const PRIORITY: u8 = 0x20;
const PRIORITY_BYTES: usize = 5;

/// The position in the bytes that a client sends.
pub(super) struct Frames {
    /// The number of further bytes that cannot contain an authority.
    passing_bytes: usize,
    table: Table,
}

/// The next bytes of a connection.
pub(super) struct Part {
    pub(super) original_bytes: usize,
    /// The frames that the server reads instead of the original bytes.
    pub(super) replacement: Option<Vec<u8>>,
}

/// Why a header block cannot be edited.
enum Unreadable {
    Incomplete,
    Malformed,
}

#[derive(Clone, Copy)]
struct FrameHeader {
    payload_bytes: usize,
    kind: u8,
    flags: u8,
    stream: u32,
}

impl Frames {
    pub(super) fn new() -> Frames {
        Frames { passing_bytes: PREFACE_BYTES, table: Table::default() }
    }

    /// Examines the start of the bytes that follow the previous part. Returns `None` if more bytes
    /// must be received first.
    pub(super) fn next(&mut self, bytes: &[u8]) -> Option<Part> {
        if self.passing_bytes == 0 {
            let header = FrameHeader::read(bytes)?;
            self.passing_bytes = match (header.kind == HEADERS).then(|| self.edit_block(header, bytes)) {
                None => FRAME_HEADER_BYTES + header.payload_bytes,
                Some(Ok(part)) => return Some(part),
                Some(Err(Unreadable::Incomplete)) => return None,
                // The server closes the connection when it reads this block.
                Some(Err(Unreadable::Malformed)) => usize::MAX,
            };
        }
        let original_bytes = self.passing_bytes.min(bytes.len());
        self.passing_bytes -= original_bytes;
        (original_bytes > 0).then_some(Part { original_bytes, replacement: None })
    }

    fn edit_block(&mut self, first: FrameHeader, bytes: &[u8]) -> Result<Part, Unreadable> {
        let original_bytes = measure_block(first, bytes)?;
        let (payload, mut continuations) = bytes[FRAME_HEADER_BYTES..original_bytes].split_at(first.payload_bytes);
        let (priority, fragment) = split_payload(first.flags, payload).ok_or(Unreadable::Malformed)?;
        let mut block = Cow::Borrowed(fragment);
        while let Some(header) = FrameHeader::read(continuations) {
            let (fragment, after) = continuations[FRAME_HEADER_BYTES..].split_at(header.payload_bytes);
            block.to_mut().extend_from_slice(fragment);
            continuations = after;
        }
        let replacement = match self.table.remove_invalid_authorities(&block).ok_or(Unreadable::Malformed)? {
            Cow::Borrowed(_) => None,
            Cow::Owned(edited) => Some(write_block(first, &[priority, &edited].concat())),
        };
        Ok(Part { original_bytes, replacement })
    }
}

impl FrameHeader {
    fn read(bytes: &[u8]) -> Option<FrameHeader> {
        let &[high, middle, low, kind, flags, stream @ ..] = bytes.first_chunk::<FRAME_HEADER_BYTES>()?;
        let payload_bytes = u32::from_be_bytes([0, high, middle, low]) as usize;
        // The highest bit is reserved, and receivers ignore it.
        Some(FrameHeader { payload_bytes, kind, flags, stream: u32::from_be_bytes(stream) & (u32::MAX >> 1) })
    }

    fn write(self, out: &mut Vec<u8>) {
        out.extend_from_slice(&(self.payload_bytes as u64).to_be_bytes()[5..]);
        out.extend_from_slice(&[self.kind, self.flags]);
        out.extend_from_slice(&self.stream.to_be_bytes());
    }
}

/// Returns the size of the HEADERS frame at the start of `bytes`, and of its CONTINUATION frames.
fn measure_block(first: FrameHeader, bytes: &[u8]) -> Result<usize, Unreadable> {
    let mut rest = bytes;
    for position in 0..BLOCK_FRAMES_MAX {
        let header = FrameHeader::read(rest).ok_or(Unreadable::Incomplete)?;
        let belongs_to_block = position == 0 || (header.kind == CONTINUATION && header.stream == first.stream);
        if !belongs_to_block || header.payload_bytes > PAYLOAD_BYTES_MAX {
            break;
        }
        rest = rest.get(FRAME_HEADER_BYTES + header.payload_bytes..).ok_or(Unreadable::Incomplete)?;
        if header.flags & END_HEADERS != 0 {
            return Ok(bytes.len() - rest.len());
        }
    }
    Err(Unreadable::Malformed)
}

/// Returns the priority and the start of the header block from the payload of a HEADERS frame.
fn split_payload(flags: u8, mut payload: &[u8]) -> Option<(&[u8], &[u8])> {
    if flags & PADDED != 0 {
        let padding_bytes = usize::from(*payload.split_off_first()?);
        payload = &payload[..payload.len().checked_sub(padding_bytes)?];
    }
    payload.split_at_checked(if flags & PRIORITY == 0 { 0 } else { PRIORITY_BYTES })
}

/// Writes a priority and a header block in as few frames as possible, and without padding.
fn write_block(first: FrameHeader, mut payload: &[u8]) -> Vec<u8> {
    let mut frames = Vec::new();
    let mut header = FrameHeader { flags: first.flags & !(PADDED | END_HEADERS), ..first };
    loop {
        let (fragment, rest) = payload.split_at(payload.len().min(PAYLOAD_BYTES_MAX));
        let flags = if rest.is_empty() { header.flags | END_HEADERS } else { header.flags };
        FrameHeader { payload_bytes: fragment.len(), flags, ..header }.write(&mut frames);
        frames.extend_from_slice(fragment);
        if rest.is_empty() {
            return frames;
        }
        header = FrameHeader { kind: CONTINUATION, flags: 0, ..header };
        payload = rest;
    }
}
