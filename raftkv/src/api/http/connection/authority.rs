//! Replaces an invalid `:authority` in the bytes that an HTTP/2 client sends.
//!
//! Some gRPC clients send their whole list of endpoints as the authority. etcd ignores the value,
//! but the `h2` crate resets the stream and has no option to accept it. A patched copy of `h2` would
//! need every security fix of the original, so the value is replaced before `h2` reads it.
//!
//! The replacement has the same decoded length as the original. HPACK's dynamic table therefore
//! evicts the same entries on both sides (RFC 7541 §4.1), and this module needs no table of its
//! own. Anything that this module does not understand is left for `h2` to reject.
//!
//! A client uses one authority for a whole connection. If the first request needs no replacement,
//! the rest of the connection is not examined.

use axum::http::uri::Authority;
use bytes::{BufMut, Bytes, BytesMut};
use std::io;
use std::pin::Pin;
use std::task::{Context, Poll, ready};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

const PREFACE_BYTES: usize = 24;
const FRAME_HEADER_BYTES: usize = 9;
/// The largest payload of a frame that the server accepts.
const PAYLOAD_BYTES_MAX: usize = 16 << 10;
/// The type of a HEADERS frame, and the flags that add fields to it (RFC 9113 §6.2).
const HEADERS: u8 = 0x1;
const PADDED: u8 = 0x8;
const PRIORITY: u8 = 0x20;
/// The index of `:authority` in HPACK's static table.
const AUTHORITY_INDEX: usize = 1;
/// The symbols whose Huffman codes have 1, 2, … 15 bits, in the order of their codes (RFC 7541,
/// appendix B). They include all printable ASCII characters except for the backslash.
const HUFFMAN_SYMBOLS: [&[u8]; 15] = [
    b"",
    b"",
    b"",
    b"",
    b"012aceiost",
    b" %-./3456789=A_bdfghlmnpru",
    b":BCDEFGHIJKLMNOPQRSTUVWYjkqvwxyz",
    b"&*,;XZ",
    b"",
    b"!\"()?",
    b"'+|",
    b"#>",
    b"\0$@[]~",
    b"^}",
    b"<`{",
];

/// A socket of an HTTP/2 server, from which invalid authorities are removed.
pub(super) struct AuthorityFilter<S> {
    socket: S,
    received: BytesMut,
    examined: Bytes,
    /// The number of further bytes that cannot contain an authority.
    passing: usize,
    has_replaced: bool,
    is_finished: bool,
}

impl<S> AuthorityFilter<S> {
    pub(super) fn new(socket: S) -> AuthorityFilter<S> {
        let (received, examined) = (BytesMut::new(), Bytes::new());
        AuthorityFilter { socket, received, examined, passing: PREFACE_BYTES, has_replaced: false, is_finished: false }
    }

    /// Removes and returns the next bytes for the server, or returns `None` if more must be received.
    fn examine(&mut self) -> Option<Bytes> {
        if self.received.is_empty() {
            return None;
        }
        if self.is_finished {
            return Some(std::mem::take(&mut self.received).freeze());
        }
        if self.passing == 0 {
            let &[a, b, c, kind, ..] = self.received.first_chunk::<FRAME_HEADER_BYTES>()?;
            let payload_bytes = u32::from_be_bytes([0, a, b, c]) as usize;
            if kind == HEADERS && payload_bytes <= PAYLOAD_BYTES_MAX {
                return self.examine_headers(FRAME_HEADER_BYTES + payload_bytes);
            }
            self.passing = FRAME_HEADER_BYTES + payload_bytes;
        }
        let length = self.passing.min(self.received.len());
        self.passing -= length;
        Some(self.received.split_to(length).freeze())
    }

    fn examine_headers(&mut self, frame_bytes: usize) -> Option<Bytes> {
        let replaced = replace_authority(self.received.get(..frame_bytes)?);
        let original = self.received.split_to(frame_bytes).freeze();
        self.has_replaced |= replaced.is_some();
        self.is_finished = !self.has_replaced;
        Some(replaced.unwrap_or(original))
    }
}

impl<S: AsyncRead + Unpin> AsyncRead for AuthorityFilter<S> {
    fn poll_read(self: Pin<&mut Self>, context: &mut Context<'_>, into: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        let this = self.get_mut();
        while this.examined.is_empty() {
            if let Some(examined) = this.examine() {
                this.examined = examined;
                break;
            }
            // The caller's buffer receives the bytes first, which saves a second buffer.
            let start = into.filled().len();
            ready!(Pin::new(&mut this.socket).poll_read(context, into))?;
            if this.is_finished || into.filled().len() == start {
                return Poll::Ready(Ok(()));
            }
            this.received.extend_from_slice(&into.filled()[start..]);
            into.set_filled(start);
        }
        into.put_slice(&this.examined.split_to(this.examined.len().min(into.remaining())));
        Poll::Ready(Ok(()))
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for AuthorityFilter<S> {
    fn poll_write(mut self: Pin<&mut Self>, context: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.socket).poll_write(context, bytes)
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.socket).poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.socket).poll_shutdown(context)
    }
}

