//! JSON: an object of keys and values, or a sequence or an array of key-value pairs.
//!
//! ```text
//! {"color": "green", "port": 8080}
//! [{"key": "color", "value": "green"}, {"key": "port", "value": 8080, "ttl": "60s"}]
//! [["color", "green"], ["port", 8080]]
//! ```
//!
//! An object with a field `key` or `value`, or with both fields in any letter case, is a single
//! key-value pair. In any other object, each field is a key-value pair, unless the object looks like
//! a record ([`reject_unknown_records`]). Numbers, `true` and `false` are stored as they are written.
//!
//! A nested object or array is an error because it is ambiguous: it could be stored as JSON text,
//! or as one key per field.

use super::pair::{Fields, Pair};
use super::{Problem, excerpt};
use serde::de::{Deserialize, Deserializer, MapAccess, Visitor};
use serde_json::value::RawValue;
use std::collections::BTreeSet;
use std::fmt;

/// The fields of an object in their order, each with its JSON text.
pub(super) struct Object<'a>(pub(super) Vec<(String, &'a RawValue)>);

impl<'de: 'a, 'a> Deserialize<'de> for Object<'a> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Object<'a>, D::Error> {
        struct Fields;
        impl<'de> Visitor<'de> for Fields {
            type Value = Object<'de>;

            fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.write_str("a JSON object")
            }

            fn visit_map<M: MapAccess<'de>>(self, mut map: M) -> Result<Object<'de>, M::Error> {
                let mut fields = Vec::new();
                while let Some(field) = map.next_entry()? {
                    fields.push(field);
                }
                Ok(Object(fields))
            }
        }
        deserializer.deserialize_map(Fields)
    }
}

impl<'a> Object<'a> {
    pub(super) fn field(&self, name: &str) -> Option<&'a RawValue> {
        self.0.iter().find_map(|(known, value)| (known == name).then_some(*value))
    }

    pub(super) fn has_field_in_any_case(&self, name: &str) -> bool {
        self.0.iter().any(|(known, _)| known.eq_ignore_ascii_case(name))
    }

    /// Returns whether this object is a single key-value pair rather than a collection of them.
    pub(super) fn is_pair(&self) -> bool {
        let has = |names: [&str; 2]| names.iter().any(|name| self.has_field_in_any_case(name));
        // `KEY` alone is a common name for a setting.
        self.0.iter().any(|(name, _)| Fields::is_key_or_value(name))
            || (has(["key", "key_base64"]) && has(["value", "value_base64"]))
    }

    pub(super) fn into_pair(self, ignored: &mut BTreeSet<String>) -> Result<Pair, String> {
        let mut fields = Fields::default();
        for (name, value) in self.0 {
            fields.set(&name, || scalar(value).map_err(|problem| format!("{name} is {problem}")), ignored)?;
        }
        fields.pair()
    }
}

/// Returns the text of a string, number or boolean, or `None` for null.
pub(super) fn scalar(value: &RawValue) -> Result<Option<String>, String> {
    match value.get().as_bytes() {
        [b'"', ..] => {
            serde_json::from_str(value.get()).map(Some).map_err(|cause| format!("not a valid string: {cause}"))
        }
        [b'{', ..] => Err("an object".to_owned()),
        [b'[', ..] => Err("an array".to_owned()),
        b"null" => Ok(None),
        _ => Ok(Some(value.get().to_owned())),
    }
}

/// The values of a file with their line numbers. The elements of a top-level array count as values.
pub(super) struct Document<'a> {
    pub(super) values: Vec<(u64, &'a RawValue)>,
    is_array: bool,
}

impl<'a> Document<'a> {
    pub(super) fn parse(text: &'a str) -> Result<Document<'a>, Problem> {
        let mut lines = Lines { text, offset: 0, line: 1 };
        let mut values = Vec::new();
        for value in serde_json::Deserializer::from_str(text).into_iter::<&RawValue>() {
            let value = value.map_err(|error| invalid_json(&error))?;
            match serde_json::from_str::<Vec<&RawValue>>(value.get()) {
                Ok(inner) => values.extend(inner.into_iter().map(|value| (lines.of(value), value))),
                Err(_not_an_array) => values.push((lines.of(value), value)),
            }
        }
        Ok(Document { values, is_array: text.trim_start().starts_with('[') })
    }

    /// Returns the first value if it is an object.
    pub(super) fn first_object(&self) -> Option<Object<'a>> {
        self.values.first().and_then(|(_, value)| serde_json::from_str(value.get()).ok())
    }
}

