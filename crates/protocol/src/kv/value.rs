//! Key-value pairs, and the header of a response.

use crate::proto::client as wire;
use bytes::Bytes;

/// A key with its value and metadata.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct KeyValue {
    /// The key.
    pub key: Bytes,
    /// The value. It is empty in a keys-only scan.
    pub value: Bytes,
    /// The revision at which the key was created.
    pub create_revision: u64,
    /// The revision of its last change.
    pub mod_revision: u64,
    /// The version starts at 1 and increases with each put. Deleting the key resets it.
    pub version: u64,
    /// The lease that the key is attached to.
    pub lease: Option<u64>,
}

impl From<wire::KeyValue> for KeyValue {
    fn from(kv: wire::KeyValue) -> KeyValue {
        KeyValue {
            key: kv.key,
            value: kv.value,
            create_revision: kv.create_revision,
            mod_revision: kv.mod_revision,
            version: kv.version,
            lease: (kv.lease != 0).then_some(kv.lease),
        }
    }
}

/// Returns the revision and log index of a header. As usual in protobuf, a missing header reads as
/// zero.
pub fn header(header: Option<wire::Header>) -> (u64, u64) {
    header.map_or((0, 0), |header| (header.revision, header.index))
}

/// Returns the message for a write whose condition did not hold, given the existing key-value pair.
#[must_use]
pub fn condition_failed(existing: Option<&KeyValue>) -> String {
    let found = match existing {
        Some(kv) => format!("the key exists with mod_revision {} and version {}", kv.mod_revision, kv.version),
        None => "the key does not exist".to_owned(),
    };
    format!("the condition did not hold: {found}")
}
