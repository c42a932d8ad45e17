//! A run of entries, decoded before any of them is applied.
//!
//! If this program does not support a feature, it must stop before the first entry of the run has
//! changed anything. So all entries are decoded first. Decoding also collects the keys that the
//! commands name, so that these keys can be loaded together.

use super::super::audit::AuditRecord;
use super::super::error::StateError;
use crate::format::STATE_FORMAT;
use crate::payload::{BatchDecoder, BatchItem, Command, DecodeError, InvalidCommand};
use crate::state::engine::rocks::RocksEngine;
use raft::{Entry, EntryKind, LogPosition, Membership, MembershipError};

/// One decoded entry.
pub(super) struct DecodedEntry<'a> {
    pub(super) position: LogPosition,
    /// The end of the entry's commands in [`DecodedRun::commands`].
    pub(super) commands_end: usize,
    /// The entry's membership, encoded and decoded.
    pub(super) membership: Option<(&'a [u8], Membership)>,
    /// The cluster's time when the entry was proposed.
    pub(super) time_ms: Option<u64>,
}

/// The decoded entries of a run.
pub(crate) struct DecodedRun<'a> {
    pub(super) entries: Vec<DecodedEntry<'a>>,
    pub(super) commands: Vec<Result<BatchItem<'a>, InvalidCommand>>,
    pub(super) payload_bytes: usize,
}

impl RocksEngine {
    /// Begins to read the rows that these entries will replace once they are committed. Does not block.
    pub fn prepare_for(&self, entries: &[Entry]) {
        // An entry that cannot be decoded is reported when it is applied.
        self.announce(|| DecodedRun::decode(entries, STATE_FORMAT).map(|run| run.keys()).unwrap_or_default());
    }
}

impl<'a> DecodedRun<'a> {
    /// Decodes all entries. Fails, before anything is applied, if one of them must not be applied.
    pub(crate) fn decode(entries: &'a [Entry], format_max: u32) -> Result<DecodedRun<'a>, StateError> {
        let mut run = DecodedRun { entries: Vec::with_capacity(entries.len()), commands: Vec::new(), payload_bytes: 0 };
        for entry in entries {
            run.payload_bytes += entry.payload.len();
            let (mut membership, mut time_ms) = (None, None);
            let unknown = |feature| StateError::UnknownFeature { index: entry.index, feature };
            match entry.kind {
                EntryKind::Noop => {}
                EntryKind::Command if AuditRecord::of(entry).map_err(unknown)?.is_some() => {}
                EntryKind::Membership => membership = Some((&entry.payload[..], decode_membership(entry)?)),
                EntryKind::Command => {
                    let decoder = BatchDecoder::new(&entry.payload);
                    time_ms = decoder.time_ms();
                    for command in decoder {
                        run.commands.push(match command {
                            Ok(BatchItem { command: Command::RaiseFormat { to }, .. }) if to > format_max => {
                                return Err(StateError::UnknownFormat { found: to, known: format_max });
                            }
                            Ok(command) => Ok(command),
                            Err(DecodeError::Invalid(invalid)) => Err(invalid),
                            Err(DecodeError::Unknown(feature)) => return Err(unknown(feature)),
                        });
                    }
                }
            }
            let (position, commands_end) = (entry.position(), run.commands.len());
            run.entries.push(DecodedEntry { position, commands_end, membership, time_ms });
        }
        Ok(run)
    }

    /// Returns the single keys that the commands name, sorted and without duplicates. Skips
    /// transactions that name many keys.
    pub(super) fn keys(&self) -> Vec<&'a [u8]> {
        let mut keys = Vec::with_capacity(self.commands.len());
        for item in self.commands.iter().flatten() {
            match &item.command {
                Command::Put(put) => keys.push(put.key),
                Command::DeleteRange { range, .. } => keys.extend(range.single_key()),
                Command::Transaction { transaction, .. } if transaction.names_many() => {}
                Command::Transaction { transaction, .. } => transaction.single_keys(&mut |key| keys.push(key)),
                Command::RaiseFormat { .. }
                | Command::GrantLease { .. }
                | Command::KeepLeaseAlive { .. }
                | Command::RevokeLease { .. }
                | Command::Expire { .. }
                | Command::Compact { .. }
                | Command::OpenSession { .. }
                | Command::CloseSession { .. }
                | Command::ChangeAccess(_)
                | Command::DeleteUser { .. }
                | Command::SetAlarm { .. }
                | Command::RevokeCertificates { .. }
                | Command::Migrate(_)
                | Command::ReplaceSettings(_)
                | Command::History(_)
                | Command::ChangeRecord(_) => {}
            }
        }
        keys.sort_unstable();
        keys.dedup();
        keys
    }

    /// Whether any transaction reads at an explicit revision.
    pub(super) fn reads_history(&self) -> bool {
        let mut commands = self.commands.iter().flatten().map(|item| &item.command);
        commands
            .any(|command| matches!(command, Command::Transaction { transaction, .. } if transaction.reads_history()))
    }
}

/// Decodes the membership of an entry. A membership without voters is never proposed, so it is
/// rejected.
fn decode_membership(entry: &Entry) -> Result<Membership, StateError> {
    let decoded = Membership::decode(&entry.payload);
    let decoded = decoded.and_then(|it| if it.is_empty() { Err(MembershipError::Contradiction) } else { Ok(it) });
    decoded.map_err(|cause| StateError::MembershipChange { index: entry.index, cause })
}
