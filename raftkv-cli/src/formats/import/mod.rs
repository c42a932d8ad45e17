//! Reads key-value pairs from a file in any of the formats that `import` supports.
//!
//! | format | recognized by | read |
//! |---|---|---|
//! | NDJSON ([`ndjson`]) | the first line is an object with a `key` | line by line |
//! | CSV ([`csv`]) | one of the first rows has the columns `key` and `value` | row by row |
//! | `.env` ([`mod@env`]) | the first line that is not a comment is `KEY=VALUE` | as a whole |
//! | JSON ([`json`]) | `{` or `[` | as a whole |
//! | YAML, TOML, and JSON with `--flatten` ([`nested`]) | the extension or the option | as a whole |
//! | Java properties ([`properties`]) | the extension | as a whole |
//! | `etcdctl get -w json` ([`etcd`]) | JSON with `header` and `kvs` | as a whole |
//! | `consul kv export` ([`consul`]) | a JSON array of objects with `flags` | as a whole |
//!
//! NDJSON and CSV are streamed, so files of any size need little memory. When an error is found in
//! such a file, the key-value pairs before the error have already been delivered to the caller. For
//! the other formats, errors are found before any key-value pair is delivered. Only the text of such
//! a file is kept in memory, and it is read twice ([`check_and_deliver`]).
//!
//! Nothing is guessed silently. Ambiguous input is an error that names the line, and [`detection`]
//! explains how the format is chosen.

mod consul;
mod csv;
mod detection;
pub(crate) mod env;
mod etcd;
mod json;
mod json_document;
mod ndjson;
mod nested;
mod pair;
mod properties;
mod text;

use crate::failure::{Code, Failure};
use crate::output::printable;
pub(crate) use csv::Columns;
use detection::Syntax;
pub(crate) use detection::{FileFormat, foreign_extension};
use encoding_rs::Encoding;
pub(crate) use env::{VariableMode, is_env_name};
use json_document::Document;
pub(crate) use pair::Pair;
use std::collections::BTreeSet;
use std::fmt;
use std::io::{self, BufRead, Read};

/// The maximum size of a CSV row, a `.env` line or a JSON string. The largest value that a cluster
/// can be configured to accept takes 40 MiB in base64.
const TEXT_BYTES_MAX: u64 = 41 << 20;
/// The maximum size of a file that is read into memory as a whole, and of a line of NDJSON.
pub(crate) const WHOLE_FILE_BYTES_MAX: u64 = 256 << 20;
// JSON may need six bytes for each byte of a string.
const _: () = assert!(6 * TEXT_BYTES_MAX < WHOLE_FILE_BYTES_MAX);
/// The header of a CSV file must be within this many lines and bytes of the start.
const HEADER_LINES: usize = 20;
const HEADER_BYTES: u64 = 64 << 10;
/// The maximum width of an excerpt in an error message, in columns.
const EXCERPT_COLUMNS_MAX: usize = 40;
/// Limits an excerpt of characters that have no width.
const EXCERPT_BYTES_MAX: usize = 1024;

/// An error in a file.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Problem {
    pub(crate) line: u64,
    code: Code,
    cause: String,
    /// How to fix the error, if the fix is not obvious.
    next: Option<String>,
}

impl Problem {
    fn new(line: u64, cause: impl Into<String>) -> Problem {
        Problem { line, code: Code::Usage, cause: cause.into(), next: None }
    }

    /// Creates the problem for `what`, which has exceeded [`TEXT_BYTES_MAX`].
    fn too_long(line: u64, what: &str) -> Problem {
        let cause = format!("{what} is longer than {TEXT_BYTES_MAX} bytes, and no cluster accepts such a value");
        Problem::new(line, cause).with_next("use a smaller value, or split it across several keys")
    }

    fn with_next(mut self, next: impl Into<String>) -> Problem {
        self.next = Some(next.into());
        self
    }

