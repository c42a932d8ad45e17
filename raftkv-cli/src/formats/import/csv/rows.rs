//! Splits CSV into rows and cells (RFC 4180).
//!
//! A quote has a meaning only at the beginning of a cell, so `27" monitor` is plain text. Common CSV
//! parsers silently repair an unclosed quote or text after a closing quote, and they collect a cell
//! of any size. This reader reports all three cases, because each repair changes a value.

use crate::formats::import::{Problem, TEXT_BYTES_MAX};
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

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum State {
    /// The cell has only whitespace so far.
    Start,
    Unquoted,
    Quoted,
    /// After a quote inside quotes, which either closes them or is the first half of `""`.
    AfterQuote,
    /// In whitespace after the closing quote.
    Closed,
}

/// The rows of a file. Lines end with LF, CRLF or CR.
pub(super) struct Rows<R> {
    input: R,
    delimiter: u8,
    pub(super) dialect: Dialect,
    line: u64,
    is_after_return: bool,
}

impl<R: BufRead> Rows<R> {
    pub(super) fn new(input: R, delimiter: u8) -> Rows<R> {
        Rows { input, delimiter, dialect: Dialect::Title, line: 1, is_after_return: false }
    }

    /// Returns the next row, or `None` at the end of the input.
    pub(super) fn read(&mut self) -> Result<Option<Row>, Problem> {
        let row = Row { line: self.line, cells: Vec::new() };
        let mut partial = PartialRow { row, cell: Vec::new(), state: State::Start, bytes: 0 };
        loop {
            let buffer = self.input.fill_buf().map_err(|cause| Problem::of_io(self.line, cause))?;
            if buffer.is_empty() {
                return partial.finish_at_end(self.dialect);
            }
            let (mut consumed, mut is_complete) = (0, false);
            for &byte in buffer {
                consumed += 1;
                let continues_line_end = byte == b'\n' && self.is_after_return;
                self.is_after_return = byte == b'\r';
                self.line += u64::from(matches!(byte, b'\r' | b'\n') && !continues_line_end);
                if continues_line_end && partial.state != State::Quoted {
                    continue;
                }
                is_complete = partial.push(byte, self.delimiter, self.dialect)?;
                if is_complete {
                    break;
                }
            }
            self.input.consume(consumed);
            if is_complete {
                return Ok(Some(partial.row));
            }
        }
    }
}

struct PartialRow {
    row: Row,
    cell: Vec<u8>,
    state: State,
    /// The size of the row so far, without the quotes that enclose or escape.
    bytes: u64,
}

impl PartialRow {
    /// Adds a byte, and returns whether it completes the row.
    fn push(&mut self, byte: u8, delimiter: u8, dialect: Dialect) -> Result<bool, Problem> {
        let is_blank = matches!(byte, b' ' | b'\t');
        self.state = match (self.state, byte) {
            (State::Quoted, b'"') => {
                self.state = State::AfterQuote;
                return Ok(false);
            }
            (State::Quoted, _) | (State::AfterQuote, b'"') => self.keep(byte, State::Quoted),
            (_, b'\r' | b'\n') => return self.end_cell(dialect).map(|()| true),
            _ if byte == delimiter => self.end_cell(dialect).map(|()| State::Start)?,
            (State::Start, b'"') => self.open_quotes(dialect)?,
            (State::Start, _) if is_blank => self.keep(byte, State::Start),
            (State::Start | State::Unquoted, _) => self.keep(byte, State::Unquoted),
            (State::AfterQuote | State::Closed, _) if is_blank => State::Closed,
            (State::AfterQuote | State::Closed, _) if dialect == Dialect::Title => self.keep(byte, State::Unquoted),
            (State::AfterQuote | State::Closed, _) => {
                return Err(Problem::new(self.row.line, "text follows the closing quote of a field").with_next(QUOTING));
            }
        };
        self.bytes += 1;
        if self.bytes > TEXT_BYTES_MAX {
            let problem = Problem::too_long(self.row.line, "the row");
            return Err(if self.state == State::Quoted { problem.with_next("close the quote") } else { problem });
        }
        Ok(false)
    }

    fn keep(&mut self, byte: u8, state: State) -> State {
        self.cell.push(byte);
        state
    }

    fn open_quotes(&mut self, dialect: Dialect) -> Result<State, Problem> {
        match dialect {
            Dialect::Exact if !self.cell.is_empty() => {
                let cause = "whitespace precedes a quote, so the quotes may or may not be part of the value";
                return Err(
                    Problem::new(self.row.line, cause).with_next(format!("remove the whitespace, or {QUOTING}"))
                );
            }
            Dialect::Padded => self.cell.clear(),
            // The whitespace in a header shows whether the file is padded.
            Dialect::Exact | Dialect::Title => {}
        }
        Ok(State::Quoted)
    }

    fn end_cell(&mut self, dialect: Dialect) -> Result<(), Problem> {
        if self.row.cells.len() == CELLS_MAX {
            return Err(Problem::new(self.row.line, format!("the row has more than {CELLS_MAX} fields"))
                .with_next("quotes around a value that contains the delimiter"));
        }
        // The first lines of a file, in which the header is sought, may end inside a character.
        let text = String::from_utf8(std::mem::take(&mut self.cell))
            .unwrap_or_else(|cut| String::from_utf8_lossy(cut.as_bytes()).into_owned());
        let is_trimmed = dialect == Dialect::Padded && matches!(self.state, State::Start | State::Unquoted);
        self.row.cells.push(if is_trimmed { text.trim().to_owned() } else { text });
        Ok(())
    }

    fn finish_at_end(mut self, dialect: Dialect) -> Result<Option<Row>, Problem> {
        if self.state == State::Quoted {
            let cause = "a quoted field begins here and is never closed";
            return Err(Problem::new(self.row.line, cause).with_next(QUOTING));
        }
        if self.bytes == 0 {
            return Ok(None);
        }
        self.end_cell(dialect)?;
        Ok(Some(self.row))
    }
}
