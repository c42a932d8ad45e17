//! The results of single requests.

use protocol::kv::KeyValue;
use std::sync::Arc;

/// The outcome of a put.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PutOutcome {
    /// The store's revision after the put, which is the key's new `mod_revision`.
    pub revision: u64,
    /// The log index of the put.
    pub index: u64,
    /// The previous key-value pair, if it was requested.
    pub previous: Option<KeyValue>,
}

/// The outcome of a delete.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DeleteOutcome {
    /// The store's revision after the delete.
    pub revision: u64,
    /// The log index of the delete.
    pub index: u64,
    /// The number of deleted keys.
    pub deleted: u64,
    /// The deleted key-value pairs, if they were requested.
    pub previous: Vec<KeyValue>,
    /// The node that responded, as `host:port`.
    pub endpoint: Arc<str>,
}

/// The result of a get.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Found {
    /// The store's revision at the time of the response.
    pub revision: u64,
    /// The key-value pair, or `None` if the key does not exist.
    pub kv: Option<KeyValue>,
    /// The node that responded, as `host:port`.
    pub endpoint: Arc<str>,
}
