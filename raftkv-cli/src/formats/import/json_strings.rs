//! Limits the length of the strings in JSON while it is read.
//!
//! A line of JSON may be six times as long as the value that it contains, because of escapes. A
//! limit on lines alone would therefore reject an oversized value only after hundreds of megabytes.

use super::{Problem, TEXT_BYTES_MAX};
use std::io::{self, Read};

/// Passes JSON through, and fails as soon as a string exceeds [`TEXT_BYTES_MAX`].
pub(super) struct BoundedStrings<R> {
    input: R,
    line: u64,
    /// The length of the current string, if one is open. An escape counts as one byte.
    string_bytes: Option<u64>,
    is_after_backslash: bool,
    /// The number of hexadecimal digits that remain of a `\u` escape.
    digits: u8,
}

impl<R> BoundedStrings<R> {
    pub(super) fn new(input: R) -> BoundedStrings<R> {
        BoundedStrings { input, line: 1, string_bytes: None, is_after_backslash: false, digits: 0 }
    }

    fn count(&mut self, byte: u8) {
        let is_escaped = std::mem::take(&mut self.is_after_backslash);
        match (self.string_bytes, byte) {
            // A string cannot span lines. The parser reports that error.
            (_, b'\n') => (self.line, self.string_bytes, self.digits) = (self.line + 1, None, 0),
            (None, b'"') => self.string_bytes = Some(0),
            (None, _) => {}
            (Some(_), b'u') if is_escaped => self.digits = 4,
            (Some(_), _) if is_escaped => {}
            (Some(_), _) if self.digits > 0 => self.digits -= 1,
            (Some(_), b'"') => self.string_bytes = None,
            (Some(bytes), _) => (self.string_bytes, self.is_after_backslash) = (Some(bytes + 1), byte == b'\\'),
        }
    }
}

impl<R: Read> Read for BoundedStrings<R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let read = self.input.read(buffer)?;
        for &byte in &buffer[..read] {
            self.count(byte);
        }
        if self.string_bytes.is_some_and(|bytes| bytes > TEXT_BYTES_MAX) {
            return Err(io::Error::other(Problem::too_long(self.line, "a string")));
        }
        Ok(read)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_escape_counts_as_one_byte() {
        let mut strings = BoundedStrings::new(());
        br#"{"key":"\\","value":"a\u0000\"\\u"#.iter().for_each(|byte| strings.count(*byte));
        assert_eq!(strings.string_bytes, Some(5));
    }
}
