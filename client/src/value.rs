//! Results: pairs, and the outcomes of single requests.

use bytes::Bytes;
use std::sync::Arc;
use transport::proto::client as wire;

/// A key with what it holds.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct KeyValue {
    /// The key.
    pub key: Bytes,
    /// The value; empty in a scan of keys only.
    pub value: Bytes,
    /// The revision at which the key came to exist.
    pub create_revision: u64,
    /// The revision of its last change.
    pub mod_revision: u64,
    /// 1 at creation, one more with each put, and 1 again when the key is created after a delete.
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

/// The outcome of a put.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PutOutcome {
    /// The store's revision after the put, which is the key's new `mod_revision`.
    pub revision: u64,
    /// Its index in the log.
    pub index: u64,
    /// The previous pair, when asked for.
    pub previous: Option<KeyValue>,
}

/// The outcome of a delete.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DeleteOutcome {
    /// The store's revision after it.
    pub revision: u64,
    /// Its index in the log.
    pub index: u64,
    /// Keys deleted.
    pub deleted: u64,
    /// The previous pairs, when asked for.
    pub previous: Vec<KeyValue>,
    /// The node that answered, as `host:port`.
    pub endpoint: Arc<str>,
}

/// The answer to a get.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Found {
    /// The store's revision when it answered.
    pub revision: u64,
    /// The pair, unless the key does not exist.
    pub kv: Option<KeyValue>,
    /// The node that answered, as `host:port`.
    pub endpoint: Arc<str>,
}

/// Revision and log index of a header. As protobuf has it, an absent one reads as zero.
pub(crate) fn header(header: Option<wire::Header>) -> (u64, u64) {
    header.map_or((0, 0), |header| (header.revision, header.index))
}
