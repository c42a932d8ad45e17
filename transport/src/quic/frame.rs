//! The envelope of every frame, which is the same in the client protocol and the peer protocol. The
//! envelope has sixteen bytes, big-endian:
//!
//! ```text
//! u32 length     bytes of the body that follows the envelope
//! u8  version    of the envelope and the set of kinds: 1
//! u8  kind       the type of the body; each protocol has its own list
//! u16 flags      none are defined. Written as zero; others are refused, so that a later
//!                version can define some
//! u64 request    the request's number, chosen by the client; zero where there is none
//! ```
//!
//! The length is checked against the reader's limit before any memory is allocated. Each body gets
//! an allocation of exactly its size. So if a slice of a body is retained, such as a value in a
//! cache, it keeps only its own frame in memory, and never a whole receive buffer. The only
//! exceptions are get and put requests, which are not retained and are therefore read directly from
//! the receive buffer.

use crate::quic::error::RefusalCode;
use bytes::{Buf, BufMut, Bytes, BytesMut};
use prost::Message;
use quinn::{ReadError, RecvStream};
use std::future::Future;

/// Length of the envelope in bytes.
pub const ENVELOPE_BYTES: usize = 16;

/// The offset of the kind in the envelope.
pub(crate) const KIND_AT: usize = 5;

/// The envelope version that this program writes and reads.
pub const FRAME_VERSION: u8 = 1;

// The maximum number of received chunks that are fetched under one lock of the connection.
const CHUNKS_AT_ONCE: usize = 32;

/// One received frame.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Frame {
    pub(crate) kind: u8,
    pub(crate) request: u64,
    pub(crate) body: Bytes,
}

/// The envelope of a frame whose body has not been read.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Envelope {
    pub(crate) length: u32,
    pub(crate) kind: u8,
    pub(crate) request: u64,
}

/// Why no frame could be read.
#[derive(Debug, thiserror::Error)]
pub(crate) enum FrameError {
    #[error(
        "frame version {found} is not supported (expected {FRAME_VERSION}): the other side runs a newer or older version"
    )]
    Version { found: u8 },
    #[error("frame flags {found:#06x} are not supported: the other side runs a newer version")]
    Flags { found: u16 },
    /// The body has not been read; [`FrameReader::skip_body`] skips it.
    #[error("the frame has {length} bytes, but the limit is {limit}")]
    TooLarge { kind: u8, request: u64, length: u64, limit: usize },
    #[error("the stream ended in the middle of a frame")]
    Truncated,
    #[error("{0}")]
    Stream(#[from] ReadError),
}

impl FrameError {
    /// Returns whether the sender reset the stream because it was not read for too long.
    pub(crate) fn is_reset_as_unread(&self) -> bool {
        matches!(self, FrameError::Stream(ReadError::Reset(code)) if RefusalCode::from_wire(*code) == RefusalCode::NotTaken)
    }
}

/// A source of bytes: a QUIC stream, or a list of pieces in a test.
pub(crate) trait ChunkSource: Send {
    fn chunks(&mut self, into: &mut [Bytes]) -> impl Future<Output = Result<Option<usize>, ReadError>> + Send;
}

impl ChunkSource for RecvStream {
    async fn chunks(&mut self, into: &mut [Bytes]) -> Result<Option<usize>, ReadError> {
        self.read_chunks(into).await
    }
}

/// Splits a stream into frames. It is not cancel-safe: after a `next` that was dropped half-way,
/// the position in the stream is lost.
pub(crate) struct FrameReader<S = RecvStream> {
    source: S,
    chunks: [Bytes; CHUNKS_AT_ONCE],
    position: usize,
    filled: usize,
}

impl<S: ChunkSource> FrameReader<S> {
    pub(crate) fn new(source: S) -> FrameReader<S> {
        FrameReader { source, chunks: [const { Bytes::new() }; CHUNKS_AT_ONCE], position: 0, filled: 0 }
    }

    /// Returns the next frame; `None` if the stream ended after a whole frame.
    pub(crate) async fn next(&mut self, body_bytes_max: usize) -> Result<Option<Frame>, FrameError> {
        let Some(envelope) = self.envelope(body_bytes_max).await? else { return Ok(None) };
        self.body(envelope).await.map(Some)
    }

