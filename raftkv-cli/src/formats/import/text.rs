//! Decodes a file to UTF-8 while it is read.
//!
//! A byte order mark identifies the Unicode encoding of a file. Zero bytes between the letters
//! indicate UTF-16 without a byte order mark. A legacy code page cannot be detected and is never
//! guessed, so it must be given with `--encoding`. Without that option, the first byte that is not
//! valid UTF-8 is an error.

use super::{Problem, excerpt};
use crate::process::source::encoding_of;
use encoding_rs::{Decoder, DecoderResult, Encoding, UTF_8};
use std::io::{self, BufRead, Read};

/// The number of bytes that are read and decoded at a time.
const BUFFER_BYTES: usize = 64 << 10;
/// The number of bytes needed to detect an encoding.
const ENCODING_BYTES: usize = 6;

/// The magic bytes of unsupported file types, each with the name of the type and a hint on how to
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

/// Reads a file in any encoding as UTF-8, without the byte order mark.
pub(super) struct Text<R> {
    input: R,
    decoder: Decoder,
    /// Bytes that have been read and not decoded.
    raw: Vec<u8>,
    is_eof: bool,
    text: String,
    /// The length of the text that the reader has consumed.
    consumed: usize,
    /// The number of the first line of `text`.
    line: u64,
    /// The error after `text`.
    problem: Option<Problem>,
}

impl<R: Read> Text<R> {
    /// Detects the encoding from the first bytes. Uses `named` if they do not identify an encoding.
    pub(super) fn new(mut input: R, named: Option<&'static Encoding>) -> Result<Text<R>, Problem> {
        let mut raw = Vec::new();
        while is_undecided(&raw) && fill(&mut input, &mut raw).map_err(|cause| Problem::of_io(1, cause))? > 0 {}
        if let Some((_, what, next)) = UNSUPPORTED_FILE_TYPES.iter().find(|(mark, _, _)| raw.starts_with(mark)) {
            return Err(Problem::new(1, format!("this is {what}")).with_next(*next));
        }
        let (encoding, mark_bytes) = encoding_of(&raw, named).unwrap_or((UTF_8, 0));
        raw.drain(..mark_bytes);
        let decoder = encoding.new_decoder_without_bom_handling();
        Ok(Text { input, decoder, raw, is_eof: false, text: String::new(), consumed: 0, line: 1, problem: None })
    }

    pub(super) fn encoding(&self) -> &'static Encoding {
        self.decoder.encoding()
    }

    /// Replaces `text` with the next decoded chunk.
    fn decode(&mut self) {
        self.line += lines_in(&self.text);
        self.text.clear();
        self.consumed = 0;
        let capacity = self.decoder.max_utf8_buffer_length_without_replacement(self.raw.len());
        self.text.reserve(capacity.expect("the size of a decoded chunk fits in a usize"));
        let (result, read) = self.decoder.decode_to_string_without_replacement(&self.raw, &mut self.text, self.is_eof);
        self.raw.drain(..read);
        if let DecoderResult::Malformed(_, _) = result {
            let encoding = self.encoding().name();
            let before = self.text.rsplit('\n').next().unwrap_or_default();
            let problem = Problem::new(
                self.line + lines_in(&self.text),
                format!("the byte after `{}` is not valid {encoding}", excerpt(before)),
            );
            self.problem = Some(
                problem.with_next("save the file as UTF-8, or name its encoding, such as --encoding windows-1252"),
            );
        }
    }
}

impl<R: Read> Read for Text<R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let read = self.fill_buf()?.read(buffer)?;
        self.consume(read);
        Ok(read)
    }
}

impl<R: Read> BufRead for Text<R> {
    fn fill_buf(&mut self) -> io::Result<&[u8]> {
        while self.consumed == self.text.len() {
            if let Some(problem) = self.problem.take() {
                return Err(io::Error::other(problem));
            }
            if self.is_eof {
                return Ok(&[]);
            }
            // On the first call, `raw` still holds the bytes that were read to detect the encoding.
            if self.raw.is_empty() {
                self.is_eof = fill(&mut self.input, &mut self.raw)? == 0;
            }
            self.decode();
        }
        Ok(&self.text.as_bytes()[self.consumed..])
    }

    fn consume(&mut self, bytes: usize) {
        self.consumed += bytes;
    }
}

