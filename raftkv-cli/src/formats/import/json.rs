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
//! or as one key per field. With `--flatten`, [`super::nested`] reads the file instead.

use super::json_document::{Document, Lines, Object, items, scalar};
use super::pair::{Fields, Pair};
use super::{PairSink, Problem, excerpt};
use serde_json::value::RawValue;
use std::collections::{BTreeSet, HashSet};
use xxhash_rust::xxh3::xxh3_64;

/// The number of field names that are remembered to recognize records, which repeat their names
/// from the start.
const NAMES_MAX: usize = 65_536;
/// The number of field names that are enough to fill an excerpt.
const SHOWN_NAMES_MAX: usize = 20;
const PAIRS: &str = "[{\"key\": \"color\", \"value\": \"green\"}], or {\"color\": \"green\"}";

/// Rejects records whose fields are not `key` and `value`, such as `{"name": "a", "text": "1"}`.
/// They would otherwise be imported with their field names as keys.
///
/// An object is a record if it shares a field name with an earlier object, if the file also has
/// key-value pairs, or if it has several fields and is an item of an array or of a file that is
/// named like NDJSON.
pub(super) fn reject_unknown_records(document: Document<'_>, is_named_ndjson: bool) -> Result<(), Problem> {
    let is_text = |value, text: &str| scalar(value).is_ok_and(|it| it.is_some_and(|it| it.eq_ignore_ascii_case(text)));
    if let Some((line, first)) = document.values().next()
        && two_items(first).is_some_and(|[key, value]| is_text(key, "key") && is_text(value, "value"))
    {
        return Err(Problem::new(line, format!("`{}` may be a header or a key-value pair", excerpt(first.get())))
            .with_next("remove the header, or pass --format json to import it as a key"));
    }
    let objects = || document.values().filter_map(|(line, value)| Some((line, Object::of(value)?)));
    let is_list = document.is_array() || is_named_ndjson;
    if !is_list && document.values().nth(1).is_none() {
        return Ok(());
    }
    let has_pairs = objects().any(|(_, object)| is_pair(object));
    let mut seen = HashSet::new();
    for (line, object) in objects().filter(|(_, object)| !is_pair(*object)) {
        let hashes = || object.names().map(|name| xxh3_64(name.as_bytes()));
        let count = object.names().take(2).count();
        if (has_pairs && count > 0) || (is_list && count > 1) || hashes().any(|hash| seen.contains(&hash)) {
            let names: Vec<_> = object.names().take(SHOWN_NAMES_MAX).collect();
            let cause = format!("a record with the fields {} has no `key` and `value`", excerpt(&names.join(", ")));
            return Err(Problem::new(line, cause)
                .with_next("rename the fields to key and value, or pass --format json to import each field as a key"));
        }
        seen.extend(hashes().take(NAMES_MAX - seen.len()));
    }
    Ok(())
}

/// Passes the key-value pairs of a JSON file in one of the formats above to `take`.
pub(super) fn read(document: Document<'_>, take: PairSink<'_>, ignored: &mut BTreeSet<String>) -> Result<(), Problem> {
    for (line, value) in document.values() {
        let pair = match Object::of(value) {
            Some(object) if is_pair(object) => pair_of(object, ignored).map_err(|cause| Problem::new(line, cause))?,
            Some(object) => {
                let mut lines = Lines::new(value.get(), line);
                for (name, value) in object.raw_fields() {
                    let line = lines.of(value);
                    let key = scalar(name).map_err(|problem| Problem::new(line, format!("a key is {problem}")))?;
                    if !take(line, pair(line, key.unwrap_or_default(), value)?) {
                        return Ok(());
                    }
                }
                continue;
            }
            None => {
                let parts = two_items(value).and_then(|[key, value]| Some((scalar(key).ok()??, value)));
                let (key, value) = parts.ok_or_else(|| {
                    Problem::new(line, format!("`{}` is not a key-value pair", excerpt(value.get()))).with_next(PAIRS)
                })?;
                pair(line, key, value)?
            }
        };
        if !take(line, pair) {
            break;
        }
    }
    Ok(())
}

/// Returns whether an object is a single key-value pair rather than a collection of them.
pub(super) fn is_pair(object: Object<'_>) -> bool {
    let mut has_key = false;
    let mut has_value = false;
    object.names().any(|name| {
        has_key |= name.eq_ignore_ascii_case("key") || name.eq_ignore_ascii_case("key_base64");
        has_value |= name.eq_ignore_ascii_case("value") || name.eq_ignore_ascii_case("value_base64");
        // `KEY` alone is a common name for a setting.
        Fields::is_key_or_value(&name) || (has_key && has_value)
    })
}

/// Reads an object that is a single key-value pair.
pub(super) fn pair_of(object: Object<'_>, ignored: &mut BTreeSet<String>) -> Result<Pair, String> {
    let mut fields = Fields::default();
    for (name, value) in object.fields() {
        fields.set(&name, || scalar(value).map_err(|problem| format!("{name} is {problem}")), ignored)?;
    }
    fields.pair()
}

fn two_items(value: &RawValue) -> Option<[&RawValue; 2]> {
    let mut items = items(value)?;
    let both = [items.next()?, items.next()?];
    items.next().is_none().then_some(both)
}

fn pair(line: u64, key: String, value: &RawValue) -> Result<Pair, Problem> {
    let of_key = |problem: &str| Problem::new(line, format!("the value of `{}` is {problem}", excerpt(&key)));
    let text = match scalar(value) {
        Ok(Some(text)) => text,
        Ok(None) => return Err(of_key("null").with_next("\"\" for an empty value, or remove the key")),
        Err(problem) if !value.get().starts_with(['{', '[']) => return Err(of_key(&problem)),
        Err(problem) => {
            return Err(of_key(&problem).with_next(
                "--flatten, which imports one key for each of its fields, or write the JSON text as a string",
            ));
        }
    };
    Pair::new(key, text).map_err(|problem| Problem::new(line, problem))
}
