//! Turns an input into the bytes that an HTTP/2 client sends.
//!
//! Mutated frames would rarely have lengths that agree, and would never be large. So the input is a
//! list of steps, and the lengths are computed. Two steps add arbitrary bytes, so that malformed
//! frames and blocks occur too. Each step is one byte, followed by the arguments that its comment
//! lists. A text is a byte with its length, followed by its bytes.

use super::reader::{CONTINUATION, END_HEADERS, HEADERS, PADDED, PAYLOAD_BYTES_MAX, PREFACE, PRIORITY};
use loona_hpack::encoder::encode_integer_into;

/// Sends a text as it is.
const RAW: u8 = 0;
/// Sends a frame: its type, flags and stream, and a text.
const FRAME: u8 = 1;
/// Sends the header block: flags, stream, bytes of padding, and the size of a fragment in two bytes.
const SEND_BLOCK: u8 = 2;
/// Adds a text to the header block as it is.
const RAW_FIELDS: u8 = 3;
/// Adds an indexed field: the index.
const INDEXED: u8 = 4;
/// Adds a literal field: options, the index of the name, a text if that index is 0, and a text.
const LITERAL: u8 = 5;
/// Adds a new size of the dynamic table: a sixteenth of the size.
const TABLE_SIZE: u8 = 6;
const STEPS: u8 = 7;

// The options of a literal field.
const ADDED: u8 = 0x1;
const NEVER_INDEXED: u8 = 0x2;
const HUFFMAN_NAME: u8 = 0x4;
const HUFFMAN_VALUE: u8 = 0x8;
/// The value is repeated as often as one more byte says.
const REPEATED: u8 = 0x10;

/// No step starts beyond this size, which is more than the largest valid header block.
const SENT_BYTES_MAX: usize = 512 << 10;

pub(super) fn run(script: &[u8]) -> Vec<u8> {
    let mut client = Client { script, sent: PREFACE.to_vec(), block: Vec::new() };
    while client.sent.len() + client.block.len() < SENT_BYTES_MAX && client.step().is_some() {}
    client.sent
}

pub(super) fn frame(kind: u8, flags: u8, stream: u8, payload: &[u8]) -> Vec<u8> {
    [&(payload.len() as u64).to_be_bytes()[5..], &[kind, flags, 0, 0, 0, stream], payload].concat()
}

struct Client<'a> {
    script: &'a [u8],
    sent: Vec<u8>,
    block: Vec<u8>,
}

impl<'a> Client<'a> {
    /// Returns `None` at the end of the script.
    fn step(&mut self) -> Option<()> {
        match self.byte()? % STEPS {
            RAW => self.text().map(|text| self.sent.extend(text)),
            FRAME => {
                let frame = frame(self.byte()?, self.byte()?, self.byte()?, self.text()?);
                self.sent.extend(frame);
                Some(())
            }
            SEND_BLOCK => self.send_block(),
            RAW_FIELDS => self.text().map(|text| self.block.extend(text)),
            INDEXED => self.byte().map(|index| self.add_integer(0x80, 7, index.into())),
            LITERAL => self.add_literal(),
            _ => self.byte().map(|size| self.add_integer(0x20, 5, 16 * usize::from(size))),
        }
    }

    fn send_block(&mut self) -> Option<()> {
        let flags = self.byte()? & !END_HEADERS;
        let stream = self.byte()?;
        let padding_bytes = self.byte()?;
        let fragment_bytes = usize::from(u16::from_be_bytes([self.byte()?, self.byte()?]));
        let block = std::mem::take(&mut self.block);
        // The lower limit keeps tiny frames from multiplying the size of a large block.
        let mut fragments = block.chunks(fragment_bytes.max(1 + block.len() / 64)).peekable();
        let mut payload =
            [&[7; 5][..if flags & PRIORITY == 0 { 0 } else { 5 }], fragments.next().unwrap_or(&[])].concat();
        if flags & PADDED != 0 {
            payload = [&[padding_bytes], &payload[..], &vec![0; padding_bytes.into()]].concat();
        }
        let end_if = |is_last: bool| if is_last { END_HEADERS } else { 0 };
        self.sent.extend(frame(HEADERS, flags | end_if(fragments.peek().is_none()), stream, &payload));
        while let Some(fragment) = fragments.next() {
            self.sent.extend(frame(CONTINUATION, end_if(fragments.peek().is_none()), stream, fragment));
        }
        Some(())
    }