/// Returns whether more bytes are needed to detect the encoding or an unsupported file type.
fn is_undecided(start: &[u8]) -> bool {
    start.len() < ENCODING_BYTES
        || UNSUPPORTED_FILE_TYPES.iter().any(|(mark, _, _)| start.len() < mark.len() && mark.starts_with(start))
}

/// Reads more bytes and returns how many were read.
fn fill(input: &mut impl Read, raw: &mut Vec<u8>) -> io::Result<usize> {
    let before = raw.len();
    raw.resize(before + BUFFER_BYTES, 0);
    let outcome = loop {
        match input.read(&mut raw[before..]) {
            Err(cause) if cause.kind() == io::ErrorKind::Interrupted => {}
            outcome => break outcome,
        }
    };
    raw.truncate(before + outcome.as_ref().copied().unwrap_or_default());
    outcome
}

fn lines_in(text: &str) -> u64 {
    text.bytes().filter(|byte| *byte == b'\n').count() as u64
}

#[cfg(test)]
mod tests {
    use super::*;

    const GREEN: &str = "gr\u{fc}n \u{1f7e2}\n";

    fn decoded(bytes: &[u8], named: Option<&str>) -> Result<String, Problem> {
        let named = named.map(|name| Encoding::for_label(name.as_bytes()).unwrap());
        let mut text = String::new();
        match Text::new(bytes, named)?.read_to_string(&mut text) {
            Ok(_) => Ok(text),
            Err(cause) => Err(Problem::of_io(0, cause)),
        }
    }

    fn utf16(text: &str, bytes_of: fn(u16) -> [u8; 2]) -> Vec<u8> {
        text.encode_utf16().flat_map(bytes_of).collect()
    }

    #[test]
    fn a_file_says_itself_which_unicode_it_is_in() {
        let marked = format!("\u{feff}{GREEN}");
        for bytes in [
            GREEN.as_bytes().to_vec(),
            marked.clone().into_bytes(),
            utf16(&marked, u16::to_le_bytes),
            utf16(&marked, u16::to_be_bytes),
            utf16(GREEN, u16::to_le_bytes),
            utf16(GREEN, u16::to_be_bytes),
        ] {
            assert_eq!(decoded(&bytes, None).unwrap(), GREEN, "{bytes:x?}");
        }
        assert_eq!(decoded(b"", None).unwrap(), "");
        assert_eq!(decoded(b"1", None).unwrap(), "1");
    }

    #[test]
    fn a_code_page_is_named_and_never_guessed() {
        let latin = b"a,1\ncolor,gr\xfcn\n";
        let problem = decoded(latin, None).unwrap_err();
        assert_eq!((problem.line, problem.cause.as_str()), (2, "the byte after `color,gr` is not valid UTF-8"));
        assert!(problem.next.unwrap().contains("--encoding windows-1252"));
        assert_eq!(decoded(latin, Some("cp1252")).unwrap(), "a,1\ncolor,gr\u{fc}n\n");
        assert_eq!(
            decoded(marked_utf8().as_bytes(), Some("cp1252")).unwrap(),
            GREEN,
            "a byte order mark overrides the given encoding"
        );
    }

    fn marked_utf8() -> String {
        format!("\u{feff}{GREEN}")
    }

    #[test]
    fn what_comes_before_bad_bytes_is_there_to_be_read() {
        let mut text = Text::new(&b"a,1\nb,\xff\n"[..], None).unwrap();
        assert_eq!(text.fill_buf().unwrap(), b"a,1\nb,");
        text.consume(6);
        assert!(text.fill_buf().is_err());
    }

    #[test]
    fn characters_may_lie_across_two_reads() {
        let long = GREEN.repeat(20_000);
        assert_eq!(decoded(long.as_bytes(), None).unwrap(), long);
        assert_eq!(decoded(&utf16(&long, u16::to_le_bytes), None).unwrap(), long);
    }

    #[test]
    fn a_signature_is_recognized_across_two_reads() {
        for (mark, what, _) in UNSUPPORTED_FILE_TYPES {
            for split in 1..mark.len() {
                let problem = Text::new(mark[..split].chain(&mark[split..]), None).err();
                assert_eq!(problem.map(|it| it.cause), Some(format!("this is {what}")), "split at byte {split}");
            }
        }
    }

    #[test]
    fn what_is_no_text_is_told_by_its_first_bytes() {
        let problem = decoded(b"\x28\xb5\x2f\xfd\x04\0\0", None).unwrap_err();
        assert!(problem.cause.contains("zstd") && problem.next.unwrap().starts_with("zstd -dc"));
    }
}
