//! The files of a *chain*: a full backup, and the log entries that follow it
//! (`docs/decisions/0036-continuous-backup.md`).
//!
//! Files of changes never change, and their names say which entries they have. Two followers of one chain
//! therefore cannot damage it. Only the *head* is replaced. It appears when the full backup is complete.

use super::destination::Destination;
use super::names::BackupName;
use anyhow::Context;
use backup::{Lineage, ReadError, SEALED_BYTES_MAX, seal, unseal};
use bytes::Bytes;
use prost::Message;
use protocol::proto::operations::{ClockDoubt, LogEntries, LogPlace};
use raft::{Entry, LogIndex};
use serde::{Deserialize, Serialize};
use std::io::Read;
use std::ops::RangeInclusive;
use std::path::Path;
use storage::state::Doubt;

/// Heads have a constant length, because a head may be replaced after a reader has asked S3 for its length.
const HEAD_BYTES: usize = 640;

/// How far a chain reaches. Times are milliseconds since 1970.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(in crate::commands) struct Head {
    /// The full backup has no write after this time.
    pub(in crate::commands) from_ms: u64,
    /// The state at `from_ms` needs the changes up to the entry with this index.
    pub(in crate::commands) from_index: u64,
    /// The chain has every write up to this time.
    pub(in crate::commands) through_ms: u64,
    /// The changes begin after the entry with this index.
    pub(in crate::commands) start: u64,
    /// The last entry.
    pub(in crate::commands) index: u64,
    pub(super) term: u64,
    pub(super) hash: Option<u64>,
    /// No entry has a later revision.
    pub(in crate::commands) revision: u64,
    /// A hash of the keys to which the files are encrypted.
    pub(super) recipients: u64,
    #[serde(default)]
    pub(super) lineage: Lineage,
    /// The largest disagreement between the clocks of the backup process and a node, or zero.
    #[serde(default)]
    pub(super) skew_ms: u64,
    /// The last entry when those clocks have last disagreed.
    #[serde(default)]
    pub(super) skew_index: u64,
    /// The revision at `through_ms`. It is less than `revision` while the chain is catching up.
    #[serde(default)]
    pub(super) through_revision: Option<u64>,
    /// The fields of the [`Doubt`] that covers everything that the nodes have reported to this chain.
    #[serde(default)]
    pub(super) doubt: Option<(u64, u64, u64, bool)>,
}

impl Head {
    pub(super) fn doubt(&self) -> Option<Doubt> {
        let (first_index, last_index, by_ms, includes_confirmed) = self.doubt?;
        Some(Doubt { first_index, last_index, by_ms, includes_confirmed })
    }

    /// A node forgets a doubt when it compacts those revisions, but the backups still have them.
    pub(super) fn add_doubt(&mut self, ClockDoubt { first_index, last_index, by_ms, includes_confirmed }: ClockDoubt) {
        let new = Doubt { first_index, last_index, by_ms, includes_confirmed };
        let all = self.doubt().map_or(new, |old| old.join(new));
        self.doubt = Some((all.first_index, all.last_index, all.by_ms, all.includes_confirmed));
    }

    pub(super) fn place(&self) -> LogPlace {
        LogPlace { index: self.index, term: self.term, hash: self.hash }
    }

    pub(in crate::commands) fn read(destination: &Destination, backup: &BackupName) -> Result<Head, ReadError> {
        let body = read_sealed(destination, &backup.head(), None)?;
        serde_json::from_slice(&body).map_err(|_| ReadError::Newer)
    }

    /// The head is never encrypted, because a follower has no secret key and must be able to resume.
    pub(super) fn write(&self, destination: &Destination, backup: &BackupName) -> anyhow::Result<()> {
        let name = backup.head();
        let file = seal(&name, format!("{:HEAD_BYTES$}", serde_json::to_string(self)?).as_bytes(), None)?;
        destination.put(&name, file).with_context(|| format!("cannot store {name}"))
    }
}

pub(in crate::commands) fn read_changes(
    destination: &Destination,
    backup: &BackupName,
    indexes: &RangeInclusive<u64>,
    identity: Option<&Path>,
) -> Result<Vec<Entry>, ReadError> {
    let body = Bytes::from(read_sealed(destination, &backup.changes(indexes), identity)?);
    let entries = LogEntries::decode(body).map_err(|_| ReadError::Newer)?.entries;
    entries
        .into_iter()
        .zip(indexes.clone())
        .map(|(entry, index)| entry.into_entry(LogIndex(index)).ok_or(ReadError::Newer))
        .collect()
}

fn read_sealed(destination: &Destination, name: &str, identity: Option<&Path>) -> Result<Vec<u8>, ReadError> {
    let mut file = Vec::new();
    destination
        .reader(name)
        .map_err(ReadError::Io)?
        .take(SEALED_BYTES_MAX)
        .read_to_end(&mut file)
        .map_err(ReadError::Io)?;
    unseal(name, file, identity)
}
