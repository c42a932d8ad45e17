//! Reads a value of a `.env` file. Shells, Docker, systemd and the dotenv libraries each have their
//! own rules, so text that they read differently is an error or gets a warning.
//!
//! - Single quotes enclose plain text. Double quotes support the escapes `\n`, `\r`, `\t`, `\"`, `\$`
//!   and `\\`. A quoted value may span several lines. As in a shell, `'it'\''s'` contains a single quote.
//! - Outside single quotes, a backslash at the end of a line continues the value on the next line.
//! - In a Windows path, such as `"c:\new\table"` or `C:\temp\`, backslashes are plain text.
//! - As in a shell, `#` begins a comment only after whitespace, so `COLOR=#ff0000` has a value.
//!   `COLOR= #ff0000` and `COLOR=# red` are errors.
//! - `$NAME` is an error, unless single quotes or a backslash mark it as plain text, or `--variables` decides.
//! - `NAME=VALUE; export NAME`, as `ssh-agent` writes it, is one assignment. Other shell syntax is an
//!   error. A semicolon alone is plain text, as in `DSN=host=db;port=5432`.

use super::name_and_rest;
use super::variables::Variables;
use crate::formats::import::{Problem, excerpt};

/// A value, and where it ends.
pub(crate) struct Value {
    pub(crate) text: String,
    /// The length of the input up to the next assignment or comment.
    pub(super) length: usize,
    pub(super) guess: Option<Guess>,
}

/// A reading that is very likely meant, although some programs disagree.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Guess {
    /// The next line continues the value, although it looks like an assignment.
    Continuation,
    /// `\n`, `\r` or `\t` is part of a path.
    WindowsPath,
    /// A `#` begins a comment, although a shell would find it between quotes.
    HashInQuotes,
}

impl Guess {
    pub(super) fn describe(self, name: &str) -> String {
        let name = excerpt(name);
        match self {
            Guess::Continuation => format!(
                "a backslash continues the value of `{name}` on the next line; if the backslash belongs to the value, put single quotes around the value"
            ),
            Guess::HashInQuotes => format!(
                "the value of `{name}` ends at a # that is between quotes; if the rest belongs to it, put single quotes around the whole value"
            ),
            Guess::WindowsPath => {
                format!("the value of `{name}` is read as a Windows path, so its backslashes do not begin escapes")
            }
        }
    }
}

/// An error in a value.
pub(super) enum ValueError {
    /// The quote is not closed.
    UnclosedQuote(char),
    /// There is text after the closing quote.
    TrailingText(String),
    /// The value contains text that may be a variable reference.
    Variable(String),
    /// A reference is a command, or uses a feature of the shell other than a default.
    Unexpandable(String),
    /// The variable with this name has no value.
    Unset(String),
    /// The variables of the file expand to too much text.
    ExpandsTooFar,
    /// The value begins with a `#` that may start a comment.
    Hash(String),
    /// A backslash may be plain text or begin an escape.
    Backslash,
    /// A shell would not read the value as plain text.
    ShellSyntax(String),
}

impl ValueError {
    pub(super) fn problem(self, line: u64, name: &str) -> Problem {
        let name = excerpt(name);
        let (cause, next) = match self {
            ValueError::UnclosedQuote(quote) => (
                format!("the value of `{name}` has no closing {quote}"),
                "close the quote; if the value contains a quote, enclose it in the other kind of quotes",
            ),
            ValueError::TrailingText(text) => (
                format!("`{text}` follows the closing quote of the value of `{name}`"),
                "put quotes around the whole value, or # before a comment",
            ),
            ValueError::Variable(text) => (
                format!("`{text}` in the value of `{name}` may be a variable or plain text"),
                "--variables keep or --variables expand, or put single quotes around plain text",
            ),
            ValueError::Unexpandable(text) => (
                format!("`{text}` in the value of `{name}` cannot be expanded"),
                "write $NAME, ${NAME} or ${NAME:-DEFAULT}, or put single quotes around plain text",
            ),
            ValueError::Unset(variable) => (
                format!("`{variable}` in the value of `{name}` is set neither above nor in the environment"),
                "set it, give it a default with ${NAME:-DEFAULT}, or pass --variables keep",
            ),
            ValueError::ExpandsTooFar => (
                format!("the variables up to `{name}` expand to more than 41 MiB"),
                "split the file, or pass --variables keep",
            ),
            ValueError::Backslash => (
                format!("a backslash in the value of `{name}` may be plain text or begin an escape"),
                "put single quotes around plain text, such as a path",
            ),
            ValueError::Hash(text) => (
                format!("`{text}` may be the value of `{name}` or a comment"),
                "put quotes around a value, or spaces on both sides of the # of a comment",
            ),
            ValueError::ShellSyntax(text) => (
                format!("`{text}` may be the value of `{name}` or shell syntax"),
                "write one assignment on each line, and put single quotes around plain text",
            ),
        };
        Problem::new(line, cause).with_next(next)
    }
}

