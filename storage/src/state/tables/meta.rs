//! The rows of the table `meta`, which hold metadata about the state as a whole.
//!
//! | key | value |
//! |---|---|
//! | `format` | the format in effect (4): see `format.rs` |
//! | `time` | the cluster's time in milliseconds since 1970 (8); missing until first set |
//! | `cluster` | the cluster's name, UTF-8 |
//! | `bootstrap` | the initial membership of this state ([`Membership::encode`]) |
//! | `membership` | the last applied membership, as in its log entry; missing until first set |
//! | `progress` | applied index (8), its term (8), revision (8), state hash (16) |
//! | `compacted` | the oldest revision that can be read (8) |
//! | `settings` | the settings of the cluster, as in their command; missing until first set |
//! | `lease…` | leases: see `lease.rs` |
//! | `session…` | sessions: see `session.rs` |
//! | `lease-owner/…`, `session-owner/…`, `usage/…` | see `usage/mod.rs` |
//! | `access…` | users and roles: see `access.rs` |
//! | `alarms`, `migration`, `copied-changes`, `note/…`, `revoked/…` | see `restrictions.rs` |
//! | `mark/…`, `marks`, `periods` | see `times/mod.rs` |
//! | `past` | see `past.rs` |
//! | `cut-over` | see `cut_over.rs` |
//! | `audit…` | the Merkle tree: see `state/audit/mod.rs` |
//!
//! `progress` is one row so that position, revision and hash cannot disagree. It is written in the
//! same batch as the data that it describes.
//!
//! Only `bootstrap` may differ between nodes at the same position. On the first nodes of a Raft
//! group, this row lists the group's initial members. On a node that joins later, it lists no
//! members. So no hash covers this row. As soon as the row `membership` exists, it is used instead
//! of `bootstrap`.

use super::layout::LayoutError;
use crate::payload::StoredSettings;
use crate::state::engine::Table;
use crate::state::error::CorruptRow;
use bytes::Bytes;
use raft::{LogIndex, LogPosition, Membership, Term};

/// Cluster-wide values other than data and membership. They are equal on every node at the same
/// entry.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct ClusterMeta {
    /// The format in effect.
    pub(crate) format: u32,
    /// The cluster's time in milliseconds since 1970: the greatest time in any batch. Zero before
    /// the first.
    pub(crate) time_ms: u64,
    /// The oldest readable revision; zero if nothing is compacted.
    pub(crate) compacted: u64,
}

pub(crate) const FORMAT: &[u8] = b"format";
pub(crate) const CLUSTER: &[u8] = b"cluster";
pub(crate) const BOOTSTRAP: &[u8] = b"bootstrap";
pub(crate) const MEMBERSHIP: &[u8] = b"membership";
pub(crate) const PROGRESS: &[u8] = b"progress";
pub(crate) const TIME: &[u8] = b"time";
pub(crate) const SETTINGS: &[u8] = b"settings";
pub(crate) const COMPACTED: &[u8] = b"compacted";

const PROGRESS_BYTES: usize = 40;

/// The position, revision and hash that the state has reached.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Progress {
    /// The last entry applied.
    pub(crate) applied: LogPosition,
    /// The newest revision.
    pub(crate) revision: u64,
    /// The hash over everything applied, chained entry by entry.
    pub(crate) state_hash: [u8; 16],
}

impl Progress {
    /// An empty state is at revision 1, as in etcd. The first write gets revision 2.
    pub(crate) const EMPTY: Progress =
        Progress { applied: LogPosition { term: Term::ZERO, index: LogIndex::ZERO }, revision: 1, state_hash: [0; 16] };

    pub(crate) fn encode(&self) -> [u8; PROGRESS_BYTES] {
        let mut row = [0; PROGRESS_BYTES];
        row[..8].copy_from_slice(&self.applied.index.0.to_be_bytes());
        row[8..16].copy_from_slice(&self.applied.term.0.to_be_bytes());
        row[16..24].copy_from_slice(&self.revision.to_be_bytes());
        row[24..].copy_from_slice(&self.state_hash);
        row
    }

    pub(crate) fn decode(row: &[u8]) -> Result<Progress, CorruptRow> {
        let mut rest = row;
        let mut parse = || {
            let index = LogIndex(take_u64(&mut rest)?);
            let term = Term(take_u64(&mut rest)?);
            let revision = take_u64(&mut rest)?;
            let state_hash = rest.try_into().map_err(|_| LayoutError::Short { bytes: row.len() })?;
            Ok(Progress { applied: LogPosition { term, index }, revision, state_hash })
        };
        parse().map_err(|cause| CorruptRow::new(Table::Meta, PROGRESS, cause))
    }
}

