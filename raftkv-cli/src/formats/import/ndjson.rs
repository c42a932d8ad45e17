//! NDJSON: one key-value pair per line, as `export` and `scan -o json` write it.
//!
//! ```text
//! {"key":"color","value":"green","create_revision":1,"mod_revision":4,"version":2,"lease":null}
//! {"key":"photo","value_base64":"/9j/4AAQ"}
//! ```

use super::json::Object;
use super::pair::Pair;
use super::{LINE_BYTES_MAX, PairSink, Problem, read_line, utf8};
use std::collections::BTreeSet;
use std::io::BufRead;

/// Returns whether a line is an object with a key or value field.
pub(super) fn is_line(line: &str) -> bool {
    serde_json::from_str::<Object<'_>>(line).is_ok_and(|object| object.is_pair())
}

/// Passes each key-value pair to `take`, until the end of the input or the first invalid line.
/// Skips blank lines.
pub(super) fn read(mut input: impl BufRead, take: PairSink<'_>, ignored: &mut BTreeSet<String>) -> Result<(), Problem> {
    let mut line = Vec::new();
    for number in 1.. {
        line.clear();
        let read = read_line(&mut input, &mut line, LINE_BYTES_MAX).map_err(|cause| Problem::of_io(number, cause))?;
        if read == 0 {
            break;
        }
        if read as u64 == LINE_BYTES_MAX && !line.ends_with(b"\n") {
            return Err(Problem::new(number, format!("longer than {LINE_BYTES_MAX} bytes")));
        }
        let text = utf8(&line).trim();
        if !text.is_empty() && !take(number, pair(text, ignored).map_err(|problem| Problem::new(number, problem))?) {
            break;
        }
    }
    Ok(())
}

/// Parses one line.
pub(crate) fn pair(line: &str, ignored: &mut BTreeSet<String>) -> Result<Pair, String> {
    let object: Object<'_> = serde_json::from_str(line).map_err(|cause| format!("not a JSON object: {cause}"))?;
    object.into_pair(ignored)
}
