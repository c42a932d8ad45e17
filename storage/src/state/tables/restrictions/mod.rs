//! The alarms and the progress of a migration, which restrict what clients may do.
//!
//! They are rows of `meta`, which are missing until they are first written:
//!
//! | key | value |
//! |---|---|
//! | `alarms` | for each alarm in ascending order: member ID (8), kind (1) |
//! | `migration` | phase (1), source (8), owner (8), steps (8), copied revision (8), the next key to copy |
//! | `copied-changes` | the latest copied revision whose own changes were copied too (8) |
//! | `note/NAME` | a note of the migration |

pub(crate) mod past;

use super::cut_over::{CUT_OVER, CutOver, CutOverStage};
use super::layout::LayoutError;
use super::meta::{self, take_u64};
use crate::payload::HistoryCommand;
use crate::payload::{Alarm, AlarmKind, Command};
use crate::state::engine::{Cursor, Engine, Snapshot, Table};
use crate::state::error::{CorruptRow, StateError};
use bytes::{BufMut, Bytes};
use past::{PAST, Past};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

pub(crate) const ALARMS: &[u8] = b"alarms";
pub(crate) const MIGRATION: &[u8] = b"migration";
pub(crate) const COPIED_CHANGES: &[u8] = b"copied-changes";
pub(crate) const NOTE: &[u8] = b"note/";

/// The alarms and the migration of a state.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Restrictions {
    /// The active alarms.
    pub alarms: BTreeSet<Alarm>,
    /// The latest migration, even if it has finished.
    pub migration: Option<Migration>,
    /// The cut-over of that migration.
    pub cut_over: CutOver,
    /// The latest revision at which keys were copied together with the changes of that revision.
    pub copied_changes: u64,
    /// The notes of that migration, by name. They are shared, because each step clones this value.
    pub notes: Arc<BTreeMap<Vec<u8>, Bytes>>,
    /// The holds, which restrict compaction, and the revisions that restores have abandoned.
    pub past: Past,
}

/// Why commands are refused.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Restriction {
    /// A cut-over from etcd has begun.
    CuttingOver,
    /// A migration from etcd has not finished.
    Migrating,
    /// An alarm is active.
    Alarm(AlarmKind),
}

/// The progress of a migration from etcd.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Migration {
    /// What is being done.
    pub phase: MigrationPhase,
    /// Identifies the etcd cluster and the prefix that is migrated.
    pub source: u64,
    /// The process that may send steps.
    pub owner: u64,
    /// The number of steps that have been applied.
    pub steps: u64,
    /// The revision at which the keys were copied, or zero before the first copy. The state does not
    /// have the changes of earlier revisions.
    pub copied_revision: u64,
    /// The first key that has not been copied yet.
    pub next_key: Bytes,
}

/// The phases of a migration, in order.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum MigrationPhase {
    /// The state is reserved for the migration, and is still empty.
    Claimed = 1,
    /// The state has only a part of etcd's keys.
    Copying = 2,
    /// The state equals that of etcd at the same revision.
    Following = 3,
    /// Clients may write.
    Finished = 4,
}

impl Restrictions {
    pub(crate) fn load(engine: &impl Engine) -> Result<Restrictions, StateError> {
        let corrupt = |key| move |cause| CorruptRow::new(Table::Meta, key, cause);
        let alarms = decode_alarms(&engine.load(Table::Meta, ALARMS)?.unwrap_or_default()).map_err(corrupt(ALARMS))?;
        let migration = engine.load(Table::Meta, MIGRATION)?.map(|row| Migration::decode(&row));
        let migration = migration.transpose().map_err(corrupt(MIGRATION))?;
        let cut_over = engine.load(Table::Meta, CUT_OVER)?.map(|row| CutOver::decode(&row));
        let copied_changes =
            engine.load(Table::Meta, COPIED_CHANGES)?.map(|row| meta::decode_u64(COPIED_CHANGES, &row));
        Ok(Restrictions {
            alarms,
            migration,
            cut_over: cut_over.transpose().map_err(corrupt(CUT_OVER))?.unwrap_or_default(),
            copied_changes: copied_changes.transpose()?.unwrap_or(0),
            notes: Arc::new(load_rows(engine, NOTE, |row| Ok(Bytes::copy_from_slice(row)))?),
            past: Past::decode(engine.load(Table::Meta, PAST)?)?,
        })
    }

    /// The phase of the latest migration.
    #[must_use]
    pub fn phase(&self) -> Option<MigrationPhase> {
        self.migration.as_ref().map(|migration| migration.phase)
    }

    /// Whether a migration has started and has not finished.
    #[must_use]
    pub fn is_migrating(&self) -> bool {
        self.phase().is_some_and(|phase| phase != MigrationPhase::Finished)
    }

    /// Whether an attempt to cut over has begun, and has neither opened the state nor been abandoned.
    #[must_use]
    pub fn is_cutting_over(&self) -> bool {
        matches!(self.cut_over.stage, CutOverStage::Begun | CutOverStage::Sealed)
    }

    /// Whether the leases from etcd cannot expire, because etcd may still renew them.
    #[must_use]
    pub fn holds_leases(&self) -> bool {
        self.cut_over.stage == CutOverStage::Opened
    }

    /// Whether a migration has not copied all keys yet, so that reads would miss keys.
    #[must_use]
    pub fn is_incomplete(&self) -> bool {
        matches!(self.phase(), Some(MigrationPhase::Claimed | MigrationPhase::Copying))
    }

