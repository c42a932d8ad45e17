//! An event that all its watchers share.
//!
//! The event refers to the values in the state's write layers without copying them. It is encoded
//! for gRPC or for the native protocol when the first watcher needs that, and all later watchers use the
//! same bytes.

use bytes::Bytes;
use prost::Message;
use std::sync::{Arc, OnceLock};
use transport::EncodedWatchEvent;
use transport::proto::client as wire;

/// A change of one key. Clones share everything.
#[derive(Clone)]
pub(crate) struct SharedEvent(Arc<Encodings>);

struct Encodings {
    event: wire::WatchEvent,
    native: OnceLock<EncodedWatchEvent>,
    etcd: OnceLock<[Bytes; 2]>,
}

impl SharedEvent {
    /// Returns the event, and its size in memory. The native encoding takes as much again.
    pub(crate) fn new(event: wire::WatchEvent) -> (SharedEvent, usize) {
        let bytes = event.encoded_len() + size_of::<Encodings>();
        (SharedEvent(Arc::new(Encodings { event, native: OnceLock::new(), etcd: OnceLock::new() })), bytes)
    }

    /// The event with the previous value, if any watcher has asked for that.
    pub(crate) fn decoded(&self) -> &wire::WatchEvent {
        &self.0.event
    }

    /// The revision of the change.
    pub(crate) fn revision(&self) -> u64 {
        self.0.event.kv.as_ref().map_or(0, |kv| kv.mod_revision)
    }

    pub(crate) fn native(&self) -> &EncodedWatchEvent {
        self.0.native.get_or_init(|| EncodedWatchEvent::new(self.0.event.clone()))
    }

    /// Returns what `encode` has returned in the first call.
    pub(crate) fn etcd(&self, encode: fn(&wire::WatchEvent) -> [Bytes; 2]) -> &[Bytes; 2] {
        self.0.etcd.get_or_init(|| encode(&self.0.event))
    }
}
