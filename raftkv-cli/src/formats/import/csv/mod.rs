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
//! are skipped with a warning, so the file may start with a title. The delimiter is a comma, a
//! semicolon, a tab or a vertical bar.
//!
//! Values are stored unchanged. If every delimiter in the header is followed by a space
//! (`key, value`), whitespace around fields is removed. If the header has no such spaces, a key
//! with leading or trailing whitespace is an error.
//!
//! If a row has `yes` in the column `escaped`, one leading apostrophe is removed from each of its cells.
//! `export` adds these apostrophes for spreadsheets.

mod rows;

use super::pair::{Fields, Pair};
use super::{HEADER_LINES, PairSink, Problem, Summary, excerpt};
use rows::{Dialect, Row, Rows};
use std::collections::BTreeSet;
use std::io::BufRead;

const DELIMITERS: [u8; 4] = *b",;\t|";

/// The names of the columns with the keys and the values, if they are not `key` and `value`.
#[derive(Debug, Default, Clone)]
pub(crate) struct Columns {
    pub(crate) key: Option<String>,
    pub(crate) value: Option<String>,
}

impl Columns {
    pub(super) fn are_named(&self) -> bool {
        self.key.is_some() || self.value.is_some()
    }

    /// Returns the name of the field that a column of the header fills.
    fn field_of(&self, column: &str) -> String {
        let normalized = |name: &str| name.trim().to_lowercase().replace([' ', '-'], "_");
        let name = normalized(column);
        let named = [("key", &self.key), ("value", &self.value)];
        let named = named.into_iter().filter_map(|(field, given)| Some((field, normalized(given.as_ref()?))));
        match named.clone().find(|(_, given)| *given == name) {
            Some((field, _)) => field.to_owned(),
            None if named.clone().any(|(field, _)| name.trim_end_matches("_base64") == field) => {
                format!("{name} (replaced)")
            }
            None => name,
        }
    }
}

/// Where the header of a file is, and which delimiter it uses.
#[derive(Debug, Clone, Copy)]
pub(super) struct HeaderPosition {
    pub(super) line: u64,
    pub(super) delimiter: u8,
}

/// Looks for a header in the first rows of a file.
pub(super) fn find_header(head: &str, columns: &Columns) -> Option<HeaderPosition> {
    let with_delimiter = |delimiter: u8| {
        let mut rows = Rows::new(head.as_bytes(), delimiter);
        let rows = std::iter::from_fn(|| rows.read().ok().flatten());
        let header =
            rows.filter(|row| !row.is_blank()).take(HEADER_LINES).find(|row| Header::of(row, columns).is_some())?;
        Some(HeaderPosition { line: header.line, delimiter })
    };
    DELIMITERS.into_iter().filter_map(with_delimiter).min_by_key(|header| header.line)
}

/// Returns whether a trimmed line is `sep=` with a delimiter, as spreadsheets write it.
pub(super) fn is_sep_line(line: &str) -> bool {
    line.strip_prefix("sep=").is_some_and(|rest| rest.bytes().all(|byte| DELIMITERS.contains(&byte)))
}

pub(super) fn no_header(line: u64, columns: &Columns) -> Problem {
    let [key, value] =
        [columns.key.as_deref().unwrap_or("key"), columns.value.as_deref().unwrap_or("value")].map(excerpt);
    Problem::new(line, format!("the file has no CSV header with the columns `{key}` and `{value}`"))
        .with_next("add the line key,value at the top, name the columns with --key-column and --value-column, or name another format with --format")
}

/// The header row.
struct Header {
    names: Vec<String>,
    /// The names as the file has them.
    cells: Vec<String>,
    /// Whether each delimiter is followed by a space.
    is_padded: bool,
}

impl Header {
    fn of(row: &Row, columns: &Columns) -> Option<Header> {
        let row = &row.cells;
        let names: Vec<String> = row.iter().map(|name| columns.field_of(name)).collect();
        let has = |name: &str| names.iter().any(|known| known == name || *known == format!("{name}_base64"));
        let is_padded = row.iter().skip(1).all(|name| name.starts_with(' '));
        (has("key") && has("value")).then(|| Header { names, cells: row.clone(), is_padded })
    }

