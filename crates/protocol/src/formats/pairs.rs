//! Key-value pairs and watch events as JSON, with one object per line.
//!
//! ```text
//! {"key":"color","value":"green","create_revision":1,"mod_revision":4,"version":2,"lease":null}
//! {"key":"id","value_base64":"/9j/","create_revision":7,"mod_revision":7,"version":1,"lease":null}
//! ```
//!
//! A key or value that is not UTF-8 is written as `key_base64` or `value_base64` (RFC 4648 §4, with
//! padding). `raftkv-cli import` reads these lines.

use crate::kv::{KeyValue, WatchEvent};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use serde::Serialize;
use std::io::{self, Write};

/// The parts of a key-value pair to write.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Parts {
    /// The key and its value.
    KeyAndValue,
    /// The key without its value.
    KeyOnly,
}

#[derive(Serialize)]
struct Written<'a> {
    #[serde(skip_serializing_if = "Option::is_none")]
    key: Option<&'a str>,
    #[serde(skip_serializing_if = "Option::is_none")]
    key_base64: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    value: Option<&'a str>,
    #[serde(skip_serializing_if = "Option::is_none")]
    value_base64: Option<String>,
    create_revision: u64,
    mod_revision: u64,
    version: u64,
    lease: Option<u64>,
}

/// Returns text if the bytes are UTF-8, otherwise base64.
fn text_or_base64(bytes: &[u8]) -> (Option<&str>, Option<String>) {
    match std::str::from_utf8(bytes) {
        Ok(text) => (Some(text), None),
        Err(_) => (None, Some(STANDARD.encode(bytes))),
    }
}

fn written(kv: &KeyValue, parts: Parts) -> Written<'_> {
    let (key, key_base64) = text_or_base64(&kv.key);
    let (value, value_base64) = match parts {
        Parts::KeyAndValue => text_or_base64(&kv.value),
        Parts::KeyOnly => (None, None),
    };
    let KeyValue { create_revision, mod_revision, version, lease, .. } = *kv;
    Written { key, key_base64, value, value_base64, create_revision, mod_revision, version, lease }
}

/// A watch event, as `watch` writes it.
#[derive(Serialize)]
#[serde(tag = "type", rename_all = "lowercase")]
enum WrittenEvent<'a> {
    Put {
        #[serde(flatten)]
        kv: Written<'a>,
        #[serde(skip_serializing_if = "Option::is_none")]
        previous: Option<Written<'a>>,
    },
    Delete {
        #[serde(skip_serializing_if = "Option::is_none")]
        key: Option<&'a str>,
        #[serde(skip_serializing_if = "Option::is_none")]
        key_base64: Option<String>,
        mod_revision: u64,
        #[serde(skip_serializing_if = "Option::is_none")]
        previous: Option<Written<'a>>,
    },
}

/// Writes a watch event as one line: its `type`, the key-value pair, and any previous pair.
///
/// # Errors
/// Fails if writing to `out` fails.
pub fn write_event(out: &mut dyn Write, event: &WatchEvent) -> io::Result<()> {
    serde_json::to_writer(&mut *out, &written_event(event))?;
    out.write_all(b"\n")
}

/// Returns a watch event as JSON, without a trailing newline.
#[must_use]
pub fn event_json(event: &WatchEvent) -> String {
    serde_json::to_string(&written_event(event)).expect("strings and numbers always serialize to JSON")
}

fn written_event(event: &WatchEvent) -> WrittenEvent<'_> {
    let previous = event.previous().map(|kv| written(kv, Parts::KeyAndValue));
    match event {
        WatchEvent::Put { kv, .. } => WrittenEvent::Put { kv: written(kv, Parts::KeyAndValue), previous },
        WatchEvent::Delete { key, revision, .. } => {
            let (key, key_base64) = text_or_base64(key);
            WrittenEvent::Delete { key, key_base64, mod_revision: *revision, previous }
        }
    }
}

/// Writes a key-value pair as one line.
///
/// # Errors
/// Fails if writing to `out` fails.
pub fn write_line(out: &mut dyn Write, kv: &KeyValue, parts: Parts) -> io::Result<()> {
    serde_json::to_writer(&mut *out, &written(kv, parts))?;
    out.write_all(b"\n")
}

/// Returns a key-value pair as JSON, for use in a larger object.
#[must_use]
pub fn pair_json(kv: &KeyValue, parts: Parts) -> serde_json::Value {
    serde_json::to_value(written(kv, parts)).expect("strings and numbers always serialize to JSON")
}

/// A key as JSON fields: `key`, or `key_base64`.
#[must_use]
pub fn key_field(key: &[u8]) -> (&'static str, String) {
    match text_or_base64(key) {
        (Some(text), _) => ("key", text.to_owned()),
        (None, encoded) => ("key_base64", encoded.expect("bytes that are not text are encoded as base64")),
    }
}

/// A value as a JSON field: `value`, or `value_base64`.
#[must_use]
pub fn value_field(value: &[u8]) -> (&'static str, String) {
    match text_or_base64(value) {
        (Some(text), _) => ("value", text.to_owned()),
        (None, encoded) => ("value_base64", encoded.expect("bytes that are not text are encoded as base64")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use bytes::Bytes;

    fn pair(key: &'static [u8], value: &'static [u8]) -> KeyValue {
        let (key, value) = (Bytes::from_static(key), Bytes::from_static(value));
        KeyValue { key, value, create_revision: 1, mod_revision: 4, version: 2, lease: None }
    }

    fn line(kv: &KeyValue, parts: Parts) -> String {
        let mut out = Vec::new();
        write_line(&mut out, kv, parts).unwrap();
        String::from_utf8(out).unwrap()
    }

    #[test]
    fn text_is_text() {
        assert_eq!(
            line(&pair(b"color", "gr\u{fc}n\n".as_bytes()), Parts::KeyAndValue),
            "{\"key\":\"color\",\"value\":\"gr\u{fc}n\\n\",\"create_revision\":1,\"mod_revision\":4,\"version\":2,\"lease\":null}\n"
        );
    }

    #[test]
    fn what_is_no_text_is_base64() {
        assert_eq!(
            line(&KeyValue { lease: Some(9), ..pair(b"\xff", b"\xfe\x00") }, Parts::KeyAndValue),
            "{\"key_base64\":\"/w==\",\"value_base64\":\"/gA=\",\"create_revision\":1,\"mod_revision\":4,\"version\":2,\"lease\":9}\n"
        );
    }

    #[test]
    fn keys_alone_have_no_value_field() {
        let line = line(&pair(b"k", b""), Parts::KeyOnly);
        assert!(!line.contains("value"), "{line}");
    }
}
