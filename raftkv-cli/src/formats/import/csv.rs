//! CSV with a header row.
//!
//! ```text
//! key,value
//! color,dark green
//! motd,"Hello,
//! world"
//! ```
//!
//! Columns have the names of the NDJSON fields, in any order and letter case. Rows above the header
//! are skipped, so the file may start with a title. The delimiter is a comma, a semicolon, a tab or
//! a vertical bar.
//!
//! Values are stored unchanged. If every delimiter in the header is followed by a space
//! (`key, value`), whitespace around fields is removed. If the header has no such spaces, a key
//! with leading or trailing whitespace is an error.

use super::pair::{Fields, Pair};
use super::{HEADER_LINES, LINE_BYTES_MAX, PairSink, Problem, excerpt, read_line};
use csv::{Reader, ReaderBuilder, StringRecord};
use std::cell::Cell;
use std::collections::BTreeSet;
use std::io::{self, BufRead, Read};
use std::rc::Rc;

const DELIMITERS: [u8; 4] = [b',', b';', b'\t', b'|'];

/// Returns the delimiter of a CSV file, if one of the first rows is a header.
pub(super) fn delimiter_of(head: &[u8]) -> Option<u8> {
    let has_header = |delimiter: &u8| {
        let mut rows = reader(head, *delimiter);
        rows.records().take(HEADER_LINES).any(|row| row.is_ok_and(|row| Header::of(&row).is_some()))
    };
    DELIMITERS.into_iter().find(has_header)
}

fn reader<R: Read>(input: R, delimiter: u8) -> Reader<R> {
    ReaderBuilder::new().delimiter(delimiter).has_headers(false).flexible(true).from_reader(input)
}

/// The header row.
struct Header {
    names: Vec<String>,
    /// Whether each delimiter is followed by a space.
    is_padded: bool,
}

impl Header {
    fn of(row: &StringRecord) -> Option<Header> {
        let names: Vec<String> = row.iter().map(|name| name.trim().to_lowercase().replace([' ', '-'], "_")).collect();
        let has = |name: &str| names.iter().any(|known| known == name || *known == format!("{name}_base64"));
        let is_padded = row.iter().skip(1).all(|name| name.starts_with(' '));
        (has("key") && has("value")).then_some(Header { names, is_padded })
    }

    fn pair(&self, row: &StringRecord, ignored: &mut BTreeSet<String>) -> Result<Pair, String> {
        let mut fields = Fields::default();
        let is_encoded = |name: &str| {
            let encoded = format!("{name}_base64");
            let column = self.names.iter().position(|known| *known == encoded);
            column.and_then(|column| row.get(column)).is_some_and(|text| !text.trim().is_empty())
        };
        for (name, text) in self.names.iter().zip(row) {
            let text = if self.is_padded { text.trim() } else { text };
            // An empty `value` cell is an empty value. An empty key, time to live or lease counts
            // as missing.
            if !text.is_empty() || (name == "value" && !is_encoded(name)) {
                fields.set(name, || Ok(Some(text.to_owned())), ignored)?;
            }
        }
        let pair = fields.pair()?;
        let key = String::from_utf8_lossy(&pair.key);
        if key.trim() != key {
            return Err(format!(
                "the key `{}` begins or ends with whitespace; remove the whitespace, or use NDJSON if it is intended",
                excerpt(&key)
            ));
        }
        Ok(pair)
    }
}

/// Passes each key-value pair to `take`, until the end of the input or the first invalid row. Skips
/// empty rows.
pub(super) fn read(
    input: impl BufRead,
    delimiter: u8,
    take: PairSink<'_>,
    ignored: &mut BTreeSet<String>,
) -> Result<(), Problem> {
    let line = Rc::new(Cell::new(0));
    let mut rows = reader(WholeRows { input, row: Vec::new(), consumed: 0, next: 1, line: line.clone() }, delimiter);
    let mut row = StringRecord::new();
    let mut header: Option<Header> = None;
    while rows.read_record(&mut row).map_err(|error| unreadable(line.get(), error))? {
        let problem = |cause: String| Problem::new(line.get(), cause);
        let Some(header) = &header else {
            header = Header::of(&row);
            continue;
        };
        let (columns, fields) = (header.names.len(), row.len());
        if row.iter().all(|text| text.trim().is_empty()) {
            continue;
        }
        if fields < columns || row.iter().skip(columns).any(|text| !text.is_empty()) {
            let delimiter = char::from(delimiter).escape_default();
            let plural = if fields == 1 { "" } else { "s" };
            return Err(problem(format!("{fields} field{plural}, but the header has {columns}"))
                .with_next(format!("quotes around a value that contains '{delimiter}', and \"\" for an empty value")));
        }
        if !take(line.get(), header.pair(&row, ignored).map_err(problem)?) {
            break;
        }
    }
    Ok(())
}

fn unreadable(line: u64, error: csv::Error) -> Problem {
    let message = error.to_string();
    if let csv::ErrorKind::Io(cause) = error.into_kind() {
        return Problem::of_io(line, cause);
    }
    Problem::new(line, format!("invalid CSV: {message}"))
}

/// Gives the CSV parser one whole row at a time. On its own, the parser would treat the rest of the
/// file as one value after an unclosed quote.
struct WholeRows<R> {
    input: R,
    row: Vec<u8>,
    consumed: usize,
    /// The number of the line after the row.
    next: u64,
    /// The number of the first line of the row.
    line: Rc<Cell<u64>>,
}

impl<R: BufRead> WholeRows<R> {
    fn advance(&mut self) -> io::Result<()> {
        self.row.clear();
        self.consumed = 0;
        let first = self.next;
        let mut quotes = 0;
        loop {
            let start = self.row.len();
            let read = read_line(&mut self.input, &mut self.row, LINE_BYTES_MAX - start as u64)?;
            quotes += self.row[start..].iter().filter(|byte| **byte == b'"').count();
            let is_open = quotes % 2 == 1;
            if is_open && (read == 0 || self.row.len() as u64 == LINE_BYTES_MAX) {
                let problem = Problem::new(first, "a quoted field begins here and is never closed");
                return Err(io::Error::other(
                    problem.with_next("quote the whole value, and write each quote inside it as \"\""),
                ));
            }
            self.next += u64::from(read > 0);
            if !is_open {
                break;
            }
        }
        if !self.row.is_empty() {
            self.line.set(first);
        }
        Ok(())
    }
}

impl<R: BufRead> Read for WholeRows<R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        if self.consumed == self.row.len() {
            self.advance()?;
        }
        let read = (&self.row[self.consumed..]).read(buffer)?;
        self.consumed += read;
        Ok(read)
    }
}
