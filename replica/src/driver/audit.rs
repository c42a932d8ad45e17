//! What a leader proposes for the audit: its settings, and its records.

use super::{ChangeRefusal, ChangeRequest, ChangeWaiter, Driver, Host};
use bytes::Bytes;
use raft::{Event, Instant, LogPosition, Role};
use storage::state::{AuditSettings, FORMAT_WITH_AUDIT};

impl<H: Host> Driver<H> {
    /// Proposes a membership with other settings. `edit` gets those in effect, so that it undoes no
    /// other change. The waiter is called once, as for any change of the membership.
    pub fn change_audit(&mut self, now: Instant, edit: impl FnOnce(&mut AuditSettings), waiter: ChangeWaiter) {
        let status = self.node.status();
        if let Err(pending) = self.check_format(FORMAT_WITH_AUDIT) {
            return waiter(Err(match status.role {
                Role::Leader => ChangeRefusal::Invalid(pending.to_string()),
                Role::Follower | Role::PreCandidate | Role::Candidate => {
                    ChangeRefusal::NotLeader { leader: status.leader }
                }
            }));
        }
        let mut settings = AuditSettings::of(status.membership).unwrap_or_default();
        edit(&mut settings);
        self.change_membership(now, ChangeRequest { changes: Vec::new(), dry_run: false, waiter }, Some(settings));
    }

    /// Proposes an encoded [`AuditRecord`](storage::state::AuditRecord) as an entry of its own.
    /// Returns its position; `None` if it is refused.
    pub fn propose_record(&mut self, now: Instant, payload: Bytes) -> Option<LogPosition> {
        self.check_format(FORMAT_WITH_AUDIT).ok()?;
        self.propose_apart(now, |driver| driver.step(now, Event::Propose { payload }))
    }
}
