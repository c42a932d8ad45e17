//! `.env`: one `KEY=VALUE` on each line.
//!
//! ```text
//! # comment
//! COLOR=dark green   # comment
//! export MOTD="Hello,\nworld"
//! PATTERN='$5 "as is"'
//! ```
//!
//! Double-quoted values support the escapes `\n`, `\r`, `\t`, `\"`, `\$` and `\\`. A quoted value
//! may span several lines.
//!
//! As in a shell, `#` begins a comment only after whitespace, so `COLOR=#ff0000` has a value. Programs
//! disagree about `COLOR= #ff0000` and `COLOR=# red`, so these lines are errors.
//!
//! Some programs expand `$NAME` and others do not. `$NAME` in a value is therefore an error, unless
//! single quotes or a backslash mark it as literal text.

use super::pair::Pair;
use super::{Problem, excerpt};
use std::borrow::Cow;

/// Returns whether a trimmed line is `KEY=VALUE`.
pub(super) fn is_assignment(line: &str) -> bool {
    name_and_rest(line).is_some()
}

/// Returns whether a trimmed line is a section header of an INI file.
pub(super) fn is_section(line: &str) -> bool {
    let name = line.strip_prefix('[').and_then(|line| line.strip_suffix(']'));
    name.is_some_and(|name| is_name(name) && !matches!(name, "true" | "false" | "null") && name.parse::<f64>().is_err())
}

fn is_name(name: &str) -> bool {
    !name.is_empty() && name.chars().all(|character| character.is_alphanumeric() || "_-./:@".contains(character))
}

fn name_and_rest(line: &str) -> Option<(&str, &str)> {
    let line = line.strip_prefix("export ").unwrap_or(line);
    let (name, rest) = line.split_once('=')?;
    is_name(name.trim()).then_some((name.trim(), rest))
}

/// Returns the key-value pairs of a file.
pub(super) fn pairs(text: &str) -> Result<Vec<(u64, Pair)>, Problem> {
    // Old Mac files end their lines with a carriage return alone.
    let text = if text.contains('\n') { Cow::Borrowed(text) } else { Cow::Owned(text.replace('\r', "\n")) };
    let mut pairs = Vec::new();
    let (mut rest, mut number) = (&*text, 1);
    while !rest.is_empty() {
        let (line, after) = rest.split_once('\n').unwrap_or((rest, ""));
        if line.trim().is_empty() || line.trim_start().starts_with('#') {
            (rest, number) = (after, number + 1);
            continue;
        }
        let Some((name, _)) = name_and_rest(line.trim()) else {
            let next = if is_section(line.trim()) {
                "replace the sections with keys such as database/host=localhost"
            } else {
                "put # before a comment, and quotes around a multi-line value"
            };
            return Err(Problem::new(number, format!("`{}` is not KEY=VALUE", excerpt(line.trim()))).with_next(next));
        };
        let start = rest.find('=').expect("the line has an equals sign after the name") + 1;
        let (value, length) = value(&rest[start..]).map_err(|error| error.problem(number, name))?;
        pairs.push((number, Pair::new(name.to_owned(), value).map_err(|problem| Problem::new(number, problem))?));
        number += rest[..start + length].matches('\n').count() as u64;
        rest = &rest[start + length..];
    }
    Ok(pairs)
}

/// An error in a value.
enum ValueError {
    /// The quote is not closed.
    UnclosedQuote(char),
    /// There is text after the closing quote.
    TrailingText(String),
    /// The value contains text that may be a variable reference.
    Variable(String),
    /// The value begins with a `#` that may start a comment.
    Hash(String),
    /// The value begins like a path of Windows, and contains a backslash that may begin an escape.
    Backslash,
}