    fn of_io(line: u64, cause: &io::Error) -> Problem {
        let Failure { code, cause, next, .. } = Failure::io("the input cannot be read", cause);
        Problem { line, code, cause, next }
    }
}

impl fmt::Display for Problem {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "line {}: {}", self.line, self.cause)
    }
}

impl From<Problem> for Failure {
    fn from(Problem { line: _, code, cause, next }: Problem) -> Failure {
        let failure = Failure::new(code, cause);
        match next {
            Some(next) => failure.with_next(next),
            None => failure,
        }
    }
}

/// A callback that receives each key-value pair with its line number. It returns whether to
/// continue.
pub(crate) type PairSink<'a> = &'a mut dyn FnMut(u64, Pair) -> bool;

/// What is known about a file before it is read.
#[derive(Debug, Default, Clone)]
pub(crate) struct Options {
    pub(crate) encoding: Option<&'static Encoding>,
    /// The format that the user has named.
    pub(crate) format: Option<FileFormat>,
    /// The format that the name of the file suggests.
    pub(crate) extension: Option<FileFormat>,
    /// Whether sections and lists become folders of keys.
    pub(crate) flatten: bool,
    pub(crate) columns: Columns,
    pub(crate) variables: Option<VariableMode>,
}

/// What the user should know about a file that was read without an error.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct Summary {
    /// `None` for a blank file.
    pub(crate) format: Option<FileFormat>,
    /// The names of unknown fields and columns.
    pub(crate) ignored: BTreeSet<String>,
    pub(crate) warnings: Vec<String>,
}

/// Reads a file and passes its key-value pairs to `take`.
pub(crate) fn read(input: impl Read, options: Options, take: PairSink<'_>) -> Result<Summary, Problem> {
    let (mut text, encoding) = text::decode(input, options.encoding)?;
    let (mut head, mut summary) = (Vec::new(), Summary::default());
    if let Some(named) = options.encoding.filter(|named| *named != encoding) {
        summary.warnings.push(format!(
            "the file is read as {} instead of {}, because it begins with a byte order mark",
            encoding.name(),
            named.name()
        ));
    }
    let Some(syntax) = detection::syntax_of(&mut text, &mut head, &options)? else { return Ok(summary) };
    check_use_of_options(syntax, &options)?;
    let input = io::Cursor::new(head).chain(text);
    summary.format = Some(match syntax {
        Syntax::Nested(format) => {
            nested::read(input, format, options.flatten, take, &mut summary.warnings)?;
            format
        }
        Syntax::Properties => {
            let text = read_all(input, Vec::new(), TEXT_BYTES_MAX)?;
            check_and_deliver(take, &mut summary, |take, summary| {
                properties::read(&text, take, &mut summary.warnings)
            })?;
            FileFormat::Properties
        }
        Syntax::Json => read_json(input, &options, take, &mut summary)?,
        Syntax::Csv { delimiter } => {
            csv::read(input, delimiter, &options.columns, take, &mut summary)?;
            FileFormat::Csv
        }
        Syntax::Env => {
            let text = read_all(input, Vec::new(), TEXT_BYTES_MAX)?;
            check_and_deliver(take, &mut summary, |take, summary| {
                env::read(&text, options.variables, take, &mut summary.warnings)
            })?;
            FileFormat::Env
        }
    });
    Ok(summary)
}

/// Refuses an option that would have no effect on this file.
fn check_use_of_options(syntax: Syntax, options: &Options) -> Result<(), Problem> {
    let cause = if options.flatten && !matches!(syntax, Syntax::Nested(_)) {
        "--flatten applies only to JSON, YAML and TOML"
    } else if options.columns.are_named() && !matches!(syntax, Syntax::Csv { .. }) {
        "--key-column and --value-column apply only to CSV"
    } else if options.variables == Some(VariableMode::Expand) && syntax != Syntax::Env {
        "--variables expand applies only to .env files"
    } else {
        return Ok(());
    };
    Err(Problem::new(1, cause).with_next("omit the option, or name the format of the file with --format"))
}

