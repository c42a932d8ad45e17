//! The output of `etcdctl get --prefix '' -w json`.
//!
//! ```text
//! {"header":{"revision":7},"kvs":[{"key":"Y29sb3I=","version":1,"value":"Z3JlZW4="}],"count":1}
//! ```
//!
//! Keys and values are base64. etcdctl leaves out the field `value` if the value is empty.

use super::json::{Document, Object, scalar};
use super::pair::{Pair, base64};
use super::{Problem, excerpt};
use serde_json::value::RawValue;

pub(super) fn is_format_of(document: &Document<'_>) -> bool {
    document.first_object().is_some_and(|object| {
        let has = |name| object.field(name).is_some();
        has_header(&object) && (has("kvs") || has("count") || object.0.len() == 1)
    })
}

/// Returns whether an object looks like an item of `kvs`. The fields have the same names as in an
/// export of raftkv, but raftkv always writes `lease`.
pub(super) fn is_pair_of_response(object: &Object<'_>) -> bool {
    let text = |name| scalar(object.field(name)?).ok().flatten();
    let is_base64 = |name| text(name).is_some_and(|text| base64(&text).is_ok());
    object.field("create_revision").is_some()
        && object.field("lease").is_none()
        && is_base64("key")
        && is_base64("value")
}

fn has_header(response: &Object<'_>) -> bool {
    response.field("header").is_some_and(|header| header.get().starts_with('{'))
}

/// Returns the number of keys in the requested range, including keys that the response omits.
fn count_of(response: &Object<'_>) -> Option<usize> {
    scalar(response.field("count")?).ok()??.parse().ok()
}

pub(super) fn pairs(document: Document<'_>, warnings: &mut Vec<String>) -> Result<Vec<(u64, Pair)>, Problem> {
    let mut pairs = Vec::new();
    let mut has_values = false;
    // Only the last response counts, because the earlier responses may be the pages before it.
    let mut keys_total = 0;
    for (line, response) in document.values {
        let failed = |cause: String| Problem::new(line, format!("not an etcd response: {cause}"));
        let response: Object<'_> = serde_json::from_str(response.get()).map_err(|cause| failed(cause.to_string()))?;
        if !has_header(&response) {
            return Err(failed("it has no header".to_owned()));
        }
        keys_total = pairs.len().saturating_add(count_of(&response).unwrap_or_default());
        let Some(kvs) = response.field("kvs") else { continue };
        let kvs: Vec<Object<'_>> = serde_json::from_str(kvs.get()).map_err(|cause| failed(cause.to_string()))?;
        for kv in kvs {
            let decoded = |field: Option<&RawValue>| {
                let text = field.map(scalar).transpose()?.flatten().unwrap_or_default();
                base64(&text).map_err(|cause| format!("`{}` is not base64: {cause}", excerpt(&text)))
            };
            has_values |= kv.field("value").is_some();
            let pair = decoded(kv.field("key")).and_then(|key| Pair::new(key, decoded(kv.field("value"))?));
            let had_lease = kv.field("lease").is_some_and(|lease| lease.get() != "0");
            pairs.push((line, Pair { had_lease, ..pair.map_err(failed)? }));
        }
    }
    if !has_values && let Some((line, _)) = pairs.first() {
        return Err(Problem::new(*line, "no key has a value; the file may come from etcdctl with --keys-only")
            .with_next("etcdctl get --prefix '' -w json, without --keys-only"));
    }
    if pairs.len() < keys_total {
        warnings.push(format!(
            "the export has only {} of {keys_total} keys; run etcdctl get again without --limit, --count-only or a revision filter",
            pairs.len()
        ));
    }
    Ok(pairs)
}
