//! `.env`: one `KEY=VALUE` on each line.
//!
//! ```text
//! # comment
//! COLOR=dark green   # comment
//! export MOTD="Hello,\nworld"
//! PATTERN='$5 "as is"'
//! ```
//!
//! [`value`] has the rules for values.

mod value;
mod variables;

pub(crate) use variables::VariableMode;

use super::pair::Pair;
use super::{PairSink, Problem, TEXT_BYTES_MAX, excerpt};
use std::borrow::Cow;
use value::Guess;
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

pub(super) fn name_and_rest(line: &str) -> Option<(&str, &str)> {
    let line = line.strip_prefix("export ").unwrap_or(line);
    let (name, rest) = line.split_once('=')?;
    is_name(name.trim()).then_some((name.trim(), rest))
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
    let (mut rest, mut number) = (&*text, 1);
    let mut variables = Variables::new(mode);
    let mut reported: Vec<Guess> = Vec::new();
    while !rest.is_empty() {
        let (line, after) = rest.split_once('\n').unwrap_or((rest, ""));
        let line = line.trim();
        if line.is_empty() || line.starts_with('#') {
            (rest, number) = (after, number + 1);
            continue;
        }
        let name = name_of(line, number)?;
        let start = rest.find('=').expect("the line has an equals sign after the name") + 1;
        let value = value::read(&rest[start..], name, line.starts_with("export "), &variables);
        let value = value.map_err(|error| error.problem(number, name))?;
        if value.text.len() as u64 > TEXT_BYTES_MAX {
            return Err(Problem::too_long(number, "the value"));
        }
        if let Some(guess) = value.guess.filter(|guess| !reported.contains(guess)) {
            warnings.push(format!("line {number}: {}", guess.describe(name)));
            reported.push(guess);
        }
        variables.assign(name, &value.text);
        let pair = Pair::new(name.to_owned(), value.text).map_err(|problem| Problem::new(number, problem))?;
        if !take(number, pair) {
            break;
        }
        let (assignment, after) = rest.split_at(start + value.length);
        number += assignment.bytes().filter(|byte| *byte == b'\n').count() as u64;
        rest = after;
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