    /// Returns whether a row is this header again, as in files that were concatenated.
    fn is_repeated_by(&self, row: &[String]) -> bool {
        self.cells.iter().zip(row).all(|(name, text)| name.trim().eq_ignore_ascii_case(text.trim()))
    }

    fn pair(&self, row: &[String], ignored: &mut BTreeSet<String>) -> Result<Pair, String> {
        let mut fields = Fields::default();
        let is_encoded = |name: &str| {
            let encoded = format!("{name}_base64");
            let column = self.names.iter().position(|known| *known == encoded);
            column.and_then(|column| row.get(column)).is_some_and(|text| !text.trim().is_empty())
        };
        let is_mark = |(name, text): &(&String, &String)| *name == "escaped" && text.eq_ignore_ascii_case("yes");
        let is_escaped = self.names.iter().zip(row).any(|cell| is_mark(&cell));
        for (name, text) in self.names.iter().zip(row).filter(|(name, _)| *name != "escaped") {
            let text = text.strip_prefix('\'').filter(|_| is_escaped).unwrap_or(text);
            // An empty `value` cell is an empty value. An empty key, time to live or lease counts
            // as missing.
            if !text.is_empty() || (name == "value" && !is_encoded(name)) {
                fields.set(name, || Ok(Some(text.to_owned())), ignored)?;
            }
        }
        let pair = fields.pair()?;
        let key = String::from_utf8_lossy(&pair.key);
        if key.trim() != key && !is_encoded("key") {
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
    columns: &Columns,
    take: PairSink<'_>,
    summary: &mut Summary,
) -> Result<(), Problem> {
    let mut rows = Rows::new(input, delimiter);
    let header = read_header(&mut rows, columns, &mut summary.warnings)?;
    let mut looks_for_apostrophes = header.names.iter().all(|name| name != "escaped");
    rows.dialect = if header.is_padded { Dialect::Padded } else { Dialect::Exact };
    while let Some(row) = rows.read()? {
        if row.is_blank() {
            continue;
        }
        let problem = |cause: String| Problem::new(row.line, cause);
        let (columns, fields) = (header.names.len(), row.cells.len());
        if fields < columns || row.cells.iter().skip(columns).any(|text| !text.is_empty()) {
            let delimiter = char::from(delimiter).escape_default();
            let plural = if fields == 1 { "" } else { "s" };
            return Err(problem(format!("{fields} field{plural}, but the header has {columns}"))
                .with_next(format!("quotes around a value that contains '{delimiter}', and \"\" for an empty value")));
        }
        if header.is_repeated_by(&row.cells) {
            return Err(problem("the row repeats the header".to_owned())
                .with_next("remove the row, or use NDJSON if it is a key-value pair"));
        }
        let pair = header.pair(&row.cells, &mut summary.ignored).map_err(problem)?;
        let is_marked =
            |text: &[u8]| text.strip_prefix(b"'").is_some_and(|rest| !rest.is_empty() && !rest.contains(&b'\''));
        if looks_for_apostrophes && (is_marked(&pair.key) || is_marked(&pair.value)) {
            looks_for_apostrophes = false;
            summary.warnings.push(format!(
                "line {}: a leading apostrophe is imported as text; if it was added for a spreadsheet, restore the column `escaped` of the export, or remove the apostrophes",
                row.line
            ));
        }
        if !take(row.line, pair) {
            break;
        }
    }
    Ok(())
}

fn read_header(
    rows: &mut Rows<impl BufRead>,
    columns: &Columns,
    warnings: &mut Vec<String>,
) -> Result<Header, Problem> {
    let mut skipped = 0;
    while let Some(row) = rows.read()? {
        if let Some(header) = Header::of(&row, columns) {
            if skipped > 0 {
                let plural = if skipped == 1 { "" } else { "s" };
                warnings.push(format!("skipped {skipped} row{plural} above the header in line {}", row.line));
            }
            return Ok(header);
        }
        skipped += u64::from(!row.is_blank() && !is_sep_line(row.cells.concat().trim()));
    }
    Err(no_header(1, columns))
}
