//! Builds the requests that change a record (`docs/decisions/0048-credentials.md`).

use crate::kv::milliseconds;
use crate::proto::control::RecordChange;
use bytes::Bytes;
use std::time::Duration;

/// Before format 9, a record is the key with this prefix and the name of the record.
pub const KEYS_OF_FORMAT_8: &str = ".raftkv/";

impl RecordChange {
    /// Writes a record. Without a time to live, a new record stays until it is removed.
    #[must_use]
    pub fn write(name: String, value: impl Into<Bytes>, ttl: Option<Duration>) -> RecordChange {
        RecordChange { name, value: Some(value.into()), expected: None, ttl_ms: ttl.map(milliseconds) }
    }

    /// Removes a record, if it exists.
    #[must_use]
    pub fn removal(name: String) -> RecordChange {
        RecordChange { name, ..RecordChange::default() }
    }
}