    /// Whether an alarm of this kind is active.
    #[must_use]
    pub fn has_alarm(&self, kind: AlarmKind) -> bool {
        self.alarms.iter().any(|alarm| alarm.kind == kind)
    }

    /// Whether neither clients nor the expiry of leases may create revisions.
    pub(crate) fn is_frozen(&self) -> bool {
        self.is_migrating() || self.has_alarm(AlarmKind::Corrupt)
    }

    /// The restriction that refuses the most commands, if there is any.
    #[must_use]
    pub fn strictest(&self) -> Option<Restriction> {
        let of_migration = if self.is_cutting_over() { Restriction::CuttingOver } else { Restriction::Migrating };
        let of_alarms = || self.alarms.iter().map(|alarm| alarm.kind).max().map(Restriction::Alarm);
        self.is_migrating().then_some(of_migration).or_else(of_alarms)
    }

    /// Why a command is refused, if it is. The alarms refuse the same requests as in etcd.
    pub(crate) fn refusal(&self, command: &Command<'_>) -> Option<Restriction> {
        let strictest = self.strictest()?;
        match command {
            Command::Put(_) | Command::GrantLease { .. } => Some(strictest),
            Command::Transaction { transaction, .. } if transaction.puts() => Some(strictest),
            Command::Transaction { .. } | Command::DeleteRange { .. } | Command::RevokeLease { .. } => {
                self.is_frozen().then_some(strictest)
            }
            Command::Compact { .. }
            | Command::History(HistoryCommand::CompactOlder { .. } | HistoryCommand::CompactUnheld { .. }) => {
                self.has_alarm(AlarmKind::Corrupt).then_some(Restriction::Alarm(AlarmKind::Corrupt))
            }
            Command::RaiseFormat { .. }
            | Command::KeepLeaseAlive { .. }
            | Command::Expire { .. }
            | Command::OpenSession { .. }
            | Command::CloseSession { .. }
            | Command::ChangeAccess(_)
            | Command::DeleteUser { .. }
            | Command::SetAlarm { .. }
            | Command::RevokeCertificates { .. }
            | Command::Migrate(_)
            | Command::ReplaceSettings(_)
            | Command::History(_)
            | Command::ChangeRecord(_) => None,
        }
    }

    /// The last revision that etcd has written. Before format 8, only a cut-over has recorded it exactly.
    pub(crate) fn migrated_through(&self) -> u64 {
        let at_least = self.migration.as_ref().map_or(0, |migration| migration.copied_revision.max(2));
        let recorded = self.past.migrated_through.max(self.cut_over.revision);
        if recorded > 0 { recorded } else { at_least }
    }

    pub(crate) fn copied_revision(&self) -> u64 {
        self.migration.as_ref().map_or(0, |migration| migration.copied_revision)
    }

    /// The latest revision whose changes are missing because of a copy, or zero.
    pub(crate) fn last_missing_changes(&self) -> u64 {
        let copied = self.copied_revision();
        copied.saturating_sub(u64::from(self.copied_changes == copied))
    }

    pub(crate) fn encode_alarms(&self) -> Vec<u8> {
        let encode = |alarm: &Alarm| alarm.member.to_be_bytes().into_iter().chain([alarm.kind as u8]);
        self.alarms.iter().flat_map(encode).collect()
    }
}

/// Loads the rows with this prefix, by the rest of their keys.
pub(super) fn load_rows<T>(
    engine: &impl Engine,
    prefix: &[u8],
    decode: impl Fn(&[u8]) -> Result<T, LayoutError>,
) -> Result<BTreeMap<Vec<u8>, T>, StateError> {
    let snapshot = engine.snapshot();
    let mut rows = BTreeMap::new();
    let mut cursor = snapshot.cursor(Table::Meta, prefix, Some(&meta::after(prefix)));
    cursor.seek_first();
    while let Some((key, row)) = cursor.item() {
        rows.insert(
            key[prefix.len()..].to_vec(),
            decode(row).map_err(|cause| CorruptRow::new(Table::Meta, key, cause))?,
        );
        cursor.next();
    }
    cursor.check()?;
    Ok(rows)
}

fn decode_alarms(row: &[u8]) -> Result<BTreeSet<Alarm>, LayoutError> {
    let (alarms, []) = row.as_chunks::<9>() else { return Err(LayoutError::Short { bytes: row.len() }) };
    let decode = |&[member @ .., found]: &[u8; 9]| {
        let kind = AlarmKind::from_number(found.into()).ok_or(LayoutError::Format { found })?;
        Ok(Alarm { member: u64::from_be_bytes(member), kind })
    };
    alarms.iter().map(decode).collect()
}

impl Migration {
    pub(crate) fn encode(&self) -> Vec<u8> {
        let mut row = vec![self.phase as u8];
        [self.source, self.owner, self.steps, self.copied_revision].into_iter().for_each(|number| row.put_u64(number));
        row.put_slice(&self.next_key);
        row
    }

    fn decode(row: &[u8]) -> Result<Migration, LayoutError> {
        use MigrationPhase::{Claimed, Copying, Finished, Following};
        let (&found, mut rest) = row.split_first().ok_or(LayoutError::Short { bytes: 0 })?;
        let phase = [Claimed, Copying, Following, Finished].into_iter().find(|phase| *phase as u8 == found);
        Ok(Migration {
            phase: phase.ok_or(LayoutError::Format { found })?,
            source: take_u64(&mut rest)?,
            owner: take_u64(&mut rest)?,
            steps: take_u64(&mut rest)?,
            copied_revision: take_u64(&mut rest)?,
            next_key: Bytes::copy_from_slice(rest),
        })
    }
}
