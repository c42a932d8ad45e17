//! Sessions, in the simplest possible form.

use super::Refusal;
use super::quotas::has_capacity;
use std::collections::BTreeMap;
use storage::payload::{Owner, SessionCall};
use storage::state::{Outcome, ResponseLimits};

#[derive(Debug)]
struct Session {
    ttl_ms: u64,
    used_ms: u64,
    oldest: u64,
    answers_max: u32,
    owner: Option<String>,
    /// The caller that the limit on sessions counts.
    opener: Option<Owner>,
    answers: BTreeMap<u64, Outcome>,
}

impl Session {
    /// Whether `user` may use the session. Without access control, there is no user.
    fn is_open_to(&self, user: Option<&str>) -> bool {
        user.is_none() || self.owner.as_deref() == user
    }
}

/// All sessions.
#[derive(Debug, Default)]
pub(super) struct Sessions {
    sessions: BTreeMap<u64, Session>,
    id_max: u64,
}

/// A session's command that is not executed.
pub(super) struct Known {
    pub(super) outcome: Outcome,
    /// Whether the command was executed before, so that `outcome` is its cached response.
    pub(super) is_answer: bool,
}

impl Sessions {
    pub(super) fn open(
        &mut self,
        ttl_ms: u64,
        sessions_max: u32,
        answers_max: u32,
        owner: Option<&str>,
        opener: Option<&Owner>,
        now_ms: u64,
    ) -> Result<Outcome, Refusal> {
        if !has_capacity(&self.openers(), opener, sessions_max) {
            return Err(Outcome::SessionsFull { sessions_max });
        }
        self.id_max += 1;
        let (owner, answers) = (owner.map(str::to_owned), BTreeMap::new());
        let session =
            Session { ttl_ms, used_ms: now_ms, oldest: 0, answers_max, owner, opener: opener.cloned(), answers };
        self.sessions.insert(self.id_max, session);
        Ok(Outcome::SessionOpened { id: self.id_max })
    }

    pub(super) fn openers(&self) -> Vec<Option<&Owner>> {
        self.sessions.values().map(|session| session.opener.as_ref()).collect()
    }

    pub(super) fn close(&mut self, id: u64, user: Option<&str>) -> Outcome {
        if self.sessions.get(&id).is_some_and(|session| session.is_open_to(user)) {
            self.sessions.remove(&id);
        }
        Outcome::SessionClosed
    }

    /// Decides whether a session's command is executed.
    pub(super) fn begin(
        &mut self,
        call: SessionCall,
        user: Option<&str>,
        now_ms: u64,
        limits: Option<ResponseLimits>,
    ) -> Result<(), Known> {
        let others = self.sessions.iter().filter(|(id, _)| **id != call.session);
        let of_others: usize = others.map(|(_, session)| session.answers.len()).sum();
        let refuse = |outcome| Err(Known { outcome, is_answer: false });
        let Some(session) = self.sessions.get_mut(&call.session).filter(|session| session.is_open_to(user)) else {
            return refuse(Outcome::SessionUnknown { id: call.session });
        };
        session.used_ms = session.used_ms.max(now_ms);
        session.oldest = session.oldest.max(call.oldest);
        let oldest = session.oldest;
        session.answers.retain(|sequence, _| *sequence >= oldest);
        if let Some(answer) = session.answers.get(&call.sequence) {
            return Err(Known { outcome: answer.clone(), is_answer: true });
        }
        if call.sequence < oldest {
            return refuse(Outcome::AnswerForgotten { sequence: call.sequence, oldest });
        }
        let reached = limits.filter(|limits| of_others + session.answers.len() >= limits.responses_max);
        let answers_max = reached.map_or(u32::MAX, |limits| limits.reserved).min(session.answers_max);
        if session.answers.len() as u64 >= u64::from(answers_max) {
            return refuse(Outcome::AnswersFull { answers_max });
        }
        Ok(())
    }

    pub(super) fn answer(&mut self, call: SessionCall, outcome: &Outcome) {
        // A command may close its own session.
        if let Some(session) = self.sessions.get_mut(&call.session) {
            session.answers.insert(call.sequence, outcome.clone());
        }
    }

    /// Replaces the responses that may contain a value that is compacted at this revision.
    pub(super) fn forget(&mut self, compacted: u64) {
        for (sequence, answer) in self.sessions.values_mut().flat_map(|session| &mut session.answers) {
            if answer.has_value_before(compacted) {
                *answer = Outcome::AnswerForgotten { sequence: *sequence, oldest: sequence + 1 };
            }
        }
    }

    pub(super) fn next_expiry_ms(&self) -> Option<u64> {
        self.sessions.values().map(|session| session.used_ms.saturating_add(session.ttl_ms)).min()
    }

    /// Removes expired sessions, oldest first, and returns how many were removed.
    pub(super) fn expire(&mut self, sessions_max: u32, now_ms: u64) -> u64 {
        let ends = |session: &Session| session.used_ms.saturating_add(session.ttl_ms);
        let mut due: Vec<(u64, u64)> = self
            .sessions
            .iter()
            .map(|(id, session)| (ends(session), *id))
            .filter(|(expires_at_ms, _)| *expires_at_ms <= now_ms)
            .collect();
        due.sort_unstable();
        due.truncate(usize::try_from(sessions_max).expect("u32 fits usize"));
        for (_, id) in &due {
            self.sessions.remove(id);
        }
        due.len() as u64
    }
}
