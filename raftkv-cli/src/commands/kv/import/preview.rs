//! The output of `import --dry-run`: the format of a file, and its first key-value pairs.

use crate::connection::globals::{Format, Globals};
use crate::failure::Failure;
use crate::formats::import::{self, Options, Pair, Problem, Summary};
use crate::output::{Output, printable, table, write_table};
use client::formats::{key_field, value_field};
use serde_json::{Value, json};
use std::io::{self, Read, Write};

/// The number of key-value pairs that are shown.
const PAIRS_MAX: usize = 10;
/// The maximum display width of a key or a value in the table.
const DISPLAY_WIDTH_MAX: usize = 60;

/// What an import of a file would do.
pub(super) struct Preview {
    pub(super) summary: Summary,
    /// The number of key-value pairs that would be skipped because they had a lease.
    pub(super) skipped: u64,
    /// The number of key-value pairs that would be imported.
    count: u64,
    /// The first of them, with their line numbers.
    first: Vec<(u64, Pair)>,
}

impl Preview {
    /// Reads the whole file, so that an error in any line is found.
    pub(super) fn read(input: impl Read, options: Options, leased: bool) -> Result<Preview, Problem> {
        let (mut skipped, mut count, mut first) = (0, 0, Vec::new());
        let summary = import::read(input, options, &mut |line, pair| {
            if pair.would_outlive_lease() && !leased {
                skipped += 1;
            } else {
                count += 1;
                if first.len() < PAIRS_MAX {
                    first.push((line, pair));
                }
            }
            true
        })?;
        Ok(Preview { summary, skipped, count, first })
    }

    pub(super) fn print(&self, globals: &Globals) -> Result<(), Failure> {
        let mut output = Output::escaping();
        output.write(|out| match globals.output {
            Some(Format::Json) => writeln!(out, "{}", self.to_json()),
            Some(Format::Table | Format::Plain) | None => self.write_text(out),
        })?;
        output.finish()
    }

    fn to_json(&self) -> Value {
        let object = |(line, pair): &(u64, Pair)| {
            let ((key_name, key), (value_name, value)) = (key_field(&pair.key), value_field(&pair.value));
            json!({ "line": line, key_name: key, value_name: value, "ttl": ttl_of(pair) })
        };
        let first: Vec<Value> = self.first.iter().map(object).collect();
        let format = self.summary.format.map(|format| format.to_string());
        json!({ "format": format, "pairs": self.count, "left_out": self.skipped, "first": first })
    }

    fn write_text(&self, out: &mut dyn Write) -> io::Result<()> {
        match self.summary.format {
            Some(format) => writeln!(out, "format: {format}")?,
            None => writeln!(out, "the file is empty")?,
        }
        if !self.first.is_empty() {
            let mut rows = table(&["LINE", "KEY", "VALUE", "TTL"]);
            for (line, pair) in &self.first {
                let (key, value) = (printable(&pair.key, DISPLAY_WIDTH_MAX), printable(&pair.value, DISPLAY_WIDTH_MAX));
                rows.add_row([line.to_string(), key, value, ttl_of(pair).unwrap_or_else(|| "-".to_owned())]);
            }
            write_table(out, &rows)?;
        }
        writeln!(out, "{} would be imported", self.count)
    }
}

fn ttl_of(pair: &Pair) -> Option<String> {
    pair.ttl.map(|ttl| humantime::format_duration(ttl).to_string())
}
