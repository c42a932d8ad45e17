//! Removes invalid authorities from header blocks, which are compressed with HPACK (RFC 7541).
//!
//! The client may have added a removed field to its dynamic table, and the server's table then lacks
//! that entry. Indexes count from the newest entry (§2.3.3), so an index is lowered by the number of
//! removed entries that are newer. Evictions need no tracking: the server's table is never fuller
//! than the client's, so it still has every other entry that the client can refer to.

use axum::http::uri::Authority;
use std::borrow::Cow;

/// The index of `:authority` in the static table. The value of this entry is empty, and so invalid.
const AUTHORITY_INDEX: usize = 1;
const AUTHORITY_NAME: &[u8] = b":authority";
/// A text has only one Huffman encoding, so names can be compared without decoding them.
const AUTHORITY_NAME_HUFFMAN: &[u8] = b"\xb8\x3b\x53\x39\xec\x32\x7d\x7f";
/// The index of the newest entry in the dynamic table.
const NEWEST_INDEX: usize = 62;
/// The table has at most 4096 bytes, and an entry counts as at least 32 bytes (§4.1).
const ENTRIES_MAX: usize = 4096 / 32;
const _: () = assert!(ENTRIES_MAX <= u128::BITS as usize);
/// The symbols whose Huffman codes have 1, 2, … 15 bits, in the order of their codes (appendix B).
/// They include every character that a valid authority can have.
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

/// Describes the entries of the client's dynamic table. The lowest bit is for the newest entry.
#[derive(Default)]
pub(super) struct Table {
    authorities: u128,
    removed: u128,
}

impl Table {
    /// Returns the block as the server should read it, or `None` if the block is malformed. The
    /// result is borrowed if nothing has changed.
    pub(super) fn remove_invalid_authorities<'a>(&mut self, block: &'a [u8]) -> Option<Cow<'a, [u8]>> {
        let mut edited = Vec::new();
        let mut edited_until = 0;
        let mut rest = block;
        while let Some(&first_byte) = rest.first() {
            let start = block.len() - rest.len();
            let form = Form::of(first_byte);
            let index = read_integer(&mut rest, form.prefix_bits())?;
            let index_end = block.len() - rest.len();
            let server_index = match form {
                Form::TableSize => continue,
                Form::Indexed if index == AUTHORITY_INDEX => None,
                Form::Indexed => self.server_index(index),
                Form::AddedLiteral | Form::Literal => self.read_literal(form, index, &mut rest)?,
            };
            if server_index == Some(index) {
                continue;
            }
            edited.extend_from_slice(&block[edited_until..start]);
            edited_until = if let Some(server_index) = server_index {
                write_integer(&mut edited, first_byte, form.prefix_bits(), server_index);
                index_end
            } else {
                block.len() - rest.len()
            };
        }
        if edited_until == 0 {
            return Some(Cow::Borrowed(block));
        }
        edited.extend_from_slice(&block[edited_until..]);
        Some(Cow::Owned(edited))
    }

    /// Reads the strings of a literal field, and returns the index of its name at the server. The
    /// inner value is `None` if the field must be removed.
    fn read_literal(&mut self, form: Form, name_index: usize, rest: &mut &[u8]) -> Option<Option<usize>> {
        let is_authority = match name_index {
            0 => read_string(rest)?.is_authority_name(),
            index => index == AUTHORITY_INDEX || self.authorities & entry_bit(index) != 0,
        };
        let value = read_string(rest)?;
        let is_removed = is_authority && !value.is_valid_authority();
        // A valid authority may take its name from a removed entry.
        let server_index = self.server_index(name_index).unwrap_or(AUTHORITY_INDEX);
        if form == Form::AddedLiteral {
            self.authorities = (self.authorities << 1) | u128::from(is_authority);
            self.removed = (self.removed << 1) | u128::from(is_removed);
        }
        Some((!is_removed).then_some(server_index))
    }

    /// Translates an index of the client, or returns `None` if its entry was removed.
    fn server_index(&self, index: usize) -> Option<usize> {
        let bit = entry_bit(index);
        let newer_entries = bit.saturating_sub(1);
        (self.removed & bit == 0).then(|| index - (self.removed & newer_entries).count_ones() as usize)
    }
}

/// Returns the bit of an entry in [`Table`]. No bit is set if the index is outside the dynamic table.
fn entry_bit(index: usize) -> u128 {
    index.checked_sub(NEWEST_INDEX).filter(|age| *age < ENTRIES_MAX).map_or(0, |age| 1 << age)
}