fn invalid_json(error: &serde_json::Error) -> Problem {
    let message = error.to_string();
    let message = message.rsplit_once(" at line ").map_or(message.as_str(), |(message, _)| message);
    Problem::new(error.line() as u64, format!("invalid JSON at column {}: {message}", error.column()))
}

/// Finds the line numbers of values, which must be requested in document order.
struct Lines<'a> {
    text: &'a str,
    offset: usize,
    line: u64,
}

impl Lines<'_> {
    /// Returns the number of the line on which `part` begins.
    fn of(&mut self, part: &RawValue) -> u64 {
        let offset = part.get().as_ptr().addr() - self.text.as_ptr().addr();
        self.line += self.text.as_bytes()[self.offset..offset].iter().filter(|byte| **byte == b'\n').count() as u64;
        self.offset = offset;
        self.line
    }
}

const PAIRS: &str = "[{\"key\": \"color\", \"value\": \"green\"}], or {\"color\": \"green\"}";

/// Rejects records whose fields are not `key` and `value`, such as `{"name": "a", "text": "1"}`.
/// They would otherwise be imported with their field names as keys.
///
/// An object is a record if it shares a field name with an earlier object, if the file also has
/// key-value pairs, or if it has several fields and is an item of an array or of a file that is
/// named like NDJSON.
pub(super) fn reject_unknown_records(document: &Document<'_>, is_named_ndjson: bool) -> Result<(), Problem> {
    if let Some((line, first)) = document.values.first()
        && let Ok([key, value]) = serde_json::from_str::<[String; 2]>(first.get())
        && key.eq_ignore_ascii_case("key")
        && value.eq_ignore_ascii_case("value")
    {
        return Err(Problem::new(*line, format!("`{}` may be a header or a key-value pair", excerpt(first.get())))
            .with_next("remove the header, or pass --format json to import it as a key"));
    }
    let objects = || {
        let values = document.values.iter();
        values.filter_map(|(line, value)| Some((*line, serde_json::from_str::<Object<'_>>(value.get()).ok()?)))
    };
    let is_list = document.is_array || is_named_ndjson;
    if !is_list && document.values.len() == 1 {
        return Ok(());
    }
    let has_pairs = objects().any(|(_, object)| object.is_pair());
    let mut seen = BTreeSet::new();
    for (line, object) in objects().filter(|(_, object)| !object.is_pair()) {
        let names: Vec<String> = object.0.into_iter().map(|(name, _)| name).collect();
        let is_repeated = names.iter().any(|name| seen.contains(name));
        if is_repeated || (has_pairs && !names.is_empty()) || (is_list && names.len() > 1) {
            let cause = format!("a record with the fields {} has no `key` and `value`", excerpt(&names.join(", ")));
            return Err(Problem::new(line, cause)
                .with_next("rename the fields to key and value, or pass --format json to import each field as a key"));
        }
        seen.extend(names);
    }
    Ok(())
}

/// Returns the key-value pairs of a JSON file in one of the formats above.
pub(super) fn pairs(document: Document<'_>, ignored: &mut BTreeSet<String>) -> Result<Vec<(u64, Pair)>, Problem> {
    let mut pairs = Vec::new();
    for (line, value) in document.values {
        if let Ok(object) = serde_json::from_str::<Object<'_>>(value.get()) {
            if object.is_pair() {
                pairs.push((line, object.into_pair(ignored).map_err(|problem| Problem::new(line, problem))?));
            } else {
                let mut lines = Lines { text: value.get(), offset: 0, line };
                for (key, value) in object.0 {
                    pairs.push((lines.of(value), pair(lines.line, key, value)?));
                }
            }
        } else if let Ok([key, value]) = serde_json::from_str::<[&RawValue; 2]>(value.get())
            && let Ok(Some(key)) = scalar(key)
        {
            pairs.push((line, pair(line, key, value)?));
        } else {
            return Err(
                Problem::new(line, format!("`{}` is not a key-value pair", excerpt(value.get()))).with_next(PAIRS)
            );
        }
    }
    Ok(pairs)
}

fn pair(line: u64, key: String, value: &RawValue) -> Result<Pair, Problem> {
    let of_key = |problem: &str| Problem::new(line, format!("the value of `{}` is {problem}", excerpt(&key)));
    let text = match scalar(value) {
        Ok(Some(text)) => text,
        Ok(None) => return Err(of_key("null").with_next("\"\" for an empty value, or remove the key")),
        Err(problem) => {
            return Err(
                of_key(&problem).with_next("write the JSON text as a string, or use one key for each of its fields")
            );
        }
    };
    Pair::new(key, text).map_err(|problem| Problem::new(line, problem))
}
