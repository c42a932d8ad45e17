//! The output of `consul kv export`, and of Consul's HTTP API with `?recurse`.
//!
//! ```text
//! [{"key": "color", "flags": 0, "value": "Z3JlZW4="}]
//! [{"LockIndex": 0, "Key": "color", "Flags": 0, "Value": "Z3JlZW4=", "ModifyIndex": 4}]
//! ```
//!
//! Values are base64. The API writes null for an empty value.
//!
//! A session in Consul is like a lease. The API names the session that holds a key. An export does
//! not, but `consul lock` and Consul's libraries mark the keys of locks and semaphores with flags.

use super::json_document::{Document, Object, scalar};
use super::pair::{Pair, base64};
use super::{PairSink, Problem, excerpt};
use serde_json::value::RawValue;
use std::collections::BTreeSet;

/// `LockFlagValue` and `SemaphoreFlagValue` of Consul's package `api`.
const LOCK_FLAGS: [u64; 2] = [0x2ddc_cbc0_58a5_0c18, 0xe0f6_9a2b_aa41_4de0];

pub(super) fn is_format_of(document: Document<'_>) -> bool {
    let names = ["key", "flags", "value"];
    document.first_object().is_some_and(|object| names.iter().all(|name| object.has_field_in_any_case(name)))
}

/// Returns whether an object looks like an item of `consul kv export`.
pub(super) fn is_item_of_export(object: Object<'_>) -> bool {
    let value = object.field("value").and_then(|value| scalar(value).ok().flatten());
    object.field("flags").is_some() && value.is_some_and(|text| base64(&text).is_ok())
}

pub(super) fn read(document: Document<'_>, take: PairSink<'_>, ignored: &mut BTreeSet<String>) -> Result<(), Problem> {
    for (line, item) in document.values() {
        if !take(line, pair(item, ignored).map_err(|problem| Problem::new(line, problem))?) {
            break;
        }
    }
    Ok(())
}

fn pair(item: &RawValue, ignored: &mut BTreeSet<String>) -> Result<Pair, String> {
    let object = Object::of(item).ok_or_else(|| format!("`{}` is not a JSON object", excerpt(item.get())))?;
    let mut key = String::new();
    let mut encoded = None;
    let mut had_lease = false;
    for (name, value) in object.fields() {
        let name = name.to_ascii_lowercase();
        let text = || scalar(value).map(Option::unwrap_or_default).map_err(|problem| format!("{name} is {problem}"));
        match name.as_str() {
            "key" => key = text()?,
            "value" => encoded = Some(text()?),
            "session" => had_lease |= !text()?.is_empty(),
            "flags" if value.get().parse().is_ok_and(|flags| LOCK_FLAGS.contains(&flags)) => had_lease = true,
            "flags" if value.get() != "0" => drop(ignored.insert(name)),
            // Keys with the same name in different namespaces overwrite each other.
            "namespace" | "partition" if !matches!(text()?.as_str(), "" | "default") => drop(ignored.insert(name)),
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
    Ok(Pair { had_lease, ..Pair::new(key, value)? })
}