    fn add_literal(&mut self) -> Option<()> {
        let options = self.byte()?;
        let name_index = usize::from(self.byte()?);
        match options & (ADDED | NEVER_INDEXED) {
            0 => self.add_integer(0, 4, name_index),
            NEVER_INDEXED => self.add_integer(0x10, 4, name_index),
            _ => self.add_integer(0x40, 6, name_index),
        }
        if name_index == 0 {
            let name = self.text()?;
            self.add_string(name, options & HUFFMAN_NAME != 0);
        }
        let value = self.text()?;
        let repetitions = if options & REPEATED == 0 { 1 } else { self.byte()?.into() };
        self.add_string(&value.repeat(repetitions), options & HUFFMAN_VALUE != 0);
        Some(())
    }

    fn add_string(&mut self, text: &[u8], is_huffman: bool) {
        let mut encoded = Vec::new();
        if is_huffman {
            httlib_huffman::encode(text, &mut encoded).expect("every byte has a code");
        } else {
            encoded.extend(text);
        }
        self.add_integer(if is_huffman { 0x80 } else { 0 }, 7, encoded.len());
        self.block.extend(encoded);
    }

    fn add_integer(&mut self, high_bits: u8, prefix_bits: u8, number: usize) {
        encode_integer_into(number, prefix_bits, high_bits, &mut self.block).expect("a vector accepts every write");
    }

    fn byte(&mut self) -> Option<u8> {
        self.script.split_off_first().copied()
    }

    fn text(&mut self) -> Option<&'a [u8]> {
        let length = self.byte()?;
        self.script.split_off(..usize::from(length))
    }
}

/// Returns connections with each kind of invalid authority, in each kind of field and frame.
#[must_use]
pub fn samples() -> Vec<Vec<u8>> {
    let text = |text: &str| [&text.len().to_le_bytes()[..1], text.as_bytes()].concat();
    let named = |options, name, value| [vec![LITERAL, options, 0], text(name), text(value)].concat();
    let literal = |options, name_index, value| [vec![LITERAL, options, name_index], text(value)].concat();
    let long = |name_index, value, count| [literal(ADDED | REPEATED, name_index, value), vec![count]].concat();
    let indexed = |indexes: &[u8]| indexes.iter().flat_map(|index| [INDEXED, *index]).collect::<Vec<u8>>();
    let send_as = |flags, fragment_bytes: usize| {
        [&[SEND_BLOCK, flags, 1, 3], &(fragment_bytes as u64).to_be_bytes()[6..]].concat()
    };
    let send = || send_as(0, PAYLOAD_BYTES_MAX);
    let data = [vec![FRAME, 0, 1, 1], text("\0\0\x02\x01\x04\0\0\0\x01\x41\0")].concat();
    let endpoints = "#initially=[10.0.0.1:2379;10.0.0.2:2379]";
    let hosts = "a:1,".repeat(60);
    let scripts = [
        // Later requests refer to the entries around a removed entry.
        vec![literal(ADDED, 4, "/a"), literal(ADDED | HUFFMAN_VALUE, 1, endpoints), named(ADDED, "te", "trailers")],
        vec![literal(ADDED, 4, "/a"), literal(ADDED, 1, ""), send(), data, indexed(&[3, 62, 63]), literal(0, 63, "/b")],
        vec![named(ADDED | HUFFMAN_NAME | HUFFMAN_VALUE, ":authority", "bücher:1"), send(), literal(ADDED, 62, "a:1")],
        vec![literal(ADDED | HUFFMAN_VALUE, 1, "[::1]:2379"), send(), literal(NEVER_INDEXED, 62, "a:1,b:2")],
        vec![named(0, ":authority", "/run/etcd"), indexed(&[2, 6]), send_as(PADDED | PRIORITY | 1, 3), indexed(&[1])],
        // Blocks of several full frames, and of the most frames.
        vec![long(1, &hosts, 100), long(58, &hosts, 200), send(), literal(ADDED, 1, "a b"), indexed(&[62])],
        vec![literal(0, 1, ""), long(58, &hosts, 255), long(58, &hosts, 255), long(58, &hosts, 255)],
        // Evictions, and a table with many entries.
        vec![vec![TABLE_SIZE, 8], literal(ADDED, 1, "#"), literal(ADDED, 4, "/a").repeat(3), indexed(&[62, 64])],
        vec![[named(ADDED, "a", ""), literal(ADDED, 1, "")].concat().repeat(54), send(), indexed(&[168, 169])],
        vec![named(ADDED, "a", "").repeat(122), literal(ADDED, 1, "#"), send(), literal(0, 184, "b"), indexed(&[184])],
    ];
    scripts.into_iter().map(|steps| [vec![6], steps.concat(), send()].concat()).collect()
}