/// Returns a copy of a HEADERS frame with a valid authority, or `None` if the frame has no invalid
/// authority that can be replaced.
fn replace_authority(frame: &[u8]) -> Option<Bytes> {
    let flags = frame[4];
    let fields_start = FRAME_HEADER_BYTES + usize::from(flags & PADDED != 0) + 5 * usize::from(flags & PRIORITY != 0);
    let padding = if flags & PADDED == 0 { 0 } else { usize::from(*frame.get(FRAME_HEADER_BYTES)?) };
    let fields_end = frame.len().checked_sub(padding)?;
    let mut fields = frame.get(fields_start..fields_end)?;
    skip_to_authority(&mut fields)?;
    let start = fields_end - fields.len();
    let authority = read_string(&mut fields)?.decode()?;
    if authority.is_empty() || Authority::try_from(&authority[..]).is_ok() {
        return None;
    }
    let mut replaced = frame[..start].to_vec();
    write_length(&mut replaced, authority.len());
    replaced.put_bytes(b'x', authority.len());
    replaced.extend_from_slice(&frame[fields_end - fields.len()..]);
    let payload_bytes = Some(replaced.len() - FRAME_HEADER_BYTES).filter(|bytes| *bytes <= PAYLOAD_BYTES_MAX)?;
    replaced[..3].copy_from_slice(&u32::try_from(payload_bytes).ok()?.to_be_bytes()[1..]);
    Some(replaced.into())
}

/// Advances to the value of a literal `:authority` field (RFC 7541 §6).
fn skip_to_authority(fields: &mut &[u8]) -> Option<()> {
    loop {
        let (prefix_bits, is_literal) = match fields.first()?.leading_zeros() {
            // An indexed field.
            0 => (7, false),
            // A literal that is added to the dynamic table.
            1 => (6, true),
            // A new size of the dynamic table.
            2 => (5, false),
            _ => (4, true),
        };
        let index = read_integer(fields, prefix_bits)?;
        if !is_literal {
            continue;
        }
        if index == AUTHORITY_INDEX || index == 0 && read_string(fields)?.decode()? == b":authority" {
            return Some(());
        }
        read_string(fields)?;
    }
}

/// Reads an integer that begins in the low bits of the first byte (RFC 7541 §5.1).
fn read_integer(bytes: &mut &[u8], prefix_bits: u32) -> Option<usize> {
    let prefix_max = (1 << prefix_bits) - 1;
    let mut number = usize::from(*bytes.split_off_first()?) & prefix_max;
    if number < prefix_max {
        return Some(number);
    }
    for shift in [0, 7, 14, 21] {
        let byte = usize::from(*bytes.split_off_first()?);
        number += (byte & 0x7f) << shift;
        if byte < 0x80 {
            return Some(number);
        }
    }
    None
}

/// Writes the length of a string that is not Huffman-encoded.
fn write_length(out: &mut Vec<u8>, length: usize) {
    let low_bits = |number: usize| number.to_le_bytes()[0];
    out.push(low_bits(length.min(0x7f)));
    let Some(mut rest) = length.checked_sub(0x7f) else { return };
    while rest >= 0x80 {
        out.push(low_bits(rest) | 0x80);
        rest >>= 7;
    }
    out.push(low_bits(rest));
}

/// A string as it was sent (RFC 7541 §5.2).
struct Literal<'a> {
    is_huffman: bool,
    bytes: &'a [u8],
}

fn read_string<'a>(bytes: &mut &'a [u8]) -> Option<Literal<'a>> {
    let is_huffman = *bytes.first()? >= 0x80;
    let length = read_integer(bytes, 7)?;
    Some(Literal { is_huffman, bytes: bytes.split_off(..length)? })
}

impl Literal<'_> {
    /// Returns `None` if the string has a symbol that is not in [`HUFFMAN_SYMBOLS`].
    fn decode(&self) -> Option<Vec<u8>> {
        if !self.is_huffman {
            return Some(self.bytes.to_vec());
        }
        // The code is canonical: the codes of each length follow the shorter codes. `rank` is the
        // position of the bits so far among the codes of their length.
        let (mut text, mut rank, mut length) = (Vec::new(), 0, 0);
        for bit in self.bytes.iter().flat_map(|byte| (0..8).rev().map(move |shift| usize::from((byte >> shift) & 1))) {
            let symbols = HUFFMAN_SYMBOLS.get(length)?;
            rank = 2 * rank + bit;
            if let Some(symbol) = symbols.get(rank) {
                text.push(*symbol);
                (rank, length) = (0, 0);
            } else {
                (rank, length) = (rank - symbols.len(), length + 1);
            }
        }
        Some(text)
    }
}

