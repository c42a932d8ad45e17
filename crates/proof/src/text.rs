//! Reads the text files of this crate line by line.
//!
//! These files pass through email, editors and version control, so the parser ignores the style of
//! line endings, whitespace around a line, empty lines, comments, and any text above the line that
//! names the file's format. Everything else has exactly one valid encoding, so that no changed bit
//! goes unnoticed.

use crate::ProofError;
use crate::tree::Hash;
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use std::iter::Enumerate;

/// A cursor over the lines that are neither empty nor comments.
pub(crate) struct Lines<'a> {
    rest: Enumerate<std::str::Split<'a, char>>,
    next: Option<&'a str>,
    /// The line number of `next`, starting at 1.
    number: usize,
}

impl<'a> Lines<'a> {
    /// Starts at the first line that begins with `mark`.
    pub(crate) fn from_mark(text: &'a str, mark: &'static str, what: &'static str) -> Result<Lines<'a>, ProofError> {
        let line_end = if text.contains('\n') { '\n' } else { '\r' };
        let mut lines = Lines { rest: text.split(line_end).enumerate(), next: None, number: 0 };
        loop {
            lines.advance();
            if lines.next.ok_or(ProofError::OtherKind { what, mark })?.starts_with(mark) {
                return Ok(lines);
            }
        }
    }

    /// Returns the next line without consuming it.
    pub(crate) fn peek(&self) -> Option<&'a str> {
        self.next
    }

    /// Consumes the next line if `parse` accepts it.
    pub(crate) fn take<T>(
        &mut self,
        expected: &'static str,
        parse: impl FnOnce(&'a str) -> Option<T>,
    ) -> Result<T, ProofError> {
        let parsed = self.next.and_then(parse).ok_or(ProofError::Malformed { line: self.number, expected })?;
        self.advance();
        Ok(parsed)
    }

    /// Consumes the first line, which must name exactly this format and version.
    pub(crate) fn take_mark(&mut self, mark: &'static str) -> Result<(), ProofError> {
        self.take(mark, |line| (line == mark).then_some(()))
    }

    fn advance(&mut self) {
        let is_blank = |character| matches!(character, ' ' | '\t' | '\r' | '\u{feff}');
        let mut lines = self.rest.by_ref().map(|(index, line)| (index + 1, line.trim_matches(is_blank)));
        let found = lines.find(|(_, line)| !line.is_empty() && !line.starts_with('#'));
        (self.number, self.next) = found.map_or((self.number + 1, None), |(number, line)| (number, Some(line)));
    }
}

pub(crate) fn base64(bytes: impl AsRef<[u8]>) -> String {
    STANDARD.encode(bytes)
}

pub(crate) fn bytes(text: &str) -> Option<Vec<u8>> {
    STANDARD.decode(text).ok()
}

pub(crate) fn hash(text: &str) -> Option<Hash> {
    bytes(text)?.try_into().ok()
}

/// A decimal number without a sign or leading zeros.
pub(crate) fn number(text: &str) -> Option<u64> {
    text.parse().ok().filter(|number: &u64| number.to_string() == text)
}