/// Reads any of the formats that are based on JSON, and returns which format it was.
fn read_json(
    mut input: impl BufRead,
    options: &Options,
    take: PairSink<'_>,
    summary: &mut Summary,
) -> Result<FileFormat, Problem> {
    let mut text = Vec::new();
    let mut line = 0;
    loop {
        let start = text.len();
        line += 1;
        let read = ndjson::read_line(&mut input, &mut text, line)?;
        if read == 0 || !text::utf8(&text[start..], line)?.trim().is_empty() {
            break;
        }
    }
    let is_ndjson = match options.format {
        Some(format) => format == FileFormat::Ndjson,
        None => ndjson::is_first_line(text::utf8(&text, 1)?.trim(), &mut summary.warnings),
    };
    if is_ndjson {
        ndjson::read(text, line, input, take, &mut summary.ignored)?;
        return Ok(FileFormat::Ndjson);
    }
    let text = read_all(input, text, WHOLE_FILE_BYTES_MAX)?;
    let document = Document::parse(&text)?;
    let format = match options.format {
        Some(format) => format,
        None if etcd::is_format_of(document) => FileFormat::Etcd,
        None if consul::is_format_of(document) => FileFormat::Consul,
        None => FileFormat::Json,
    };
    if options.format.is_none() && format == FileFormat::Json {
        json::reject_unknown_records(document, options.extension == Some(FileFormat::Ndjson))?;
    }
    check_and_deliver(take, summary, |take, summary| {
        if format == FileFormat::Etcd {
            etcd::read(document, take, &mut summary.warnings)
        } else if format == FileFormat::Consul {
            consul::read(document, take, &mut summary.ignored)
        } else {
            json::read(document, take, &mut summary.ignored)
        }
    })?;
    Ok(format)
}

/// Calls `read` once to find any error, and again to deliver the key-value pairs. A list of the
/// pairs would need up to thirty times the size of the file.
fn check_and_deliver(
    take: PairSink<'_>,
    summary: &mut Summary,
    read: impl Fn(PairSink<'_>, &mut Summary) -> Result<(), Problem>,
) -> Result<(), Problem> {
    read(&mut |_, _| true, &mut Summary::default())?;
    read(take, summary)
}

fn read_line(text: &mut impl BufRead, line: &mut Vec<u8>, bytes_max: u64) -> io::Result<usize> {
    text.take(bytes_max).read_until(b'\n', line)
}

/// Appends the rest of a file to `text`.
fn read_all(mut input: impl BufRead, mut text: Vec<u8>, line_bytes_max: u64) -> Result<String, Problem> {
    for line in 1.. {
        let Some(bytes_left) = WHOLE_FILE_BYTES_MAX.checked_sub(text.len() as u64) else {
            let cause = format!("a file of this format is limited to {WHOLE_FILE_BYTES_MAX} bytes");
            let next = "use NDJSON or CSV, which have no size limit, or split the file";
            return Err(Problem::new(1, cause).with_next(next));
        };
        let read = read_line(&mut input, &mut text, bytes_left.min(line_bytes_max) + 1);
        match read.map_err(|cause| Problem::of_io(line, &cause))? as u64 {
            0 => break,
            bytes if bytes > line_bytes_max => return Err(Problem::too_long(line, "the line")),
            _ => {}
        }
    }
    text::utf8(&text, 1)?;
    Ok(String::from_utf8(text).expect("the text has been checked"))
}

/// Returns a short, printable excerpt for an error message.
fn excerpt(text: &str) -> String {
    printable(&text.as_bytes()[..text.len().min(EXCERPT_BYTES_MAX)], EXCERPT_COLUMNS_MAX)
}

#[cfg(test)]
mod tests;
