//! Reads the rows of a CSV file (RFC 4180) with `csv-core`.
//!
//! A quote has a meaning only at the beginning of a cell, so `27" monitor` is plain text. The library never fails: it
//! repairs an unclosed quote and text after a closing quote. Each repair changes a value, so a quoted cell must equal
//! the text from which it was read.

use crate::formats::import::text::{line_breaks, utf8};
use crate::formats::import::{Problem, TEXT_BYTES_MAX};
use csv_core::{ReadFieldResult, Reader, ReaderBuilder};
use std::io::BufRead;

/// The maximum number of cells in a row, which is the width of a spreadsheet.
const CELLS_MAX: usize = 16_384;
const QUOTING: &str = "quote the whole value, and write each quote inside it as \"\"";

/// How the text around the cells is treated.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Dialect {
    /// Up to the header. Titles are free text, so misplaced quotes are accepted.
    Title,
    /// All text belongs to the cells.
    Exact,
    /// Whitespace around the cells is removed.
    Padded,
}

/// A row, with the number of its first line.
#[derive(Debug)]
pub(super) struct Row {
    pub(super) line: u64,
    pub(super) cells: Vec<String>,
}

impl Row {
    pub(super) fn is_blank(&self) -> bool {
        self.cells.iter().all(|text| text.trim().is_empty())
    }
}

/// The rows of a file. Lines end with LF, CRLF or CR.
pub(super) struct Rows<R> {
    input: R,
    parser: Reader,
    delimiter: u8,
    pub(super) dialect: Dialect,
    /// The current row as the file has it, after the line break that precedes it.
    written: Vec<u8>,
    /// The line in which `written` begins.
    line: u64,
    /// The size of the current row, without the quotes that enclose or escape.
    bytes: usize,
}

impl<R: BufRead> Rows<R> {
    pub(super) fn new(input: R, delimiter: u8) -> Rows<R> {
        let parser = ReaderBuilder::new().delimiter(delimiter).build();
        Rows { input, parser, delimiter, dialect: Dialect::Title, written: Vec::new(), line: 1, bytes: 0 }
    }

    /// Returns the next row that is not empty, or `None` at the end of the input.
    pub(super) fn read(&mut self) -> Result<Option<Row>, Problem> {
        self.line += line_breaks(self.written.drain(..self.written.len().saturating_sub(1)).as_slice());
        self.bytes = 0;
        let skipped = self.skip(b" \t\r\n")?;
        let mut padding = skipped.rsplit(['\r', '\n']).next().unwrap_or_default().to_owned();
        let mut row = Row { line: self.line + line_breaks(&self.written), cells: Vec::new() };
        while let Some((cell, is_last)) = self.read_cell(&padding, row.line)? {
            row.cells.push(cell);
            if is_last {
                return utf8(&self.written, self.line).map(|_| Some(row));
            }
            if row.cells.len() == CELLS_MAX {
                return Err(Problem::new(row.line, format!("the row has more than {CELLS_MAX} fields"))
                    .with_next("quotes around a value that contains the delimiter"));
            }
            padding = self.skip(b" \t")?;
        }
        Ok(None)
    }

    /// Consumes and returns whitespace, after which the library would not recognize a quote.
    fn skip(&mut self, blanks: &[u8]) -> Result<String, Problem> {
        let start = self.written.len();
        while self.bytes as u64 <= TEXT_BYTES_MAX {
            let input = self.input.fill_buf().map_err(|cause| Problem::of_io(self.line, &cause))?;
            let Some(&byte) = input.first().filter(|it| blanks.contains(it) && **it != self.delimiter) else { break };
            self.written.push(byte);
            self.bytes += 1;
            self.input.consume(1);
        }
        Ok(String::from_utf8_lossy(&self.written[start..]).into_owned())
    }

    /// Returns a cell, and whether it ends its row.
    fn read_cell(&mut self, padding: &str, line: u64) -> Result<Option<(String, bool)>, Problem> {
        let start = self.written.len();
        let mut cell = Vec::new();
        let mut buffer = [0; 256];
        loop {
            let input = self.input.fill_buf().map_err(|cause| Problem::of_io(line, &cause))?;
            let (result, read, wrote) = self.parser.read_field(input, &mut buffer);
            self.written.extend_from_slice(&input[..read]);
            self.input.consume(read);
            cell.extend_from_slice(&buffer[..wrote]);
            self.bytes += wrote;
            let written = &self.written[start..];
            if self.bytes as u64 > TEXT_BYTES_MAX {
                let problem = Problem::too_long(line, "the row");
                return Err(if written.starts_with(b"\"") { problem.with_next("close the quote") } else { problem });
            }
            if let ReadFieldResult::Field { record_end } = result {
                // The last byte is a delimiter or a line break, unless the input has ended.
                let written = String::from_utf8_lossy(&written[..written.len() - read.min(1)]);
                let text = self.dialect.check(padding, &written, &String::from_utf8_lossy(&cell));
                let text = text.map_err(|cause| Problem::new(line, cause).with_next(QUOTING))?;
                return Ok(Some((text, record_end)));
            } else if result == ReadFieldResult::End {
                return Ok(None);
            }
        }
    }
}

impl Dialect {
    /// Returns the text of a cell that the library has read from `written`.
    fn check(self, padding: &str, written: &str, cell: &str) -> Result<String, &'static str> {
        let Some(written) = written.strip_prefix('"') else {
            return Ok(if self == Dialect::Padded { cell.trim().to_owned() } else { [padding, cell].concat() });
        };
        let escaped = |text: &str| text.replace('"', "\"\"");
        let closed = written.trim_end_matches([' ', '\t']);
        let text = cell.strip_suffix(&written[closed.len()..]).unwrap_or(cell);
        match self {
            _ if written == escaped(cell) => Err("a quoted field begins here and is never closed"),
            // The whitespace in a header shows whether the file is padded.
            Dialect::Title => Ok([padding, text].concat()),
            _ if closed != escaped(text) + "\"" => Err("text follows the closing quote of a field"),
            Dialect::Exact if !padding.is_empty() => {
                Err("whitespace precedes a quote, so the quotes may or may not be part of the value")
            }
            Dialect::Exact | Dialect::Padded => Ok(text.to_owned()),
        }
    }
}
