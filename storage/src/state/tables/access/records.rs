//! The *records*: tokens, invitations and pending changes of the membership (`docs/decisions/0048-credentials.md`).
//!
//! From format 9 on, a record is a row `record/NAME` of `meta`: the cluster time until which it is kept (8), and its
//! value. In earlier formats it is the key `.raftkv/NAME`, with a lease. Only this module, the reads of records and the raise of
//! the format know the difference.

use super::{Access, OWN_KEYS};
use crate::payload::{
    Command, Condition, EncodedCommand, EncodedCredential, KeyRange, LeaseBinding, Put, RangeLimits, RecordChange,
};
use crate::state::tables::layout::LayoutError;
use crate::state::tables::meta::take_u64;
use bytes::Bytes;
use std::collections::BTreeMap;
use std::sync::Arc;

pub(super) const ROWS: &[u8] = b"record/";
pub(super) const TOKENS: &str = "tokens/";
pub(super) const INVITATIONS: &str = "invitations/";
/// The kinds of records that format 8 has.
const KINDS: [&str; 4] = [TOKENS, INVITATIONS, "promotions/", "replacements/"];
/// A larger value under one of those prefixes was written by a client, and stays a key.
const MOVED_BYTES_MAX: usize = 64 << 10;

/// The row of a record.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Record {
    /// The next change of any record after this cluster time drops it. The value has the expiry that counts.
    pub(crate) until_ms: u64,
    pub(crate) value: Bytes,
}

impl Record {
    pub(super) fn decode(mut row: &[u8]) -> Result<Record, LayoutError> {
        Ok(Record { until_ms: take_u64(&mut row)?, value: Bytes::copy_from_slice(row) })
    }
}

/// Returns the name of the record that a key of format 8 holds.
pub(crate) fn record_in<'k>(key: &'k [u8], value: &[u8]) -> Option<&'k str> {
    let name = str::from_utf8(key.strip_prefix(OWN_KEYS.start)?).ok()?;
    let fits = (1..=MOVED_BYTES_MAX).contains(&value.len());
    (fits && KINDS.iter().any(|kind| name.starts_with(kind))).then_some(name)
}

impl Access {
    /// Whether the format keeps records in the keys [`OWN_KEYS`], which only `root` may write.
    #[must_use]
    pub fn reserves_own_keys(&self) -> bool {
        !self.has_records
    }

    /// Returns how a [deletion of a user](crate::payload::EndedCredentials) names a record.
    #[must_use]
    pub fn key_of_record(name: &str) -> Vec<u8> {
        [OWN_KEYS.start, name.as_bytes()].concat()
    }

    /// Returns the command that changes a record for this sender. If the format rises before the command is applied,
    /// its outcome is [`UserMissing`](crate::state::Outcome::UserMissing).
    #[must_use]
    pub fn change_record(
        &self,
        change: RecordChange<'_>,
        user: &str,
        credential: &EncodedCredential,
    ) -> EncodedCommand {
        let key = Access::key_of_record(change.name);
        let end = [&key[..], &[0]].concat();
        let command = match change.value {
            _ if self.has_records => Command::ChangeRecord(change),
            Some(value) => {
                let otherwise = if change.expected.is_some() { LeaseBinding::Keep } else { LeaseBinding::None };
                let lease = change.ttl_ms.map_or(otherwise, |ttl_ms| LeaseBinding::TimeToLive { ttl_ms });
                Command::Put(Put { lease, condition: change.expected.map(Condition::Value), ..Put::new(&key, value) })
            }
            None => Command::DeleteRange {
                range: KeyRange { start: &key, end: Some(&end) },
                limits: RangeLimits { keys_max: 1, bytes_max: 0 },
                previous: false,
            },
        };
        self.sign(EncodedCommand::of(&command, None), Some(user), credential)
    }

    pub(crate) fn record(&self, name: &str) -> Option<&Record> {
        self.records.get(name.as_bytes()).filter(|_| !self.hides(name))
    }

    pub(crate) fn all_records(&self) -> &BTreeMap<Vec<u8>, Record> {
        &self.records
    }

    /// Writes or removes a record, and calls `write` with its row, or with the key alone if the row is removed.
    pub(crate) fn set_record(&mut self, name: &[u8], record: Option<Record>, write: impl FnOnce(&[u8], Option<&[u8]>)) {
        let row = record.as_ref().map(|record| [&record.until_ms.to_be_bytes()[..], &record.value].concat());
        write(&[ROWS, name].concat(), row.as_deref());
        let records = Arc::make_mut(&mut self.records);
        match record {
            Some(record) => records.insert(name.to_vec(), record),
            None => records.remove(name),
        };
    }
}