/// The representation of a field (§6).
#[derive(Clone, Copy, PartialEq)]
enum Form {
    Indexed,
    /// A literal that is added to the dynamic table.
    AddedLiteral,
    /// Not a field, but a new size of the dynamic table.
    TableSize,
    Literal,
}

impl Form {
    fn of(first_byte: u8) -> Form {
        match first_byte.leading_zeros() {
            0 => Form::Indexed,
            1 => Form::AddedLiteral,
            2 => Form::TableSize,
            _ => Form::Literal,
        }
    }

    fn prefix_bits(self) -> u32 {
        match self {
            Form::Indexed => 7,
            Form::AddedLiteral => 6,
            Form::TableSize => 5,
            Form::Literal => 4,
        }
    }
}

/// Reads an integer that begins in the low bits of the first byte (§5.1). Like `h2`, this function
/// accepts at most five bytes.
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

/// Writes an integer after the high bits of `first_byte`.
fn write_integer(out: &mut Vec<u8>, first_byte: u8, prefix_bits: u32, number: usize) {
    let low_byte = |number: usize| number.to_le_bytes()[0];
    let prefix_max = (1 << prefix_bits) - 1;
    out.push((first_byte & !low_byte(prefix_max)) | low_byte(number.min(prefix_max)));
    let Some(mut rest) = number.checked_sub(prefix_max) else { return };
    while rest >= 0x80 {
        out.push(low_byte(rest) | 0x80);
        rest >>= 7;
    }
    out.push(low_byte(rest));
}

/// A string as it was sent (§5.2).
struct Encoded<'a> {
    is_huffman: bool,
    bytes: &'a [u8],
}

fn read_string<'a>(bytes: &mut &'a [u8]) -> Option<Encoded<'a>> {
    let is_huffman = *bytes.first()? >= 0x80;
    let length = read_integer(bytes, 7)?;
    Some(Encoded { is_huffman, bytes: bytes.split_off(..length)? })
}

impl Encoded<'_> {
    fn is_authority_name(&self) -> bool {
        self.bytes == if self.is_huffman { AUTHORITY_NAME_HUFFMAN } else { AUTHORITY_NAME }
    }

    fn is_valid_authority(&self) -> bool {
        let is_valid = |text: &[u8]| Authority::try_from(text).is_ok();
        if self.is_huffman { decode_huffman(self.bytes).as_deref().is_some_and(is_valid) } else { is_valid(self.bytes) }
    }
}

/// Returns `None` if the string has a symbol that is not in [`HUFFMAN_SYMBOLS`].
fn decode_huffman(bytes: &[u8]) -> Option<Vec<u8>> {
    let mut text = Vec::new();
    // The code is canonical: the codes of each length follow the shorter codes. `rank` is the
    // position of the bits so far among the codes of their length.
    let mut rank = 0;
    let mut length = 0;
    for bit in bytes.iter().flat_map(|byte| (0..8).rev().map(move |shift| usize::from((byte >> shift) & 1))) {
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_character_of_a_valid_authority_is_decoded() {
        // Encoded by the Python package `hpack`.
        let bytes = hex::decode(
            "53f8fe7febff2afc7fafebfbf9ff7f4b2ec002265a6dc75e7ee7dfffc83feffcffd4376f5fc187163c997367d1a756bd9b776fe1c7\
             97e73fdffdfff3ffc8bffe8e324859669cdd3ad14d47afb5884dbdfc79f5effff7fcfff7ffbf",
        );
        let text = decode_huffman(&bytes.unwrap()).unwrap();
        assert_eq!(text, (b' '..=b'~').filter(|symbol| *symbol != b'\\').collect::<Vec<_>>());
        for other in (0..=u8::MAX).filter(|symbol| !text.contains(symbol)) {
            assert!(Authority::try_from(&[b'a', other, b'a'][..]).is_err(), "{other}");
        }
    }

    #[test]
    fn indexes_skip_the_entries_that_were_removed() {
        let mut table = Table::default();
        let mut edit = |block: &[u8]| table.remove_invalid_authorities(block).unwrap().into_owned();
        // The client's table becomes: 62 is `b: 2`, 63 is the empty authority, and 64 is `a: 1`.
        assert_eq!(edit(b"\x40\x01a\x011\x41\x00\x40\x01b\x012"), b"\x40\x01a\x011\x40\x01b\x012");
        assert_eq!(edit(b"\xbe\xbf\xc0"), b"\xbe\xbf");
        // Literals that take their names from the entries 63 and 64.
        assert_eq!(edit(b"\x0f\x30\x01#\x0f\x30\x01h\x0f\x31\x01#"), b"\x01\x01h\x0f\x30\x01#");
    }
}
