//! Alarms and revocations, and the commands that an alarm or a migration refuses.

use super::Refusal;
use super::migration::Migration;
use bytes::Bytes;
use std::collections::{BTreeMap, BTreeSet};
use storage::payload::{Alarm, AlarmKind, Command, HistoryCommand};
use storage::state::{CutOverStage, MigrationPhase, Outcome, Restriction, Thresholds};

/// Everything that restricts the clients.
#[derive(Debug, Clone, Default)]
pub(crate) struct Restrictions {
    pub(crate) alarms: BTreeSet<Alarm>,
    pub(crate) revocations: BTreeMap<Vec<u8>, u64>,
    pub(crate) notes: BTreeMap<Vec<u8>, Bytes>,
    pub(crate) migration: Option<Migration>,
}

impl Restrictions {
    pub(super) fn set_alarm(&mut self, alarm: Alarm, is_active: bool, limits: &Thresholds) -> Result<Outcome, Refusal> {
        match (is_active, self.alarms.contains(&alarm)) {
            (false, false) => return Err(Outcome::AlarmInactive),
            (false, true) => self.alarms.remove(&alarm),
            (true, false) if self.alarms.len() >= limits.alarms_max => return Err(Outcome::AlarmsFull),
            (true, _) => self.alarms.insert(alarm),
        };
        Ok(Outcome::AlarmSet)
    }

    pub(super) fn revoke(&mut self, subject: &[u8], time: u64, limits: &Thresholds) -> Result<Outcome, Refusal> {
        let known = self.revocations.get(subject).copied();
        if known.is_none() && self.revocations.len() >= limits.revocations_max {
            return Err(Outcome::RevocationsFull);
        }
        self.revocations.insert(subject.to_vec(), time.max(known.unwrap_or(0)));
        Ok(Outcome::CertificatesRevoked)
    }

    pub(crate) fn is_migrating(&self) -> bool {
        self.migration.as_ref().is_some_and(|migration| migration.phase != MigrationPhase::Finished)
    }

    /// Whether nothing but a migration may create a revision.
    pub(super) fn is_frozen(&self) -> bool {
        self.is_migrating() || self.alarm(AlarmKind::Corrupt).is_some()
    }

    fn alarm(&self, kind: AlarmKind) -> Option<Restriction> {
        self.alarms.iter().any(|alarm| alarm.kind == kind).then_some(Restriction::Alarm(kind))
    }

    pub(super) fn refusal(&self, command: &Command<'_>) -> Option<Restriction> {
        let of_migration = self.migration.as_ref().filter(|_| self.is_migrating()).map(|migration| {
            let has_begun = matches!(migration.stage, CutOverStage::Begun | CutOverStage::Sealed);
            if has_begun { Restriction::CuttingOver } else { Restriction::Migrating }
        });
        let of_changes = of_migration.or(self.alarm(AlarmKind::Corrupt));
        let of_growth = of_changes.or(self.alarm(AlarmKind::NoSpace));
        match command {
            Command::Put(_) | Command::GrantLease { .. } => of_growth,
            Command::Transaction { transaction, .. } if !super::transactions::puts(transaction).is_empty() => of_growth,
            Command::Transaction { .. } | Command::DeleteRange { .. } | Command::RevokeLease { .. } => of_changes,
            Command::Compact { .. }
            | Command::History(HistoryCommand::CompactOlder { .. } | HistoryCommand::CompactUnheld { .. }) => {
                self.alarm(AlarmKind::Corrupt)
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
}
