//! The output of `consul kv export`, and of Consul's HTTP API with `?recurse`.
//!
//! ```text
//! [{"key": "color", "flags": 0, "value": "Z3JlZW4="}]
//! [{"LockIndex": 0, "Key": "color", "Flags": 0, "Value": "Z3JlZW4=", "ModifyIndex": 4}]
//! ```
//!
//! Values are base64. The API writes null for an empty value.

use super::json::{Document, Object, scalar};
use super::pair::{Pair, base64};
use super::{Problem, excerpt};
use std::collections::BTreeSet;

pub(super) fn is_format_of(document: &Document<'_>) -> bool {
    let names = ["key", "flags", "value"];
    document.first_object().is_some_and(|object| names.iter().all(|name| object.has_field_in_any_case(name)))
}

pub(super) fn pairs(document: Document<'_>, ignored: &mut BTreeSet<String>) -> Result<Vec<(u64, Pair)>, Problem> {
    let mut pair = |value: &str| {
        let object: Object<'_> = serde_json::from_str(value).map_err(|cause| cause.to_string())?;
        let (mut key, mut encoded) = (String::new(), None);
        for (name, value) in object.0 {
            match name.to_ascii_lowercase().as_str() {
                "key" => key = scalar(value)?.unwrap_or_default(),
                "value" => encoded = Some(scalar(value)?.unwrap_or_default()),
                "flags" if value.get() != "0" => drop(ignored.insert("flags".to_owned())),
                _ => {}
            }
        }
        let encoded = encoded.ok_or_else(|| format!("`{}` has no field `value`", excerpt(&key)))?;
        let value = base64(&encoded).map_err(|cause| {
            format!(
                "the value of `{}` is not base64 (the file has a `flags` field, so it is read as a Consul export; --format json reads plain text): {cause}",
                excerpt(&key)
            )
        })?;
        Pair::new(key, value)
    };
    let located = |(line, value): (u64, &serde_json::value::RawValue)| {
        pair(value.get()).map(|pair| (line, pair)).map_err(|problem| Problem::new(line, problem))
    };
    document.values.into_iter().map(located).collect()
}
