//! Applies the commands of an administrator, and changes alarms and revocations.

use super::Run;
use super::change::Stop;
use crate::payload::{Alarm, ControlCommand};
use crate::state::engine::Engine;
use crate::state::error::StateError;
use crate::state::outcome::{CommandOutcome, TransactionOutcome};
use crate::state::tables::restrictions::{ALARMS, ALARMS_MAX, REVOCATIONS_MAX, REVOKED};
use std::sync::Arc;

impl<'a, E: Engine> Run<'a, E> {
    pub(super) fn control(&mut self, command: &ControlCommand<'a>) -> Result<CommandOutcome, StateError> {
        let staged = match command {
            ControlCommand::RaiseAlarm(alarm) => self.set_alarm(*alarm, true),
            ControlCommand::DisarmAlarm(alarm) => self.set_alarm(*alarm, false),
            ControlCommand::Claim { source, owner } => self.claim_migration(*source, *owner),
            ControlCommand::Step { owner, number, step } => self.migrate(*owner, *number, step),
            ControlCommand::Revoke { subject, time } => {
                self.require(self.may_revoke(subject)).map(|()| self.revoke_certificates(subject, *time))
            }
            ControlCommand::CutOver { attempt, step } => self.cut_over(*attempt, *step),
            ControlCommand::ChangeNotes(changes) => self.change_notes(changes),
        };
        match staged {
            Ok(()) => self.commit().map(|()| self.control_outcome(true)),
            Err(Stop::Refused(_)) => {
                self.roll_back();
                Ok(self.control_outcome(false))
            }
            Err(Stop::Failed(error)) => Err(error),
        }
    }

    /// Refuses the current command unless its precondition holds.
    pub(super) fn require(&self, holds: bool) -> Result<(), Stop> {
        if holds { Ok(()) } else { Err(self.refusal()) }
    }

    pub(super) fn refusal(&self) -> Stop {
        self.control_outcome(false).into()
    }

    fn control_outcome(&self, succeeded: bool) -> CommandOutcome {
        let outcome = TransactionOutcome { succeeded, operations: Vec::new() };
        CommandOutcome::Transaction { revision: self.progress.revision, outcome }
    }

    pub(super) fn may_revoke(&self, subject: &[u8]) -> bool {
        let revocations = &self.restrictions.revocations;
        revocations.len() < REVOCATIONS_MAX || revocations.contains_key(subject)
    }

    pub(super) fn revoke_certificates(&mut self, subject: &[u8], time: u64) {
        let latest = Arc::make_mut(self.restrictions).revocations.entry(subject.to_vec()).or_default();
        *latest = time.max(*latest);
        let row = latest.to_be_bytes();
        self.writer.meta(&[REVOKED, subject].concat(), &row);
    }

    fn set_alarm(&mut self, alarm: Alarm, is_active: bool) -> Result<(), Stop> {
        let alarms = &self.restrictions.alarms;
        self.require(alarms.contains(&alarm) || (is_active && alarms.len() < ALARMS_MAX))?;
        let alarms = &mut Arc::make_mut(self.restrictions).alarms;
        if is_active {
            alarms.insert(alarm);
        } else {
            alarms.remove(&alarm);
        }
        self.writer.meta(ALARMS, &self.restrictions.encode_alarms());
        Ok(())
    }
}
