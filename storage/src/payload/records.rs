//! The command that changes a *record*: a token, an invitation or a pending change of the membership.

use super::InvalidCommand;
use super::control::put_start;
use super::decode::Reader;
use super::encode::put_bytes;
use bytes::BytesMut;

pub(super) const CHANGE_RECORD: u8 = 26;

/// Writes or removes a record. The state machine does not interpret its value.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct RecordChange<'a> {
    /// The name, such as `tokens/ID`. Must not be empty.
    pub name: &'a str,
    /// The new value, or `None` to remove the record. A value must not be empty.
    pub value: Option<&'a [u8]>,
    /// If set, the value is written only if the record has this value.
    pub expected: Option<&'a [u8]>,
    /// The time after which the record may be dropped. Without it, an existing record keeps its time, and a new
    /// record stays until it is removed.
    pub ttl_ms: Option<u64>,
}

impl<'a> RecordChange<'a> {
    pub(super) fn encode(&self, out: &mut BytesMut) {
        put_start(out, CHANGE_RECORD, [self.ttl_ms.unwrap_or(0), 0]);
        for part in [Some(self.name.as_bytes()), self.value, self.expected] {
            put_bytes(out, part.unwrap_or_default());
        }
    }

    pub(super) fn decode(ttl_ms: u64, reader: &mut Reader<'a>) -> Result<RecordChange<'a>, InvalidCommand> {
        let mut next = || reader.prefixed().map(|part| Some(part).filter(|part| !part.is_empty()));
        let name = next()?.and_then(|name| str::from_utf8(name).ok()).ok_or(InvalidCommand::Name)?;
        Ok(RecordChange { name, value: next()?, expected: next()?, ttl_ms: Some(ttl_ms).filter(|ttl_ms| *ttl_ms > 0) })
    }
}
