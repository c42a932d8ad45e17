//! NDJSON: one key-value pair per line, as `export` and `scan -o json` write it.
//!
//! ```text
//! {"key":"color","value":"green","create_revision":1,"mod_revision":4,"version":2,"lease":null}
//! {"key":"photo","value_base64":"/9j/4AAQ"}
//! ```

use super::json_document::Object;
use super::pair::Pair;
use super::text::utf8;
use super::{PairSink, Problem, WHOLE_FILE_BYTES_MAX, consul, etcd, json};
use std::collections::BTreeSet;
use std::io::BufRead;

/// Returns whether the first line of a file is a key-value pair of this format.
pub(super) fn is_first_line(line: &str, warnings: &mut Vec<String>) -> bool {
    let Some(object) = Object::parse(line).ok().filter(|object| json::is_pair(*object)) else { return false };
    // Consul's API writes `Key`, `Flags` and a `Value` in base64.
    if object.field("key").is_none() && object.has_field_in_any_case("flags") {
        return false;
    }
    if etcd::is_pair_of_response(object) {
        let warning = "the keys and values look like base64 from etcd, but they are taken as plain text; to decode \
                       them, import the unchanged output of etcdctl get -w json";
        warnings.push(warning.to_owned());
    } else if consul::is_item_of_export(object) {
        let warning = "the values look like base64 from Consul, but they are taken as plain text; to decode them, \
                       pass --format consul";
        warnings.push(warning.to_owned());
    }
    true
}

/// Appends line `number` to `text`, and returns its length.
pub(super) fn read_line(input: &mut impl BufRead, text: &mut Vec<u8>, number: u64) -> Result<usize, Problem> {
    let read =
        super::read_line(input, text, WHOLE_FILE_BYTES_MAX + 1).map_err(|cause| Problem::of_io(number, &cause))?;
    if read as u64 > WHOLE_FILE_BYTES_MAX {
        return Err(Problem::new(number, format!("the line is longer than {WHOLE_FILE_BYTES_MAX} bytes"))
            .with_next("write one key-value pair on each line"));
    }
    Ok(read)
}

/// Passes each key-value pair to `take`, until the end of the input or the first invalid line.
/// Skips blank lines. `line` is the first line, which the caller has already read.
pub(super) fn read(
    mut line: Vec<u8>,
    mut number: u64,
    mut input: impl BufRead,
    take: PairSink<'_>,
    ignored: &mut BTreeSet<String>,
) -> Result<(), Problem> {
    while !line.is_empty() {
        let text = utf8(&line, number)?.trim();
        if !text.is_empty() && !take(number, pair(text, ignored).map_err(|problem| Problem::new(number, problem))?) {
            break;
        }
        line.clear();
        number += 1;
        read_line(&mut input, &mut line, number)?;
    }
    Ok(())
}

/// Parses one line.
pub(crate) fn pair(line: &str, ignored: &mut BTreeSet<String>) -> Result<Pair, String> {
    json::pair_of(Object::parse(line)?, ignored)
}
