//! Proposes audit settings and audit records on the leader.

use super::{ChangeRequest, ChangeWaiter, Driver, FormatPending, Host};
use bytes::Bytes;
use raft::{Event, Instant, LogPosition};
use storage::state::{AuditSettings, FORMAT_WITH_AUDIT};

impl<H: Host> Driver<H> {
    /// Proposes a membership with changed audit settings. `edit` receives the settings in effect,
    /// so that it does not undo another change.
    ///
    /// # Errors
    /// While the format in effect is too old. Otherwise the waiter is called, as for any change.
    pub fn change_audit(
        &mut self,
        now: Instant,
        edit: impl FnOnce(&mut AuditSettings),
        waiter: ChangeWaiter,
    ) -> Result<(), FormatPending> {
        self.check_format(FORMAT_WITH_AUDIT)?;
        let mut settings = AuditSettings::of(self.node.status().membership).unwrap_or_default();
        edit(&mut settings);
        self.change_membership(now, ChangeRequest { changes: Vec::new(), dry_run: false, waiter }, Some(settings));
        Ok(())
    }

    /// Proposes an encoded [`AuditRecord`](storage::state::AuditRecord) as an entry of its own.
    /// Returns its position; `None` if it is refused.
    pub fn propose_record(&mut self, now: Instant, payload: Bytes) -> Option<LogPosition> {
        self.check_format(FORMAT_WITH_AUDIT).ok()?;
        self.propose_separately(now, |driver| driver.step(now, Event::Propose { payload }))
    }
}
