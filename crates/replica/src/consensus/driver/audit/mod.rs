//! Proposes audit settings and audit records on the leader.

pub(super) mod votes;

use super::{ChangeRefusal, ChangeReport, ChangeRequest, ChangeWaiter, Driver, FormatPending, Host};
use bytes::Bytes;
use proof::MemberKey;
use raft::{Event, Instant, LogPosition};
use storage::format::FORMAT_WITH_AUDIT;
use storage::state::AuditSettings;

/// A change of the audit settings. It is applied to the settings in effect, so that it does not undo
/// another change.
#[derive(Debug, Clone, Default)]
pub struct AuditEdit {
    /// The new time between checkpoints. `Some(None)` switches auditing off.
    pub interval_ms: Option<Option<u64>>,
    /// The keys to register, which replace earlier keys of the same members.
    pub keys: Vec<MemberKey>,
    /// A random salt, which is used if the cluster has none yet.
    pub secret: Bytes,
}

/// Why the audit settings were not changed.
#[derive(Debug, Clone)]
pub enum AuditRefusal {
    /// A member does not support auditing.
    FormatPending(FormatPending),
    /// The settings are a part of the membership, whose change was refused.
    Change(ChangeRefusal),
}

/// Called once with the result of a change of the audit settings.
pub type AuditWaiter = Box<dyn FnOnce(Result<ChangeReport, AuditRefusal>) + Send>;

/// Called once with the position of a proposed record, or with `None` if it is refused.
pub type RecordWaiter = Box<dyn FnOnce(Option<LogPosition>) + Send>;

impl<H: Host> Driver<H> {
    /// Proposes a membership with changed audit settings.
    pub(super) fn on_audit_edit(&mut self, now: Instant, edit: AuditEdit, waiter: AuditWaiter) {
        let mut settings = match self.audit_settings() {
            Ok(settings) => settings,
            Err(pending) => return waiter(Err(AuditRefusal::FormatPending(pending))),
        };
        settings.interval_ms = edit.interval_ms.unwrap_or(settings.interval_ms);
        settings.set_keys(edit.keys);
        if settings.secret.is_empty() {
            settings.secret = edit.secret;
        }
        self.propose_audit_settings(now, settings, Box::new(|result| waiter(result.map_err(AuditRefusal::Change))));
    }

    /// Returns the settings in effect, if the format allows them to be changed.
    pub(crate) fn audit_settings(&self) -> Result<AuditSettings, FormatPending> {
        self.check_format(FORMAT_WITH_AUDIT)?;
        Ok(AuditSettings::of(self.node.status().membership).unwrap_or_default())
    }

    pub(crate) fn propose_audit_settings(&mut self, now: Instant, settings: AuditSettings, waiter: ChangeWaiter) {
        self.change_membership(now, ChangeRequest { changes: Vec::new(), dry_run: false, waiter }, Some(settings));
    }

    /// Proposes an encoded [`AuditRecord`](storage::state::AuditRecord) as an entry of its own.
    /// Returns its position; `None` if it is refused.
    pub(crate) fn propose_record(&mut self, now: Instant, payload: Bytes) -> Option<LogPosition> {
        self.check_format(FORMAT_WITH_AUDIT).ok()?;
        self.propose_separately(now, |driver| driver.step(now, Event::Propose { payload }))
    }
}
