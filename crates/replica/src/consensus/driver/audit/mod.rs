//! Proposes audit settings and audit records on the leader.

pub(super) mod votes;

use super::{ChangeRequest, ChangeWaiter, Driver, Host};
use bytes::Bytes;
use proof::MemberKey;
use raft::{Event, Instant, LogPosition};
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

/// Called once with the position of a proposed record, or with `None` if it is refused.
pub type RecordWaiter = Box<dyn FnOnce(Option<LogPosition>) + Send>;

impl<H: Host> Driver<H> {
    /// Proposes a membership with changed audit settings.
    pub(super) fn on_audit_edit(&mut self, now: Instant, edit: AuditEdit, waiter: ChangeWaiter) {
        let mut settings = AuditSettings::of(self.node.status().membership).unwrap_or_default();
        settings.interval_ms = edit.interval_ms.unwrap_or(settings.interval_ms);
        settings.set_keys(edit.keys);
        if settings.secret.is_empty() {
            settings.secret = edit.secret;
        }
        self.change_membership(now, ChangeRequest { changes: Vec::new(), dry_run: false, waiter }, Some(settings));
    }

    /// Proposes an encoded [`AuditRecord`](storage::state::AuditRecord) as an entry of its own.
    /// Returns its position; `None` if it is refused.
    pub(crate) fn propose_record(&mut self, now: Instant, payload: Bytes) -> Option<LogPosition> {
        self.propose_separately(now, |driver| driver.step(now, Event::Propose { payload }))
    }
}