/// Reads the value at the start of `text`. `is_exported` says whether the line begins with `export`.
pub(super) fn read(text: &str, name: &str, is_exported: bool, variables: &Variables) -> Result<Value, ValueError> {
    let trimmed = text.trim_start_matches([' ', '\t', '\u{a0}']);
    let value = match trimmed.split_at_checked(1) {
        Some(("'", rest)) => single_quoted(rest)?,
        Some(("\"", rest)) if is_windows_path(rest) => quoted_path(rest, variables)?,
        Some(("\"", rest)) => with_escapes(rest, variables)?,
        _ => return unquoted(text, name, is_exported, variables),
    };
    let end = text.len() - trimmed.len() + 1 + value.length;
    let line = first_line(&text[end..]);
    let after = without_export(line.split('#').next().unwrap_or_default().trim(), name);
    if !after.is_empty() && after != ";" {
        return Err(ValueError::TrailingText(excerpt(line.trim())));
    }
    Ok(Value { length: end + line.len(), ..value })
}

fn unquoted(text: &str, name: &str, is_exported: bool, variables: &Variables) -> Result<Value, ValueError> {
    let line = first_line(text);
    if let Some(after) = line.trim().strip_prefix('#').map(|after| after.trim_start_matches('#'))
        && !after.is_empty()
        && line.starts_with(char::is_whitespace) != after.starts_with(char::is_whitespace)
    {
        return Err(ValueError::Hash(excerpt(line.trim())));
    }
    let joined = join_lines(text)?;
    let (before, comment) = joined.text.split_at(without_comment(&joined.text).len());
    let is_cut = ['"', '\''].into_iter().any(|quote| before.matches(quote).count() % 2 == 1 && comment.contains(quote));
    let guess = if is_cut { Some(Guess::HashInQuotes) } else { joined.guess };
    let value = without_export(before.trim(), name);
    let text = variables.substitute(value)?;
    if is_shell_syntax(value, is_exported) {
        return Err(ValueError::ShellSyntax(excerpt(value)));
    }
    Ok(Value { text, guess, ..joined })
}

/// Reads a line, and the lines on which a backslash continues it.
fn join_lines(text: &str) -> Result<Value, ValueError> {
    let mut value = Value { text: String::new(), length: 0, guess: None };
    let is_path = is_windows_path(text.trim_start_matches([' ', '\t']));
    loop {
        let line = first_line(&text[value.length..]);
        value.length += line.len();
        let next = first_line(&text[value.length..]).trim();
        let start = without_comment(line).trim_end_matches(['\r', '\n']).strip_suffix('\\');
        let Some(start) = start.filter(|start| !is_path && !start.ends_with('\\') && !next.is_empty()) else {
            value.text.push_str(line);
            return Ok(value);
        };
        // In `logs\app\`, the last backslash is probably plain text like the first.
        if start.contains('\\') || next.starts_with('#') {
            return Err(ValueError::Backslash);
        }
        if name_and_rest(next).is_some() {
            value.guess = Some(Guess::Continuation);
        }
        value.text.push_str(start);
    }
}

/// Reads plain text and its closing quote.
fn verbatim(text: &str, quote: char) -> Result<Value, ValueError> {
    let (inside, _) = text.split_once(quote).ok_or(ValueError::UnclosedQuote(quote))?;
    Ok(Value { text: inside.replace("\r\n", "\n"), length: inside.len() + 1, guess: None })
}

/// Reads text in single quotes, with the two joints that `export` writes.
fn single_quoted(text: &str) -> Result<Value, ValueError> {
    let mut value = verbatim(text, '\'')?;
    loop {
        let rest = &text[value.length..];
        let (joint, meaning) = if rest.starts_with(r"\''") {
            (3, "'")
        } else if value.text.ends_with('\r') && rest.starts_with("'\n") {
            (1, "")
        } else {
            return Ok(value);
        };
        let part = verbatim(&rest[joint..], '\'')?;
        value.text.extend([meaning, &part.text]);
        value.length += joint + part.length;
    }
}