#[cfg(test)]
mod tests {
    #![expect(clippy::unwrap_used, reason = "a test fails by panicking")]
    use super::*;
    use rand::rngs::SmallRng;
    use rand::{RngExt, SeedableRng};
    use tokio::io::{AsyncReadExt, AsyncWriteExt};

    /// `#initially=[10.0.0.1:2379;10.0.0.2:2379]`, which has 40 characters, with Huffman's code.
    const GO_AUTHORITY: &str = "ffa35464987451ea0ffd840b81702e1b8265d7fec205c0b81715c132ebfffc";

    fn frame(kind: u8, flags: u8, payload: &[&[u8]]) -> Vec<u8> {
        let payload = payload.concat();
        let length = u32::try_from(payload.len()).unwrap().to_be_bytes();
        [&length[1..], &[kind, flags, 0, 0, 0, 1], &payload].concat()
    }

    /// Sends the frames through a filter, in parts of this size.
    async fn filtered(frames: &[u8], part_bytes: usize) -> Vec<u8> {
        let ((mut client, server), mut received) = (tokio::io::duplex(part_bytes), Vec::new());
        let send = async move { client.write_all(&[&[0; PREFACE_BYTES], frames].concat()).await.unwrap() };
        let mut filter = AuthorityFilter::new(server);
        tokio::join!(send, filter.read_to_end(&mut received)).1.unwrap();
        received.split_off(PREFACE_BYTES)
    }

    #[test]
    fn printable_characters_are_decoded() {
        // Encoded by the Python package `hpack`.
        let bytes = hex::decode(
            "53f8fe7febff2afc7fafebfbf9ff7f4b2ec002265a6dc75e7ee7dfffc83feffcffd4376f5fc187163c997367d1a756bd9b776fe1c7\
             97e73fdffdfff3ffc8bffe8e324859669cdd3ad14d47afb5884dbdfc79f5effff7fcfff7ffbf",
        );
        let text = Literal { is_huffman: true, bytes: &bytes.unwrap() }.decode().unwrap();
        assert_eq!(text, (b' '..=b'~').filter(|symbol| *symbol != b'\\').collect::<Vec<_>>());
    }

    #[tokio::test]
    async fn every_invalid_authority_of_a_connection_is_replaced_by_one_of_the_same_length() {
        let requests = |go: &[u8], c_core: &[u8]| {
            let data = frame(0, 0, &[&frame(HEADERS, 0, &[b"\x41\x01#"])]);
            let first = frame(HEADERS, 0, &[b"\x3f\xe1\x1f\x44\x02/a\x41", go, b"\x83"]);
            let second = frame(HEADERS, PADDED | PRIORITY, &[&[2; 6], b"\x40\x0a:authority\x7f\x49", c_core, &[0; 2]]);
            [frame(4, 0, &[]), first, data, frame(HEADERS, 0, &[b"\xbe"]), second].concat()
        };
        let sent = requests(&[vec![0x80 | 31], hex::decode(GO_AUTHORITY).unwrap()].concat(), &b"a:1,".repeat(50));
        let expected = requests(&[vec![40], vec![b'x'; 40]].concat(), &[b'x'; 200]);
        for part_bytes in [1, 7, 1000] {
            assert_eq!(filtered(&sent, part_bytes).await, expected);
        }
    }

    #[tokio::test]
    async fn a_connection_that_begins_with_a_valid_authority_is_not_changed() {
        let sent = [frame(HEADERS, 0, &[b"\x41\x03a:1"]), frame(HEADERS, 0, &[b"\x41\x01#"])].concat();
        assert_eq!(filtered(&sent, 1000).await, sent);
    }

    #[test]
    fn a_replacement_in_a_random_frame_is_valid() {
        let (mut random, mut replacements) = (SmallRng::seed_from_u64(1), 0);
        for _ in 0..20_000 {
            let payload: Vec<u8> = (0..random.random_range(0..40)).map(|_| random.random::<u8>() & 0xc3).collect();
            let Some(replaced) = replace_authority(&frame(HEADERS, random.random(), &[&payload])) else { continue };
            assert_eq!(usize::from(replaced[2]) + FRAME_HEADER_BYTES, replaced.len());
            assert_eq!(replace_authority(&replaced), None);
            replacements += 1;
        }
        assert!(replacements > 100, "{replacements}");
    }
}
