//! Commands in a session, which are applied once and get the same response on every retry.
//!
//! Every response is stored, including rejections: a retry of a rejected command must not be
//! applied just because the state has changed since. The exceptions are responses that say that the
//! command was not attempted: the session is unknown, the response was already discarded, the
//! session stores too many responses, users and roles have changed since the command's author read
//! them, or an alarm or a migration does not permit the command.
//!
//! A session expires when the expiry command is applied, not when its time to live runs out. Until
//! the expiry command is applied, a late command still finds the session and extends it.

use super::super::engine::{Engine, Table};
use super::super::error::{CorruptRow, StateError};
use super::super::outcome::Outcome;
use super::Run;
use super::change::Stop;
use crate::payload::{Command, Owner, SessionCall};
use crate::state::tables::layout::LayoutError;
use crate::state::tables::meta;
use crate::state::tables::session::{CallAction, ResponseLimits, response_row};
use crate::state::tables::stored_response;
use crate::state::tables::usage::SESSION_OWNER;
use bytes::Bytes;

impl<'a, E: Engine> Run<'a, E> {
    /// Applies a command, unless it has been applied before.
    pub(super) fn call(
        &mut self,
        call: SessionCall,
        owner: Option<&Owner>,
        command: &Command<'a>,
    ) -> Result<Outcome, StateError> {
        let is_limited = self.writer.rules.limits_responses;
        let limits = if is_limited { self.thresholds.responses } else { ResponseLimits::NONE };
        let called = self.sessions.call(call, self.user, self.cluster_meta.time_ms, limits);
        self.hash_session(call.session);
        let row_key = response_row(call.session, call.sequence);
        let answer = match called {
            Err(refused) => return Ok(refused),
            Ok(CallAction::Apply) => {
                let outcome = self.apply_command(owner, command)?;
                if matches!(outcome, Outcome::AccessOutdated { .. } | Outcome::Restricted(_)) {
                    return Ok(outcome);
                }
                let answer = stored_response::encode(&outcome);
                self.writer.hash_meta(&row_key, &answer);
                self.sessions.keep(call, answer, limits);
                return Ok(outcome);
            }
            Ok(CallAction::Duplicate(answer)) => Some(answer),
            Ok(CallAction::DuplicateInRow) => None,
        };
        self.decode_response(&row_key, answer)
    }

    /// Decodes a stored response, and reads it from its row unless it is given.
    fn decode_response(&self, row_key: &[u8], answer: Option<Bytes>) -> Result<Outcome, StateError> {
        let answer = if answer.is_some() { answer } else { self.engine.load(Table::Meta, row_key)? };
        let outcome = answer.ok_or(LayoutError::Missing).and_then(|answer| stored_response::decode(&answer));
        Ok(outcome.map_err(|cause| CorruptRow::new(Table::Meta, row_key, cause))?)
    }

    /// Replaces the responses that may contain a compacted value. A retry of their commands is still not applied.
    pub(super) fn forget_responses(&mut self) -> Result<(), StateError> {
        for (id, sequence) in self.sessions.stored() {
            let row_key = response_row(id, sequence);
            let outcome = self.decode_response(&row_key, self.sessions.in_memory(id, sequence))?;
            if outcome.has_value_before(self.cluster_meta.compacted) {
                let oldest = sequence.saturating_add(1);
                let answer = stored_response::encode(&Outcome::AnswerForgotten { sequence, oldest });
                self.writer.hash_meta(&row_key, &answer);
                self.sessions.replace(id, sequence, answer);
            }
        }
        Ok(())
    }

    pub(super) fn open_session(
        &mut self,
        ttl_ms: u64,
        sessions_max: u32,
        answers_max: u32,
        owner: Option<&Owner>,
    ) -> Result<Outcome, Stop> {
        let owners = &mut self.usage.lock().sessions;
        let may_exceed = owner.is_some_and(|owner| owners.may_use_reserve(owner, self.sessions.len(), sessions_max));
        let sessions_max = if may_exceed { u32::MAX } else { sessions_max };
        let id = self.sessions.open(ttl_ms, sessions_max, answers_max, self.user, self.cluster_meta.time_ms)?;
        self.hash_session(id);
        if let Some(owner) = owner {
            owners.insert(id, owner);
            self.writer.meta(&meta::numbered(SESSION_OWNER, id), &owner.encode());
        }
        Ok(Outcome::SessionOpened { id })
    }

    pub(super) fn close_session(&mut self, id: u64) -> Outcome {
        // A session is invisible to users other than its owner.
        if self.user.is_none() || self.sessions.is_visible_to(id, self.user) {
            self.end_session(id);
        }
        Outcome::SessionClosed
    }

    pub(super) fn end_session(&mut self, id: u64) {
        self.sessions.end(id);
        if self.usage.lock().sessions.remove(id) {
            self.writer.remove_meta(&meta::numbered(SESSION_OWNER, id));
        }
        self.hash_session(id);
    }

    fn hash_session(&mut self, id: u64) {
        match self.sessions.hashed(id) {
            (row_key, Some(header)) => self.writer.hash_meta(&row_key, &header),
            (row_key, None) => self.writer.hash_meta_removed(&row_key),
        }
    }
}