    /// Returns the next envelope, with a length within the limit; `None` if the stream ended after
    /// a whole frame. The body must be read next.
    pub(crate) async fn envelope(&mut self, body_bytes_max: usize) -> Result<Option<Envelope>, FrameError> {
        let mut bytes = [0u8; ENVELOPE_BYTES];
        let mut have = 0;
        if let Some(chunk) = self.chunks[..self.filled].get_mut(self.position).filter(|it| it.len() > ENVELOPE_BYTES) {
            chunk.copy_to_slice(&mut bytes);
            have = ENVELOPE_BYTES;
        }
        while have < ENVELOPE_BYTES {
            match self.piece(ENVELOPE_BYTES - have).await? {
                Some(piece) => {
                    bytes[have..have + piece.len()].copy_from_slice(&piece);
                    have += piece.len();
                }
                None if have == 0 => return Ok(None),
                None => return Err(FrameError::Truncated),
            }
        }
        let Envelope { length, kind, request } = parse_envelope(&bytes)?;
        if length as usize > body_bytes_max {
            return Err(FrameError::TooLarge { kind, request, length: u64::from(length), limit: body_bytes_max });
        }
        Ok(Some(Envelope { length, kind, request }))
    }

    /// Reads the body of the envelope that was just read.
    pub(crate) async fn body(&mut self, envelope: Envelope) -> Result<Frame, FrameError> {
        let length = envelope.length as usize;
        let mut body = BytesMut::with_capacity(length);
        while body.len() < length {
            let wanted = length - body.len();
            let piece = self.piece(wanted).await?.ok_or(FrameError::Truncated)?;
            body.put_slice(&piece);
        }
        Ok(Frame { kind: envelope.kind, request: envelope.request, body: body.freeze() })
    }

    /// Returns the body without a copy, if it has arrived in one piece. The returned frame keeps up
    /// to 64 KiB of received packets in memory.
    pub(crate) fn body_in_place(&mut self, Envelope { length, kind, request }: Envelope) -> Option<Frame> {
        let chunk = self.chunks[..self.filled].get_mut(self.position).filter(|chunk| chunk.len() >= length as usize)?;
        let body = if chunk.len() == length as usize {
            self.position += 1;
            std::mem::take(chunk)
        } else {
            chunk.split_to(length as usize)
        };
        Some(Frame { kind, request, body })
    }

    /// Skips a body of `length` bytes without storing it.
    pub(crate) async fn skip_body(&mut self, length: u64) -> Result<(), FrameError> {
        let mut left = length;
        while left > 0 {
            let wanted = usize::try_from(left).unwrap_or(usize::MAX);
            let piece = self.piece(wanted).await?.ok_or(FrameError::Truncated)?;
            left -= piece.len() as u64;
        }
        Ok(())
    }

    /// Returns the stream, unless some of its bytes have been buffered and would be lost.
    pub(crate) fn into_source(self) -> Option<S> {
        (!self.has_buffered()).then_some(self.source)
    }

    /// Returns whether some bytes can be read without waiting.
    pub(crate) fn has_buffered(&self) -> bool {
        self.position < self.filled
    }

    /// Returns the next bytes, at most `bytes_max`, without looking for a frame; `None` at the end.
    pub(crate) async fn piece(&mut self, bytes_max: usize) -> Result<Option<Bytes>, FrameError> {
        if self.position == self.filled {
            let Some(filled) = self.source.chunks(&mut self.chunks).await? else { return Ok(None) };
            self.position = 0;
            self.filled = filled;
        }
        let chunk = &mut self.chunks[self.position];
        if chunk.len() > bytes_max {
            return Ok(Some(chunk.split_to(bytes_max)));
        }
        self.position += 1;
        Ok(Some(std::mem::take(chunk)))
    }
}

fn parse_envelope(bytes: &[u8; ENVELOPE_BYTES]) -> Result<Envelope, FrameError> {
    let [l0, l1, l2, l3, version, kind, f0, f1, request @ ..] = *bytes;
    if version != FRAME_VERSION {
        return Err(FrameError::Version { found: version });
    }
    let flags = u16::from_be_bytes([f0, f1]);
    if flags != 0 {
        return Err(FrameError::Flags { found: flags });
    }
    Ok(Envelope { length: u32::from_be_bytes([l0, l1, l2, l3]), kind, request: u64::from_be_bytes(request) })
}

/// Appends a frame to an output buffer.
///
/// # Panics
/// When the body has 4 GiB or more. The limits on keys, values and batches are far below that.
pub(crate) fn put_frame(out: &mut BytesMut, kind: u8, request: u64, body: &impl Message) {
    let length = body.encoded_len();
    out.reserve(ENVELOPE_BYTES + length);
    put_envelope(out, length, kind, request);
    body.encode_raw(out);
}

