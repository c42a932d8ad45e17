//! The state machine: keys and values in memory, rebuilt from the log at every start.

use crate::entry::PAYLOAD_BYTES_MAX;
use alloc::collections::BTreeMap;
use bytes::Bytes;
use raft::{Entry, EntryKind};

/// The maximum length of a key.
pub const KEY_BYTES_MAX: usize = 64;
/// The maximum length of a value.
pub const VALUE_BYTES_MAX: usize = 400;

const PUT: u8 = 1;
const DELETE: u8 = 2;

const _: () = assert!(2 + KEY_BYTES_MAX + VALUE_BYTES_MAX <= PAYLOAD_BYTES_MAX);

/// Returns the payload of an entry that sets a key, or deletes it if there is no value.
pub fn command(key: &[u8], value: Option<&[u8]>) -> Bytes {
    assert!(key.len() <= KEY_BYTES_MAX, "a key of {} bytes", key.len());
    let head = [if value.is_some() { PUT } else { DELETE }, key.len() as u8];
    [&head, key, value.unwrap_or_default()].concat().into()
}

/// Keys and values. They share their memory with the log.
#[derive(Debug, Default)]
pub(crate) struct Store {
    values: BTreeMap<Bytes, Bytes>,
}

impl Store {
    /// Applies a committed entry. An entry that holds no valid command changes nothing, on every
    /// member.
    pub(crate) fn apply(&mut self, entry: &Entry) {
        let (EntryKind::Command, &[operation, key_bytes, ..]) = (entry.kind, &entry.payload[..]) else { return };
        let key_end = 2 + usize::from(key_bytes);
        if key_end > entry.payload.len() {
            return;
        }
        let key = entry.payload.slice(2..key_end);
        if operation == PUT {
            self.values.insert(key, entry.payload.slice(key_end..));
        } else if operation == DELETE {
            self.values.remove(&key);
        }
    }

    pub(crate) fn value(&self, key: &[u8]) -> Option<Bytes> {
        self.values.get(key).cloned()
    }

    pub(crate) fn keys(&self) -> usize {
        self.values.len()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use raft::{LogIndex, Term};

    fn store(payloads: &[Bytes]) -> Store {
        let mut store = Store::default();
        for payload in payloads.iter().cloned() {
            store.apply(&Entry { term: Term(1), index: LogIndex(1), kind: EntryKind::Command, payload });
        }
        store
    }

    #[test]
    fn last_command_wins() {
        let put = |key, value| command(key, Some(value));
        let store = store(&[put(b"a", b"1"), put(b"b", b"2"), put(b"a", b""), command(b"b", None)]);
        assert_eq!((store.value(b"a"), store.value(b"b")), (Some(Bytes::new()), None));
    }

    #[test]
    fn malformed_commands_change_nothing() {
        assert_eq!(store(&[&b""[..], b"\x01", b"\x01\x05ab", b"\x09\x01ab"].map(Bytes::from_static)).keys(), 0);
    }
}
