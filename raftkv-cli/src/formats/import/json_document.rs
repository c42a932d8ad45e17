//! Walks through JSON text without building a tree.
//!
//! A parsed value needs many times the memory of its text: a field such as `"a":1` would take more
//! than 70 bytes. The types here therefore refer to text that has been validated, and scan it again
//! for each question.

use super::{Problem, TEXT_BYTES_MAX};
use serde::Deserialize;
use serde_json::Deserializer;
use serde_json::value::RawValue;
use std::borrow::Cow;
use std::iter::from_fn;

/// A file with any number of JSON values.
#[derive(Clone, Copy)]
pub(super) struct Document<'a> {
    text: &'a str,
}

impl<'a> Document<'a> {
    pub(super) fn parse(text: &'a str) -> Result<Document<'a>, Problem> {
        for value in Deserializer::from_str(text).into_iter::<&RawValue>() {
            value.map_err(|error| invalid_json(&error))?;
        }
        Ok(Document { text })
    }

    pub(super) fn is_array(self) -> bool {
        self.text.trim_start().starts_with('[')
    }

    /// Returns the values with their line numbers. The items of a top-level array count as values.
    pub(super) fn values(self) -> impl Iterator<Item = (u64, &'a RawValue)> {
        let mut lines = Lines::new(self.text, 1);
        let mut rest = self.text;
        let mut is_in_array = false;
        from_fn(move || {
            while let Some(after) = skip_separators(rest).strip_prefix(if is_in_array { ']' } else { '[' }) {
                rest = after;
                is_in_array = !is_in_array;
            }
            next_value(&mut rest).map(|value| (lines.of(value), value))
        })
    }

    /// Returns the first value if it is an object.
    pub(super) fn first_object(self) -> Option<Object<'a>> {
        self.values().next().and_then(|(_, value)| Object::of(value))
    }
}

/// A JSON object.
#[derive(Clone, Copy)]
pub(super) struct Object<'a> {
    /// The text after the opening brace.
    body: &'a str,
}

impl<'a> Object<'a> {
    pub(super) fn of(value: &'a RawValue) -> Option<Object<'a>> {
        value.get().strip_prefix('{').map(|body| Object { body })
    }

    pub(super) fn parse(text: &'a str) -> Result<Object<'a>, String> {
        let value = serde_json::from_str(text).map_err(|cause| format!("not a JSON object: {cause}"))?;
        Object::of(value).ok_or_else(|| "not a JSON object".to_owned())
    }

    /// Returns the JSON text of each name and value, in the order of the file.
    pub(super) fn raw_fields(self) -> impl Iterator<Item = (&'a RawValue, &'a RawValue)> {
        let mut rest = self.body;
        from_fn(move || Some((next_value(&mut rest)?, next_value(&mut rest)?)))
    }

    /// Returns the names and values. A name with an invalid escape keeps its quotes, so it equals no
    /// known name.
    pub(super) fn fields(self) -> impl Iterator<Item = (Cow<'a, str>, &'a RawValue)> {
        let decode = |name: &'a str| {
            if name.contains('\\') {
                serde_json::from_str(name).map_or(Cow::Borrowed(name), Cow::Owned)
            } else {
                Cow::Borrowed(&name[1..name.len() - 1])
            }
        };
        self.raw_fields().map(move |(name, value)| (decode(name.get()), value))
    }

    pub(super) fn names(self) -> impl Iterator<Item = Cow<'a, str>> {
        self.fields().map(|(name, _)| name)
    }

    pub(super) fn field(self, name: &str) -> Option<&'a RawValue> {
        self.fields().find_map(|(known, value)| (known == name).then_some(value))
    }

    pub(super) fn has_field_in_any_case(self, name: &str) -> bool {
        self.names().any(|known| known.eq_ignore_ascii_case(name))
    }
}

/// Returns the items of an array, or `None` for any other value.
pub(super) fn items(value: &RawValue) -> Option<impl Iterator<Item = &RawValue>> {
    let mut rest = value.get().strip_prefix('[')?;
    Some(from_fn(move || next_value(&mut rest)))
}

/// Returns the text of a string, number or boolean, or `None` for null.
pub(super) fn scalar(value: &RawValue) -> Result<Option<String>, String> {
    let text = match value.get().as_bytes() {
        [b'"', ..] => serde_json::from_str(value.get()).map_err(|cause| format!("not a valid string: {cause}"))?,
        [b'{', ..] => return Err("an object".to_owned()),
        [b'[', ..] => return Err("an array".to_owned()),
        b"null" => return Ok(None),
        _ => value.get().to_owned(),
    };
    if text.len() as u64 > TEXT_BYTES_MAX {
        return Err(format!("longer than {TEXT_BYTES_MAX} bytes, and no cluster accepts such a value"));
    }
    Ok(Some(text))
}

/// Finds the line numbers of values, which must be requested in document order.
pub(super) struct Lines<'a> {
    text: &'a str,
    offset: usize,
    line: u64,
}

impl<'a> Lines<'a> {
    pub(super) fn new(text: &'a str, first_line: u64) -> Lines<'a> {
        Lines { text, offset: 0, line: first_line }
    }

    /// Returns the number of the line on which `part` begins.
    pub(super) fn of(&mut self, part: &RawValue) -> u64 {
        let offset = part.get().as_ptr().addr() - self.text.as_ptr().addr();
        self.line += self.text.as_bytes()[self.offset..offset].iter().filter(|byte| **byte == b'\n').count() as u64;
        self.offset = offset;
        self.line
    }
}

/// Removes the next value from valid JSON. Returns `None` at the end of an array, an object or the
/// text.
fn next_value<'a>(rest: &mut &'a str) -> Option<&'a RawValue> {
    let text = skip_separators(rest);
    if matches!(text.as_bytes(), [] | [b']' | b'}', ..]) {
        return None;
    }
    let value = <&RawValue>::deserialize(&mut Deserializer::from_str(text)).expect("the text has been validated");
    *rest = &text[value.get().len()..];
    Some(value)
}

fn skip_separators(text: &str) -> &str {
    let is_separator = |byte: &u8| matches!(byte, b' ' | b'\t' | b'\r' | b'\n' | b',' | b':');
    &text[text.bytes().take_while(is_separator).count()..]
}

fn invalid_json(error: &serde_json::Error) -> Problem {
    let message = error.to_string();
    let message = message.rsplit_once(" at line ").map_or(message.as_str(), |(message, _)| message);
    Problem::new(error.line() as u64, format!("invalid JSON at column {}: {message}", error.column()))
}
