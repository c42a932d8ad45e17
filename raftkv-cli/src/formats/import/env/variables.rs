//! What `$NAME` means in a value of a `.env` file.

use super::value::ValueError;
use crate::formats::import::{TEXT_BYTES_MAX, excerpt};
use clap::ValueEnum;
use std::cell::Cell;
use std::collections::HashMap;

/// The choices of `--variables`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub(crate) enum VariableMode {
    Keep,
    Expand,
}

/// The variables that the earlier lines of a file have assigned.
pub(crate) struct Variables {
    mode: Option<VariableMode>,
    assigned: HashMap<String, String>,
    /// Each line could double the size of a value, so all expansions share one limit.
    expanded_bytes: Cell<u64>,
}

impl Variables {
    pub(super) fn new(mode: Option<VariableMode>) -> Variables {
        Variables { mode, assigned: HashMap::new(), expanded_bytes: Cell::new(0) }
    }

    pub(super) fn assign(&mut self, name: &str, value: &str) {
        if self.mode == Some(VariableMode::Expand) {
            self.define(name, value);
        }
    }

    /// Sets a variable that is expanded even without a mode.
    pub(crate) fn define(&mut self, name: &str, value: &str) {
        self.assigned.insert(name.to_owned(), value.to_owned());
    }

    /// Replaces every reference in a text that has no escapes.
    pub(super) fn substitute(&self, text: &str) -> Result<String, ValueError> {
        let mut result = String::new();
        let mut rest = text;
        while let Some(offset) = rest.find('$') {
            result.push_str(&rest[..offset]);
            rest = &rest[offset..];
            if self.mode == Some(VariableMode::Expand) && result.ends_with('\\') {
                return Err(ValueError::Backslash);
            }
            rest = &rest[self.append_reference(rest, &mut result)?..];
        }
        Ok(result + rest)
    }

    /// Appends the meaning of the `$` at the start of `text`, and returns the number of bytes that it covers.
    pub(super) fn append_reference(&self, text: &str, result: &mut String) -> Result<usize, ValueError> {
        let shown = || excerpt(text.split(['"', ' ', '\n']).next().unwrap_or_default());
        let rest = &text[1..];
        let is_reference = rest.starts_with(|next: char| next.is_ascii_alphabetic() || "_{(".contains(next));
        if !is_reference || self.mode == Some(VariableMode::Keep) {
            result.push('$');
            return Ok(1);
        }
        let reference = parse_reference(rest);
        if self.mode.is_none() && !reference.is_some_and(|(name, ..)| self.assigned.contains_key(name)) {
            return Err(ValueError::Variable(shown()));
        }
        let (name, default, length) = reference.ok_or_else(|| ValueError::Unexpandable(shown()))?;
        let value = self.assigned.get(name).cloned().or_else(|| std::env::var(name).ok());
        let value = match default {
            Some(default) => value.filter(|value| !value.is_empty()).unwrap_or_else(|| default.to_owned()),
            None => value.ok_or_else(|| ValueError::Unset(excerpt(name)))?,
        };
        self.expanded_bytes.set(self.expanded_bytes.get() + value.len() as u64);
        if self.expanded_bytes.get() > TEXT_BYTES_MAX {
            return Err(ValueError::ExpandsTooFar);
        }
        result.push_str(&value);
        Ok(1 + length)
    }
}

/// Parses `NAME`, `{NAME}` or `{NAME:-DEFAULT}`. Returns the name, the default and the length.
fn parse_reference(text: &str) -> Option<(&str, Option<&str>, usize)> {
    let is_in_name = |character: char| character.is_ascii_alphanumeric() || character == '_';
    let Some(braced) = text.strip_prefix('{') else {
        let name = text.split(|character| !is_in_name(character)).next()?;
        return (!name.is_empty()).then_some((name, None, name.len()));
    };
    let (inside, _) = braced.split_once('}')?;
    let (name, default) = inside.split_once(":-").map_or((inside, None), |(name, default)| (name, Some(default)));
    let is_plain = !name.is_empty() && name.chars().all(is_in_name) && !inside.contains(['$', '"', '\'', '\\', '\n']);
    is_plain.then_some((name, default, inside.len() + 2))
}