impl ValueError {
    fn problem(self, line: u64, name: &str) -> Problem {
        let (cause, next) = match self {
            ValueError::UnclosedQuote(quote) => (
                format!("the value of `{name}` has no closing {quote}"),
                "close the quote; if the value contains a quote, enclose it in the other kind of quotes",
            ),
            ValueError::TrailingText(text) => (
                format!("`{}` follows the closing quote of the value of `{name}`", excerpt(&text)),
                "put quotes around the whole value, or # before a comment",
            ),
            ValueError::Variable(text) => (
                format!("`{}` in the value of `{name}` may be a variable or plain text", excerpt(&text)),
                "put single quotes around plain text, or replace the variable with its value",
            ),
            ValueError::Backslash => (
                format!("a backslash in the value of `{name}` may belong to a path or begin an escape"),
                "put single quotes around a path, or write each backslash twice",
            ),
            ValueError::Hash(text) => (
                format!("`{}` may be the value of `{name}` or a comment", excerpt(&text)),
                "put quotes around a value, or spaces on both sides of the # of a comment",
            ),
        };
        Problem::new(line, cause).with_next(next)
    }
}

/// Reads a value. Returns it with the length of the text up to the next line.
fn value(text: &str) -> Result<(String, usize), ValueError> {
    let start = text.len() - text.trim_start_matches([' ', '\t', '\u{a0}']).len();
    let (value, length) = match text[start..].chars().next() {
        Some(quote @ ('\'' | '"')) => {
            let (value, length) = quoted(&text[start + 1..], quote)?;
            (value, start + 1 + length)
        }
        _ => return unquoted(text),
    };
    let line = text[length..].split('\n').next().unwrap_or_default();
    let after = line.trim();
    if !after.is_empty() && !after.starts_with('#') {
        return Err(ValueError::TrailingText(after.to_owned()));
    }
    Ok((value, (length + line.len() + 1).min(text.len())))
}

fn unquoted(text: &str) -> Result<(String, usize), ValueError> {
    let line = text.split('\n').next().unwrap_or_default();
    if let Some(after) = line.trim().strip_prefix('#').map(|after| after.trim_start_matches('#'))
        && !after.is_empty()
        && line.starts_with(char::is_whitespace) != after.starts_with(char::is_whitespace)
    {
        return Err(ValueError::Hash(line.trim().to_owned()));
    }
    let comment = line.match_indices('#').find(|(offset, _)| line[..*offset].ends_with(char::is_whitespace));
    let value = line[..comment.map_or(line.len(), |(offset, _)| offset)].trim();
    match value.match_indices('$').find_map(|(offset, _)| variable(&value[offset..])) {
        Some(variable) => Err(ValueError::Variable(variable)),
        None => Ok((value.to_owned(), (line.len() + 1).min(text.len()))),
    }
}

/// Reads up to the closing quote. Returns the value and the length of the text with the quote.
fn quoted(text: &str, quote: char) -> Result<(String, usize), ValueError> {
    let mut value = String::new();
    let mut characters = text.char_indices();
    while let Some((offset, character)) = characters.next() {
        match (character, quote) {
            _ if character == quote => return Ok((value, offset + 1)),
            ('\\', '"') => match characters.next() {
                Some((_, 'n' | 'r' | 't')) if matches!(text.as_bytes(), [b'A'..=b'Z', b':', b'\\', ..]) => {
                    return Err(ValueError::Backslash);
                }
                Some((_, 'n')) => value.push('\n'),
                Some((_, 'r')) => value.push('\r'),
                Some((_, 't')) => value.push('\t'),
                Some((_, same @ ('"' | '\\' | '$'))) => value.push(same),
                Some((_, other)) => value.extend(['\\', other]),
                None => break,
            },
            ('$', '"') => match variable(&text[offset..]) {
                Some(variable) => return Err(ValueError::Variable(variable)),
                None => value.push('$'),
            },
            ('\r', _) if text[offset..].starts_with("\r\n") => {}
            _ => value.push(character),
        }
    }
    Err(ValueError::UnclosedQuote(quote))
}

/// Returns the variable reference at the start of `text`: `$NAME`, `${…` or `$(…`.
fn variable(text: &str) -> Option<String> {
    let is_variable = |next: char| next.is_ascii_alphabetic() || "_{(".contains(next);
    text.strip_prefix('$')?
        .starts_with(is_variable)
        .then(|| text.split(['"', ' ', '\n']).next().unwrap_or_default().to_owned())
}