/// Reads a Windows path and its closing double quote.
fn quoted_path(text: &str, variables: &Variables) -> Result<Value, ValueError> {
    let path = verbatim(text, '"')?;
    let text = variables.substitute(&path.text)?;
    let is_escape = |name: &&str| name.starts_with(['n', 'r', 't']);
    let names = path.text.trim_start_matches('\\');
    let mut escapes = names.split('\\').skip(1).filter(is_escape).peekable();
    let guess = escapes.peek().map(|_| Guess::WindowsPath);
    // `"a:\n  b"` is more likely text, and in `"C:\a\\b"` the second backslash may be escaped.
    let is_text = escapes.any(|name| !name[1..].starts_with(char::is_alphanumeric));
    if is_text || names.contains(r"\\") {
        return Err(ValueError::Backslash);
    }
    Ok(Value { text, guess, ..path })
}

/// Reads text with escapes, and its closing double quote.
fn with_escapes(text: &str, variables: &Variables) -> Result<Value, ValueError> {
    let mut value = String::new();
    let mut has_control_escape = false;
    // Such a backslash shows that the author did not think of escapes.
    let mut has_plain_backslash = false;
    let mut characters = text.char_indices();
    while let Some((offset, character)) = characters.next() {
        match character {
            '"' if has_control_escape && has_plain_backslash => return Err(ValueError::Backslash),
            '"' => return Ok(Value { text: value, length: offset + 1, guess: None }),
            '\\' => match characters.next() {
                Some((_, letter @ ('n' | 'r' | 't'))) => {
                    has_control_escape = true;
                    has_plain_backslash |=
                        ends_with_drive(&value) && characters.as_str().starts_with(char::is_alphanumeric);
                    value.push(match letter {
                        'n' => '\n',
                        'r' => '\r',
                        _ => '\t',
                    });
                }
                Some((_, same @ ('"' | '\\' | '$'))) => value.push(same),
                Some((_, '\n')) => {}
                Some((_, '\r')) if characters.as_str().starts_with('\n') => drop(characters.next()),
                Some((_, other)) => {
                    has_plain_backslash = true;
                    value.extend(['\\', other]);
                }
                None => break,
            },
            '$' => {
                let end = offset + variables.append_reference(&text[offset..], &mut value)?;
                while characters.offset() < end {
                    characters.next();
                }
            }
            '\r' if characters.as_str().starts_with('\n') => {}
            _ => value.push(character),
        }
    }
    Err(ValueError::UnclosedQuote('"'))
}

/// Returns whether `text` begins with a drive, `.`, `..`, `%NAME%` or `\\server`, and a single backslash.
fn is_windows_path(text: &str) -> bool {
    let server = text.strip_prefix(r"\\");
    let text = server.unwrap_or(text);
    let is_in_root = |character: char| character.is_alphanumeric() || "-_.:%".contains(character);
    let rest = text.trim_start_matches(is_in_root);
    let root = &text[..text.len() - rest.len()];
    let is_root = match root.as_bytes() {
        [_, _, ..] if server.is_some() => true,
        [letter, b':'] => letter.is_ascii_alphabetic(),
        b"." | b".." | [b'%', _, .., b'%'] => true,
        _ => false,
    };
    is_root && rest.starts_with('\\') && !rest.starts_with(r"\\")
}

/// Returns whether `text` ends with a drive, as `-Dhome=c:` does.
fn ends_with_drive(text: &str) -> bool {
    let before = text.strip_suffix(':').and_then(|text| text.strip_suffix(|it: char| it.is_ascii_alphabetic()));
    before.is_some_and(|before| !before.ends_with(char::is_alphanumeric))
}

fn is_shell_syntax(value: &str, is_exported: bool) -> bool {
    let has_command = value.split([';', '&']).skip(1).any(|command| command.trim_start().starts_with("export "));
    let has_assignment = || value.split_whitespace().skip(1).any(|word| name_and_rest(word).is_some());
    has_command
        || value.starts_with("$'")
        || (value.starts_with('`') && value[1..].ends_with('`'))
        || value.contains(r"\ ")
        || (is_exported && (value.ends_with(';') || has_assignment()))
}

/// Removes `; export NAME` from the end of a trimmed value.
fn without_export<'a>(value: &'a str, name: &str) -> &'a str {
    match value.strip_suffix(';').unwrap_or(value).rsplit_once(';') {
        Some((start, command)) if command.split_whitespace().eq(["export", name]) => start.trim_end(),
        _ => value,
    }
}

fn without_comment(line: &str) -> &str {
    let comment = line.match_indices('#').find(|(offset, _)| line[..*offset].ends_with(char::is_whitespace));
    comment.map_or(line, |(offset, _)| &line[..offset])
}

/// Returns the first line with its line break.
fn first_line(text: &str) -> &str {
    text.find('\n').map_or(text, |end| &text[..=end])
}
