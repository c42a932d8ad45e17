//! `.env`: one `KEY=VALUE` on each line.
//!
//! ```text
//! # comment
//! COLOR=dark green   # comment
//! export MOTD="Hello,\nworld"
//! PATTERN='$5 "as is"'
//! ```
//!
//! [`value`] has the rules for values. `context add` and `migrate` use the same [`Reader`] to pick their variables from
//! a script.

mod value;
mod variables;

pub(crate) use variables::VariableMode;

use super::pair::Pair;
use super::{PairSink, Problem, TEXT_BYTES_MAX, excerpt};
use std::borrow::Cow;
use value::{Guess, Value};
use variables::Variables;

/// Returns whether a trimmed line is `KEY=VALUE`.
pub(super) fn is_assignment(line: &str) -> bool {
    name_and_rest(line).is_some()
}

/// Returns whether a trimmed line is a section header of an INI file.
pub(super) fn is_section(line: &str) -> bool {
    let name = line.strip_prefix('[').and_then(|line| line.strip_suffix(']'));
    name.is_some_and(|name| is_name(name) && !matches!(name, "true" | "false" | "null") && name.parse::<f64>().is_err())
}

/// Returns whether a key can be assigned in a `.env` file.
pub(crate) fn is_env_name(name: &str) -> bool {
    is_name(name) && !name.ends_with(':')
}

fn is_name(name: &str) -> bool {
    !name.is_empty() && name.chars().all(|character| character.is_alphanumeric() || "_-./:@".contains(character))
}

/// Splits a trimmed line at the `=` of its assignment.
pub(crate) fn name_and_rest(line: &str) -> Option<(&str, &str)> {
    let line = line.strip_prefix("export ").unwrap_or(line);
    let (name, rest) = line.split_once('=')?;
    is_name(name.trim()).then_some((name.trim(), rest))
}

/// Goes through an environment file. The caller decides for each line whether to read it or to skip it.
pub(crate) struct Reader<'a> {
    rest: &'a str,
    /// The number of the first line of `rest`.
    pub(crate) line: u64,
    pub(crate) variables: Variables,
}

impl<'a> Reader<'a> {
    pub(crate) fn new(text: &'a str, mode: Option<VariableMode>) -> Reader<'a> {
        Reader { rest: text, line: 1, variables: Variables::new(mode) }
    }

    /// Moves to the next line that is neither blank nor a comment, and returns it trimmed.
    pub(crate) fn peek(&mut self) -> Option<&'a str> {
        loop {
            self.skip(self.rest.len() - self.rest.trim_start().len());
            let line = self.rest.lines().next()?.trim_end();
            if !line.starts_with('#') {
                return Some(line);
            }
            self.skip(line.len());
        }
    }

    pub(crate) fn skip(&mut self, bytes: usize) {
        let (skipped, rest) = self.rest.split_at(bytes);
        self.line += skipped.matches('\n').count() as u64;
        self.rest = rest;
    }

    /// Reads the assignment that begins in the current line.
    pub(crate) fn assignment(&mut self) -> Result<(&'a str, Value), Problem> {
        let line = self.peek().unwrap_or_default();
        let name = name_of(line, self.line)?;
        let start = line.find('=').expect("the line has an equals sign after the name") + 1;
        let value = value::read(&self.rest[start..], name, line.starts_with("export "), &self.variables);
        let value = value.map_err(|error| error.problem(self.line, name))?;
        if value.text.len() as u64 > TEXT_BYTES_MAX {
            return Err(Problem::too_long(self.line, "the value"));
        }
        self.variables.assign(name, &value.text);
        self.skip(start + value.length);
        Ok((name, value))
    }
}

/// Passes the key-value pairs of a file to `take`.
pub(super) fn read(
    text: &str,
    mode: Option<VariableMode>,
    take: PairSink<'_>,
    warnings: &mut Vec<String>,
) -> Result<(), Problem> {
    // Old Mac files end their lines with a carriage return alone.
    let text = if text.contains('\n') { Cow::Borrowed(text) } else { Cow::Owned(text.replace('\r', "\n")) };
    let mut reader = Reader::new(&text, mode);
    let mut reported: Vec<Guess> = Vec::new();
    while reader.peek().is_some() {
        let number = reader.line;
        let (name, value) = reader.assignment()?;
        if let Some(guess) = value.guess.filter(|guess| !reported.contains(guess)) {
            warnings.push(format!("line {number}: {}", guess.describe(name)));
            reported.push(guess);
        }
        if !take(number, Pair::new(name.to_owned(), value.text).map_err(|problem| Problem::new(number, problem))?) {
            break;
        }
    }
    Ok(())
}

/// Returns the key that a trimmed line assigns.
fn name_of(line: &str, number: u64) -> Result<&str, Problem> {
    let next = match name_and_rest(line) {
        Some((name, _)) if is_env_name(name) => return Ok(name),
        Some(_) => "replace := with =, or use NDJSON for a key that ends with a colon",
        None if is_section(line) => "replace the sections with keys such as database/host=localhost",
        None => "put # before a comment, and quotes around a multi-line value",
    };
    Err(Problem::new(number, format!("`{}` is not KEY=VALUE", excerpt(line))).with_next(next))
}
