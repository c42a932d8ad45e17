//! Reads the bytes of an HTTP/2 connection as a server would, with a complete HPACK decoder.

use http::uri::Authority;
use loona_hpack::Decoder;
use loona_hpack::decoder::DecoderError;

pub(super) const PREFACE: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n";
pub(super) const PAYLOAD_BYTES_MAX: usize = 16 << 10;
pub(super) const HEADERS: u8 = 0x1;
pub(super) const CONTINUATION: u8 = 0x9;
pub(super) const END_HEADERS: u8 = 0x4;
pub(super) const PADDED: u8 = 0x8;
pub(super) const PRIORITY: u8 = 0x20;
const BLOCK_FRAMES_MAX: usize = 12;
const TABLE_BYTES_MAX: usize = 4096;
/// Indexes can expand to gigabytes, so reading stops after this many bytes of fields.
const DECODED_BYTES_MAX: usize = 2 << 20;

/// The contents of a connection, up to the first violation of the protocol.
pub(super) struct Connection<'a> {
    pub(super) items: Vec<Item<'a>>,
    pub(super) valid_bytes: usize,
}

#[derive(Debug, PartialEq)]
pub(super) enum Item<'a> {
    Block { flags: u8, stream: u32, priority: &'a [u8], fields: Vec<(Vec<u8>, Vec<u8>)> },
    Other(Frame<'a>),
}

#[derive(Debug, PartialEq)]
pub(super) struct Frame<'a> {
    kind: u8,
    flags: u8,
    stream: u32,
    payload: &'a [u8],
}

impl Connection<'_> {
    /// Returns the number of fields that were removed.
    pub(super) fn remove_invalid_authorities(&mut self) -> usize {
        let is_invalid = |name: &[u8], value: &[u8]| name == b":authority" && Authority::try_from(value).is_err();
        let remove = |item: &mut Item<'_>| match item {
            Item::Block { fields, .. } => fields.extract_if(.., |(name, value)| is_invalid(name, value)).count(),
            Item::Other(_) => 0,
        };
        self.items.iter_mut().map(remove).sum()
    }
}

pub(super) fn read(bytes: &[u8]) -> Connection<'_> {
    let mut reader = Reader { rest: &bytes[PREFACE.len()..], decoder: Decoder::new(), decoded_bytes: 0 };
    reader.decoder.set_max_allowed_table_size(TABLE_BYTES_MAX);
    let mut connection = Connection { items: Vec::new(), valid_bytes: PREFACE.len() };
    while let Some(item) = reader.item() {
        connection.items.push(item);
        connection.valid_bytes = bytes.len() - reader.rest.len();
    }
    connection
}

struct Reader<'a> {
    rest: &'a [u8],
    decoder: Decoder<'static>,
    decoded_bytes: usize,
}

impl<'a> Reader<'a> {
    fn item(&mut self) -> Option<Item<'a>> {
        let first = self.frame()?;
        if first.kind != HEADERS {
            return Some(Item::Other(first));
        }
        let mut payload = first.payload;
        let padding_bytes = if first.flags & PADDED == 0 { 0 } else { usize::from(*payload.split_off_first()?) };
        let priority = payload.split_off(..if first.flags & PRIORITY == 0 { 0 } else { 5 })?;
        let mut fragments = vec![&payload[..payload.len().checked_sub(padding_bytes)?]];
        let mut flags = first.flags;
        while flags & END_HEADERS == 0 {
            let next = self.frame().filter(|next| next.kind == CONTINUATION && next.stream == first.stream)?;
            fragments.push(next.payload);
            flags = next.flags;
        }
        let fields = (fragments.len() <= BLOCK_FRAMES_MAX).then(|| self.decode(&fragments.concat()))??;
        Some(Item::Block { flags: first.flags & !(PADDED | END_HEADERS), stream: first.stream, priority, fields })
    }

    fn frame(&mut self) -> Option<Frame<'a>> {
        let header = self.rest.split_off(..9)?;
        let number = |bytes: &[u8]| bytes.iter().fold(0, |number, byte| (number << 8) | u32::from(*byte));
        let payload = self.rest.split_off(..number(&header[..3]) as usize)?;
        let frame = Frame { kind: header[3], flags: header[4], stream: number(&header[5..]) & 0x7fff_ffff, payload };
        (payload.len() <= PAYLOAD_BYTES_MAX).then_some(frame)
    }

    fn decode(&mut self, block: &[u8]) -> Option<Vec<(Vec<u8>, Vec<u8>)>> {
        let mut fields = Vec::new();
        let decoded = self.decoder.decode_with_cb(block, |name, value| {
            self.decoded_bytes += 32 + name.len() + value.len();
            if self.decoded_bytes <= DECODED_BYTES_MAX {
                fields.push((name.into_owned(), value.into_owned()));
            }
        });
        // Unlike this decoder, `h2` accepts a block that has a table size and no fields.
        let is_valid = matches!(decoded, Ok(()) | Err(DecoderError::SizeUpdateAtEnd));
        (is_valid && self.decoded_bytes <= DECODED_BYTES_MAX).then_some(fields)
    }
}
