//! An event that all its watchers share.
//!
//! The event refers to the values in the state's write layers without copying them. It is encoded
//! for a protocol when the first watcher needs that, and all later watchers use the same bytes.

use bytes::Bytes;
use prost::Message;
use protocol::formats::{event_json, event_of};
use protocol::proto::client as wire;
use std::borrow::Cow;
use std::sync::{Arc, OnceLock};
use transport::EncodedWatchEvent;

/// A change of one key. Clones share everything.
#[derive(Clone)]
pub(crate) struct SharedEvent(Arc<Encodings>);

struct Encodings {
    event: wire::WatchEvent,
    native: OnceLock<EncodedWatchEvent>,
    etcd: OnceLock<[Bytes; 2]>,
    /// The JSON without and with the previous value.
    json: [OnceLock<Box<str>>; 2],
}

impl SharedEvent {
    /// Returns the event, and its size in memory. The native encoding takes as much again.
    pub(crate) fn new(event: wire::WatchEvent) -> (SharedEvent, usize) {
        let bytes = event.encoded_len() + size_of::<Encodings>();
        let encodings = Encodings { event, native: OnceLock::new(), etcd: OnceLock::new(), json: Default::default() };
        (SharedEvent(Arc::new(encodings)), bytes)
    }

    /// The event with the previous value, if any watcher has asked for that.
    pub(crate) fn decoded(&self) -> &wire::WatchEvent {
        &self.0.event
    }

    /// The size of the key-value pairs that a watcher receives.
    pub(crate) fn bytes(&self, with_previous: bool) -> usize {
        let wire::WatchEvent { kv, previous, .. } = &self.0.event;
        kv.iter().chain(previous.iter().filter(|_| with_previous)).map(Message::encoded_len).sum()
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

    /// Returns the event as the JSON of the HTTP API.
    pub(crate) fn json(&self, with_previous: bool) -> Cow<'_, str> {
        let Encodings { event, json, .. } = &*self.0;
        let previous = event.previous.as_ref().filter(|_| with_previous);
        let kept = &json[usize::from(previous.is_some())];
        if let Some(json) = kept.get() {
            return Cow::Borrowed(json);
        }
        let wanted = wire::WatchEvent { deleted: event.deleted, kv: event.kv.clone(), previous: previous.cloned() };
        // Escapes can make text six times as long, but the limit on recent events counts only their
        // plain size. Base64 and the names of the fields stay within this bound.
        let kept_bytes_max = wanted.encoded_len() * 3 / 2 + size_of::<Encodings>();
        let json = event_json(&event_of(wanted));
        if json.len() > kept_bytes_max { Cow::Owned(json) } else { Cow::Borrowed(kept.get_or_init(|| json.into())) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn replacing(previous: &'static str, value: impl Into<Bytes>) -> SharedEvent {
        let kv = |value| Some(wire::KeyValue { key: "k".into(), value, ..wire::KeyValue::default() });
        SharedEvent::new(wire::WatchEvent { deleted: false, kv: kv(value.into()), previous: kv(previous.into()) }).0
    }

    #[test]
    fn watchers_share_the_json_and_see_the_previous_value_only_if_they_asked_for_it() {
        let event = replacing("old", "new");
        for with_previous in [true, false, true] {
            let (first, second) = (event.json(with_previous), event.json(with_previous));
            assert_eq!(first.as_ptr(), second.as_ptr());
            assert_eq!((first.contains("new"), first.contains("old")), (true, with_previous), "{first}");
        }
    }

    #[test]
    fn json_is_not_kept_if_escapes_multiply_its_size() {
        assert!(matches!(replacing("", vec![0xff; 10_000]).json(false), Cow::Borrowed(_)));
        assert!(matches!(replacing("", vec![1; 10_000]).json(false), Cow::Owned(json) if json.len() > 60_000));
    }
}
