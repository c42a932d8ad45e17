//! Turns the bytes of a file into text.
//!
//! A file is UTF-8, unless a byte order mark or `--encoding` says otherwise. No encoding is guessed, and no byte is
//! replaced: the readers of the formats refuse what is invalid, with [`utf8`].

use super::{Problem, excerpt};
use encoding_rs::{Encoding, UTF_8};
use encoding_rs_io::DecodeReaderBytesBuilder;
use std::io::{self, BufRead, BufReader, Read};

/// Enough for every signature, and less than a line of NDJSON, which must not wait for the next line of a pipe.
const START_BYTES: u64 = 20;

/// The signatures of unsupported file types, each with the name of the type and a hint on how to
/// convert it to text.
const UNSUPPORTED_FILE_TYPES: [(&[u8], &str, &str); 7] = [
    (b"raftkv snapshot 1\n", "a raftkv snapshot", "raftkv restore FILE, which creates a new cluster from it"),
    // The header of bbolt's first page, followed by its magic number.
    (
        b"\0\0\0\0\0\0\0\0\x04\0\0\0\0\0\0\0\xed\xda\x0c\xed",
        "an etcd snapshot or database",
        "raftkv restore FILE, which creates a new cluster from a snapshot of etcd",
    ),
    (b"\x1f\x8b", "a gzip file", "gzip -dc FILE | raftkv-cli import"),
    (b"\x28\xb5\x2f\xfd", "a zstd file", "zstd -dc FILE | raftkv-cli import"),
    (b"\xfd7zXZ\0", "an xz file", "xz -dc FILE | raftkv-cli import"),
    (b"PK\x03\x04", "a workbook or a ZIP archive", "save the sheet as CSV, or unpack the archive"),
    (b"\xff\xfe\0\0", "UTF-32", "save it as UTF-8"),
];

/// Returns a reader of the file as UTF-8, without the byte order mark, and the encoding of the file.
pub(super) fn decode<R: Read>(
    mut input: R,
    named: Option<&'static Encoding>,
) -> Result<(impl BufRead + use<R>, &'static Encoding), Problem> {
    let mut start = Vec::new();
    input.by_ref().take(START_BYTES).read_to_end(&mut start).map_err(|cause| Problem::of_io(1, &cause))?;
    if let Some((_, what, next)) = UNSUPPORTED_FILE_TYPES.iter().find(|(mark, _, _)| start.starts_with(mark)) {
        return Err(Problem::new(1, format!("this is {what}")).with_next(*next));
    }
    let encoding = Encoding::for_bom(&start).map(|(marked, _)| marked).or(named).unwrap_or(UTF_8);
    // Such a file is valid UTF-8, and would be imported with a zero byte beside each letter.
    if let [first, second, ..] = start[..]
        && (first == 0) != (second == 0)
        && encoding.is_ascii_compatible()
    {
        let likely = if first == 0 { "utf-16be" } else { "utf-16le" };
        return Err(Problem::new(1, "the file has zero bytes, like UTF-16 without a byte order mark")
            .with_next(format!("--encoding {likely}, or save the file as UTF-8")));
    }
    let converted = Some(encoding).filter(|encoding| *encoding != UTF_8);
    let text = DecodeReaderBytesBuilder::new()
        .encoding(converted)
        .utf8_passthru(true)
        .strip_bom(true)
        .build(io::Cursor::new(start).chain(input));
    Ok((BufReader::new(Unrepaired { text, is_converted: converted.is_some() }), encoding))
}

/// The library converts invalid bytes to U+FFFD. This reader makes them invalid again. The buffer of a
/// `BufReader` is large enough that the library never divides a character between two reads.
struct Unrepaired<R> {
    text: R,
    is_converted: bool,
}

impl<R: Read> Read for Unrepaired<R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let read = self.text.read(buffer)?;
        if self.is_converted
            && let Some(offset) = buffer[..read].windows(3).position(|bytes| bytes == "\u{fffd}".as_bytes())
        {
            buffer[offset] = 0xff;
        }
        Ok(read)
    }
}

/// Checks a part of a file, which begins in line `line`.
pub(super) fn utf8(bytes: &[u8], line: u64) -> Result<&str, Problem> {
    str::from_utf8(bytes).map_err(|error| {
        let valid = &bytes[..error.valid_up_to()];
        let before = String::from_utf8_lossy(valid.rsplit(|byte| b"\r\n".contains(byte)).next().unwrap_or_default());
        let cause = format!("the byte after `{}` is not valid in the encoding of the file", excerpt(&before));
        Problem::new(line + line_breaks(valid), cause)
            .with_next("save the file as UTF-8, or name its encoding, such as --encoding windows-1252")
    })
}

/// Checks the start of a file, and omits its last character if a size limit has cut that character.
pub(super) fn utf8_start(bytes: &[u8]) -> Result<&str, Problem> {
    let cut = str::from_utf8(bytes).err().filter(|error| error.error_len().is_none());
    utf8(&bytes[..cut.map_or(bytes.len(), |cut| cut.valid_up_to())], 1)
}

/// Counts LF, CRLF and CR.
pub(super) fn line_breaks(text: &[u8]) -> u64 {
    let is_break = |at: &usize| text[*at] == b'\n' || (text[*at] == b'\r' && text.get(at + 1) != Some(&b'\n'));
    (0..text.len()).filter(is_break).count() as u64
}