/// Appends a frame whose body has the fields of both messages.
pub(crate) fn put_extended_frame(out: &mut BytesMut, kind: u8, body: &impl Message, extension: &impl Message) {
    put_envelope(out, body.encoded_len() + extension.encoded_len(), kind, 0);
    body.encode_raw(out);
    extension.encode_raw(out);
}

/// Appends only an envelope. The caller sends the body in separate pieces.
pub(crate) fn put_envelope(out: &mut BytesMut, length: usize, kind: u8, request: u64) {
    let length = u32::try_from(length).expect("limits keep a body below 4 GiB");
    out.put_u32(length);
    out.put_u8(FRAME_VERSION);
    out.put_u8(kind);
    out.put_u16(0);
    out.put_u64(request);
}

#[cfg(test)]
mod tests {
    use super::*;
    use protocol::proto::peer::{Position, SnapshotRefused};
    use std::collections::VecDeque;

    struct Pieces(VecDeque<Bytes>);

    impl ChunkSource for Pieces {
        async fn chunks(&mut self, into: &mut [Bytes]) -> Result<Option<usize>, ReadError> {
            let Some(piece) = self.0.pop_front() else { return Ok(None) };
            into[0] = piece;
            Ok(Some(1))
        }
    }

    fn reader(bytes: &[u8], piece_bytes: usize) -> FrameReader<Pieces> {
        FrameReader::new(Pieces(bytes.chunks(piece_bytes).map(Bytes::copy_from_slice).collect()))
    }

    fn two_frames() -> Vec<u8> {
        let mut out = BytesMut::new();
        put_frame(&mut out, 3, 7, &SnapshotRefused { message: "x".repeat(100) });
        put_frame(&mut out, 4, 8, &Position { term: 1, index: 2 });
        out.to_vec()
    }

    #[tokio::test]
    async fn frames_are_complete_however_the_stream_is_split() {
        for piece_bytes in [1, 2, 15, 16, 17, 50, 4096] {
            let mut reader = reader(&two_frames(), piece_bytes);
            let first = reader.next(1000).await.unwrap().unwrap();
            assert_eq!((first.kind, first.request), (3, 7));
            assert_eq!(SnapshotRefused::decode(first.body).unwrap().message.len(), 100);
            let second = reader.next(1000).await.unwrap().unwrap();
            assert_eq!((second.kind, second.request), (4, 8));
            assert_eq!(Position::decode(second.body).unwrap(), Position { term: 1, index: 2 });
            assert!(reader.next(1000).await.unwrap().is_none());
        }
    }

    #[tokio::test]
    async fn an_oversized_frame_can_be_skipped() {
        let mut reader = reader(&two_frames(), 10);
        let Err(FrameError::TooLarge { kind: 3, request: 7, length, limit: 50 }) = reader.next(50).await else {
            panic!("the first frame is over 50 bytes")
        };
        reader.skip_body(length).await.unwrap();
        assert_eq!(reader.next(50).await.unwrap().unwrap().request, 8);
    }

    #[tokio::test]
    async fn the_limit_is_checked_before_the_body_arrives() {
        let mut bytes = two_frames();
        bytes[..4].copy_from_slice(&u32::MAX.to_be_bytes());
        bytes.truncate(ENVELOPE_BYTES);
        let error = reader(&bytes, 16).next(1 << 20).await.unwrap_err();
        assert!(matches!(error, FrameError::TooLarge { length: 0xffff_ffff, .. }), "{error}");
    }

    #[tokio::test]
    async fn unknown_version_and_flags_are_named() {
        let mut bytes = two_frames();
        bytes[4] = 9;
        let error = reader(&bytes, 64).next(1000).await.unwrap_err();
        assert!(error.to_string().contains("version 9"), "{error}");
        let mut bytes = two_frames();
        bytes[7] = 1;
        let error = reader(&bytes, 64).next(1000).await.unwrap_err();
        assert!(matches!(error, FrameError::Flags { found: 1 }), "{error}");
    }

    #[tokio::test]
    async fn an_end_inside_a_frame_is_an_error() {
        let whole = two_frames();
        for length in 1..whole.len() {
            let mut reader = reader(&whole[..length], 7);
            let outcome = loop {
                match reader.next(1000).await {
                    Ok(Some(_)) => {}
                    other => break other,
                }
            };
            let at_boundary = length == ENVELOPE_BYTES + 102;
            assert_eq!(matches!(outcome, Ok(None)), at_boundary, "cut at {length}: {outcome:?}");
        }
    }
}
