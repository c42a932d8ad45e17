//! The settings that are stored in the cluster (`docs/decisions/0032-cluster-settings.md`), and their
//! encoding in the log and in the state.

use super::decode::Reader;
use super::encode::length_u32;
use super::{InvalidCommand, Quotas};
use bytes::{BufMut, BytesMut};
use std::collections::BTreeMap;

/// The settings that are stored in the cluster. The state machine interprets only the quotas.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct StoredSettings {
    /// The values that override the configuration files, by the ID of the setting.
    pub values: BTreeMap<u32, u64>,
    /// The leader priorities that differ from the default, by the ID of the member.
    pub priorities: BTreeMap<u64, u32>,
    /// The lowest election timeout that was ever set, in milliseconds. A node with an old state may
    /// still use that timeout, so it bounds the leader's lease.
    pub election_timeout_ms_min: Option<u64>,
    /// The quotas of prefixes and users.
    pub quotas: Quotas,
}

impl StoredSettings {
    pub(crate) fn encode(&self, out: &mut BytesMut) {
        out.put_u64(self.election_timeout_ms_min.unwrap_or(0));
        out.put_u32(length_u32(self.values.len()));
        for (id, value) in &self.values {
            out.put_u32(*id);
            out.put_u64(*value);
        }
        out.put_u32(length_u32(self.priorities.len()));
        for (member, priority) in &self.priorities {
            out.put_u64(*member);
            out.put_u32(*priority);
        }
        self.quotas.encode(out);
    }

    pub(super) fn decode(reader: &mut Reader<'_>) -> Result<StoredSettings, InvalidCommand> {
        let election_timeout_ms_min = Some(reader.u64()?).filter(|timeout_ms| *timeout_ms != 0);
        let mut settings = StoredSettings { election_timeout_ms_min, ..StoredSettings::default() };
        for _ in 0..reader.u32()? {
            settings.values.insert(reader.u32()?, reader.u64()?);
        }
        for _ in 0..reader.u32()? {
            settings.priorities.insert(reader.u64()?, reader.u32()?);
        }
        settings.quotas = Quotas::decode(reader)?;
        Ok(settings)
    }

    /// Encodes the settings as a row of the state.
    pub(crate) fn to_row(&self) -> BytesMut {
        let mut row = BytesMut::new();
        self.encode(&mut row);
        row
    }

    /// Decodes a row of the state. Returns `None` if the row is malformed.
    pub(crate) fn from_row(row: &[u8]) -> Option<StoredSettings> {
        let mut reader = Reader { bytes: row };
        StoredSettings::decode(&mut reader).ok().filter(|_| reader.finish().is_ok())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_row_is_read_only_if_it_is_complete() {
        let settings = StoredSettings {
            values: BTreeMap::from([(1, 8 << 30), (13, 500)]),
            priorities: BTreeMap::from([(3, 0)]),
            election_timeout_ms_min: Some(300),
            quotas: Quotas::default(),
        };
        let row = settings.to_row();
        assert_eq!(StoredSettings::from_row(&row), Some(settings));
        assert!((0..row.len()).all(|length| StoredSettings::from_row(&row[..length]).is_none()));
        assert_eq!(StoredSettings::from_row(&[&row[..], b"x"].concat()), None);
    }
}
