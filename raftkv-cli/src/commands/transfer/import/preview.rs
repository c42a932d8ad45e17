//! The output of `import --dry-run`: the format of a file, and its first key-value pairs.

use super::selection::Selection;
use crate::connection::globals::{Format, Globals};
use crate::failure::Failure;
use crate::formats::import::{self, Options, Pair, Problem, Summary};
use crate::output::{Output, print_stderr, printable, table, write_table};
use protocol::formats::{format_duration, key_field, value_field};
use serde_json::{Value, json};
use std::io::{self, Read, Write};

/// The number of key-value pairs that are shown.
const PAIRS_MAX: usize = 10;
/// No further key-value pair is shown once those before it have this size.
const BYTES_MAX: usize = 32 << 20;
/// The maximum display width of a key or a value in the table.
const DISPLAY_WIDTH_MAX: usize = 60;

/// What an import of a file would do.
pub(super) struct Preview {
    pub(super) summary: Summary,
    pub(super) selection: Selection,
    /// The first selected key-value pairs, with their line numbers.
    first: Vec<(u64, Pair)>,
}

impl Preview {
    /// Reads the whole file, so that an error in any line is found.
    pub(super) fn read(input: impl Read, options: Options, mut selection: Selection) -> Result<Preview, Problem> {
        let mut first = Vec::new();
        let mut bytes = 0;
        let summary = import::read(input, options, &mut |line, mut pair| {
            if selection.select(&mut pair) && first.len() < PAIRS_MAX && bytes < BYTES_MAX {
                bytes += pair.key.len() + pair.value.len();
                first.push((line, pair));
            }
            true
        })?;
        Ok(Preview { summary, selection, first })
    }

    pub(super) fn print(&self, globals: &Globals) -> Result<(), Failure> {
        let mut output = Output::escaping();
        output.write(|out| match globals.output {
            Some(Format::Json) => writeln!(out, "{}", self.to_json()),
            Some(Format::Plain) => self.rows().try_for_each(|row| writeln!(out, "{}", row.join("\t"))),
            Some(Format::Table) | None => self.write_table(out),
        })?;
        output.finish()?;
        if globals.output == Some(Format::Plain) {
            print_stderr(&format!("{}\n{}", self.describe_format(), self.describe_count()));
        }
        Ok(())
    }

    fn to_json(&self) -> Value {
        let object = |(line, pair): &(u64, Pair)| {
            let ((key_name, key), (value_name, value)) = (key_field(&pair.key), value_field(&pair.value));
            json!({ "line": line, key_name: key, value_name: value, "ttl": ttl_of(pair) })
        };
        let first: Vec<Value> = self.first.iter().map(object).collect();
        let format = self.summary.format.map(|format| format.to_string());
        json!({ "format": format, "pairs": self.selection.selected, "left_out": self.selection.leased, "first": first })
    }

    fn write_table(&self, out: &mut dyn Write) -> io::Result<()> {
        writeln!(out, "{}", self.describe_format())?;
        if !self.first.is_empty() {
            write_table(out, table(&["LINE", "KEY", "VALUE", "TTL"]).add_rows(self.rows()))?;
        }
        writeln!(out, "{}", self.describe_count())
    }

    fn rows(&self) -> impl Iterator<Item = [String; 4]> {
        self.first.iter().map(|(line, pair)| {
            let [key, value] = [&pair.key, &pair.value].map(|bytes| printable(bytes, DISPLAY_WIDTH_MAX));
            [line.to_string(), key, value, ttl_of(pair).unwrap_or_else(|| "-".to_owned())]
        })
    }

    fn describe_format(&self) -> String {
        self.summary.format.map_or_else(|| "the file is empty".to_owned(), |format| format!("format: {format}"))
    }

    fn describe_count(&self) -> String {
        format!("{} would be imported", self.selection.selected)
    }
}

fn ttl_of(pair: &Pair) -> Option<String> {
    pair.ttl.map(format_duration)
}