/// Decodes the membership in the row `key`.
pub(crate) fn decode_membership(key: &[u8], row: &Bytes) -> Result<Membership, CorruptRow> {
    Membership::decode(row).map_err(|cause| CorruptRow::new(Table::Meta, key, LayoutError::Membership(cause)))
}

pub(crate) fn decode_format(row: &[u8]) -> Result<u32, CorruptRow> {
    take_u32(&mut &*row).map_err(|cause| CorruptRow::new(Table::Meta, FORMAT, cause))
}

pub(crate) fn decode_time(row: &[u8]) -> Result<u64, CorruptRow> {
    take_u64(&mut &*row).map_err(|cause| CorruptRow::new(Table::Meta, TIME, cause))
}

pub(crate) fn decode_cluster(row: &[u8]) -> Result<String, CorruptRow> {
    String::from_utf8(row.to_vec()).map_err(|_| CorruptRow::new(Table::Meta, CLUSTER, LayoutError::Text))
}

pub(crate) fn decode_u64(key: &[u8], row: &[u8]) -> Result<u64, CorruptRow> {
    take_u64(&mut &*row).map_err(|cause| CorruptRow::new(Table::Meta, key, cause))
}

/// The key of a numbered row.
pub(crate) fn numbered(prefix: &[u8], number: u64) -> Vec<u8> {
    [prefix, &number.to_be_bytes()].concat()
}

/// The number at the end of the key of a numbered row.
pub(crate) fn number_after(prefix: &[u8], row_key: &[u8]) -> Result<u64, LayoutError> {
    let short = LayoutError::Short { bytes: row_key.len() };
    let number = row_key.strip_prefix(prefix).ok_or(short)?;
    Ok(u64::from_be_bytes(number.try_into().map_err(|_| short)?))
}

/// The first key after all keys that begin with `prefix`, which must have a byte other than `ff`.
pub(crate) fn after(prefix: &[u8]) -> Vec<u8> {
    let last = prefix.iter().rposition(|byte| *byte != u8::MAX).expect("the names of rows are text");
    let mut after = prefix[..=last].to_vec();
    after[last] += 1;
    after
}

pub(crate) fn take_u64(rest: &mut &[u8]) -> Result<u64, LayoutError> {
    let short = LayoutError::Short { bytes: rest.len() };
    let (number, after) = rest.split_first_chunk::<8>().ok_or(short)?;
    *rest = after;
    Ok(u64::from_be_bytes(*number))
}

pub(crate) fn take_u32(rest: &mut &[u8]) -> Result<u32, LayoutError> {
    let short = LayoutError::Short { bytes: rest.len() };
    let (number, after) = rest.split_first_chunk::<4>().ok_or(short)?;
    *rest = after;
    Ok(u32::from_be_bytes(*number))
}

pub(crate) fn decode_settings(row: &[u8]) -> Result<StoredSettings, CorruptRow> {
    let malformed = || CorruptRow::new(Table::Meta, SETTINGS, LayoutError::Short { bytes: row.len() });
    StoredSettings::from_row(row).ok_or_else(malformed)
}

#[cfg(test)]
mod tests {
    use super::*;
    use raft::NodeId;

    #[test]
    fn progress_can_be_decoded() {
        let progress = Progress {
            applied: LogPosition { term: Term(3), index: LogIndex(77) },
            revision: 12,
            state_hash: *b"0123456789abcdef",
        };
        assert_eq!(Progress::decode(&progress.encode()).unwrap(), progress);
        for length in 0..PROGRESS_BYTES {
            assert!(Progress::decode(&progress.encode()[..length]).is_err(), "{length}");
        }
    }

    #[test]
    fn membership_can_be_decoded_and_a_truncated_one_is_refused() {
        let membership = Membership::new([1, 2, 3].map(NodeId)).with_context(Bytes::from_static(b"names"));
        let row = membership.encode();
        assert_eq!(decode_membership(MEMBERSHIP, &row).unwrap(), membership);
        for length in 0..row.len() {
            let error = decode_membership(BOOTSTRAP, &row.slice(..length)).unwrap_err();
            assert_eq!((error.table, &error.key[..]), (Table::Meta, BOOTSTRAP), "{length}");
        }
    }
}
