//! A key-value pair, and the named fields from which all formats build it.

use super::excerpt;
use crate::options;
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use std::collections::BTreeSet;
use std::time::Duration;

/// The maximum number of ignored field names that a message lists.
const IGNORED_MAX: usize = 8;

/// A key-value pair to import.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Pair {
    pub(crate) key: Bytes,
    pub(crate) value: Bytes,
    /// The time to live, counted from the import.
    pub(crate) ttl: Option<Duration>,
    /// Whether the key had a lease in the source store.
    pub(crate) had_lease: bool,
}

impl Pair {
    /// Returns whether the key expired in the source store, but would be permanent after an import.
    pub(crate) fn would_outlive_lease(&self) -> bool {
        self.had_lease && self.ttl.is_none()
    }

    /// Creates a key-value pair without a time to live. An empty key is an error.
    pub(super) fn new(key: impl Into<Bytes>, value: impl Into<Bytes>) -> Result<Pair, String> {
        let (key, value) = (key.into(), value.into());
        if key.is_empty() {
            Err("the key is empty".to_owned())
        } else {
            Ok(Pair { key, value, ttl: None, had_lease: false })
        }
    }
}

/// The fields of a key-value pair, named as `export` writes them.
#[derive(Debug, Default)]
pub(super) struct Fields {
    key: Option<String>,
    key_base64: Option<String>,
    value: Option<String>,
    value_base64: Option<String>,
    ttl: Option<String>,
    lease: Option<String>,
}

impl Fields {
    /// Returns whether a field of this name holds a key or a value.
    pub(super) fn is_key_or_value(name: &str) -> bool {
        matches!(name, "key" | "key_base64" | "value" | "value_base64")
    }

    /// Sets a field, whose name may be in any letter case. Adds the names of unknown fields to `ignored`.
    pub(super) fn set(
        &mut self,
        name: &str,
        text: impl FnOnce() -> Result<Option<String>, String>,
        ignored: &mut BTreeSet<String>,
    ) -> Result<(), String> {
        let field = match name.to_ascii_lowercase().as_str() {
            "key" => &mut self.key,
            "key_base64" => &mut self.key_base64,
            "value" => &mut self.value,
            "value_base64" => &mut self.value_base64,
            "ttl" => &mut self.ttl,
            "lease" => &mut self.lease,
            // The destination store assigns its own revisions and versions.
            "create_revision" | "mod_revision" | "version" => return Ok(()),
            _ => {
                if ignored.len() < IGNORED_MAX {
                    ignored.insert(excerpt(name));
                }
                return Ok(());
            }
        };
        if field.is_some() {
            return Err(format!("the field {name} appears twice"));
        }
        *field = text()?;
        Ok(())
    }

    /// Builds the key-value pair.
    pub(super) fn pair(self) -> Result<Pair, String> {
        let key = text_or_base64("key", self.key, self.key_base64)
            .map_err(|problem| format!("the key-value pair {problem}"))?;
        let of_key = |problem: String| format!("`{}` {problem}", excerpt(&String::from_utf8_lossy(&key)));
        let value = text_or_base64("value", self.value, self.value_base64).map_err(of_key)?;
        let ttl =
            self.ttl.map(|ttl| options::ttl(&ttl).map_err(|problem| of_key(format!("has an invalid ttl: {problem}"))));
        let had_lease = self.lease.is_some_and(|lease| lease != "0");
        Ok(Pair { ttl: ttl.transpose()?, had_lease, ..Pair::new(key.clone(), value)? })
    }
}

fn text_or_base64(name: &str, text: Option<String>, encoded: Option<String>) -> Result<Bytes, String> {
    match (text, encoded) {
        (Some(text), None) => Ok(text.into()),
        (None, Some(encoded)) => {
            base64(&encoded).map_err(|cause| format!("has a {name}_base64 that is not base64: {cause}"))
        }
        (None, None) => Err(format!("has neither {name} nor {name}_base64")),
        (Some(_), Some(_)) => Err(format!("has both {name} and {name}_base64")),
    }
}

pub(super) fn base64(encoded: &str) -> Result<Bytes, String> {
    STANDARD.decode(encoded).map(Bytes::from).map_err(|cause| cause.to_string())
}
