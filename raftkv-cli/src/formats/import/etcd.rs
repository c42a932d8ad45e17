//! The output of `etcdctl get --prefix '' -w json`.
//!
//! ```text
//! {"header":{"revision":7},"kvs":[{"key":"Y29sb3I=","version":1,"value":"Z3JlZW4="}],"count":1}
//! ```
//!
//! Keys and values are base64. etcdctl leaves out the field `value` if the value is empty.

use super::json_document::{Document, Object, items, scalar};
use super::pair::{Pair, base64};
use super::{PairSink, Problem, excerpt};

pub(super) fn is_format_of(document: Document<'_>) -> bool {
    document.first_object().is_some_and(|object| {
        let has = |name| object.field(name).is_some();
        has_header(object) && (has("kvs") || has("count") || object.names().nth(1).is_none())
    })
}

/// Returns whether an object looks like an item of `kvs`. The fields have the same names as in an
/// export of raftkv, but raftkv always writes `lease`.
pub(super) fn is_pair_of_response(object: Object<'_>) -> bool {
    let text = |name| scalar(object.field(name)?).ok().flatten();
    let is_base64 = |name| text(name).is_some_and(|text| base64(&text).is_ok());
    object.field("create_revision").is_some()
        && object.field("lease").is_none()
        && is_base64("key")
        && is_base64("value")
}

fn has_header(response: Object<'_>) -> bool {
    response.field("header").is_some_and(|header| header.get().starts_with('{'))
}

/// Returns the number of keys in the requested range, including keys that the response omits.
fn count_of(response: Object<'_>) -> Option<usize> {
    scalar(response.field("count")?).ok()??.parse().ok()
}

pub(super) fn read(document: Document<'_>, take: PairSink<'_>, warnings: &mut Vec<String>) -> Result<(), Problem> {
    let mut keys = 0_usize;
    let mut first_line = None;
    let mut has_values = false;
    // Only the last response counts, because the earlier responses may be the pages before it.
    let mut keys_total = 0;
    for (line, response) in document.values() {
        let failed = |cause: &str| Problem::new(line, format!("not an etcd response: {cause}"));
        let response = Object::of(response).filter(|it| has_header(*it)).ok_or_else(|| failed("it has no header"))?;
        keys_total = keys.saturating_add(count_of(response).unwrap_or_default());
        let Some(kvs) = response.field("kvs") else { continue };
        for kv in items(kvs).ok_or_else(|| failed("kvs is not an array"))? {
            let kv = Object::of(kv).ok_or_else(|| failed("an item of kvs is not an object"))?;
            has_values = has_values || kv.field("value").is_some();
            first_line.get_or_insert(line);
            keys += 1;
            if !take(line, pair(kv).map_err(|cause| failed(&cause))?) {
                return Ok(());
            }
        }
    }
    if !has_values && let Some(line) = first_line {
        return Err(Problem::new(line, "no key has a value; the file may come from etcdctl with --keys-only")
            .with_next("etcdctl get --prefix '' -w json, without --keys-only"));
    }
    if keys < keys_total {
        warnings.push(format!(
            "the export has only {keys} of {keys_total} keys; run etcdctl get again without --limit, --count-only or a revision filter"
        ));
    }
    Ok(())
}

fn pair(kv: Object<'_>) -> Result<Pair, String> {
    let text = |name| kv.field(name).map(scalar).transpose().map(Option::flatten);
    let decoded = |name| {
        let text = text(name)?.unwrap_or_default();
        base64(&text).map_err(|cause| format!("`{}` is not base64: {cause}", excerpt(&text)))
    };
    let had_lease = text("lease")?.is_some_and(|lease| lease != "0");
    Ok(Pair { had_lease, ..Pair::new(decoded("key")?, decoded("value")?)? })
}
