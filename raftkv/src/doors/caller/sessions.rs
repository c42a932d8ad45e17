//! Gives forwarded writes a session, so that they can be sent again when the leader fails.
//!
//! etcd's clients have no sessions and never repeat a write. But the member that forwards a write
//! outlives the leader's failure, so it can repeat the write for them. It has one session for each
//! user, because the responses in a session belong to the user who opened it.
//!
//! A write goes without a session when the cluster has none to give or the session has too many
//! open writes. Its outcome is then unknown if the leader fails.

use super::{Caller, RETRY_INTERVAL, may_pass, outcome_unknown};
use client::session::{Number, Sessions, Standing, WINDOW};
use replica::access::Requester;
use std::collections::HashMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;
use storage::state::FORMAT_WITH_TRANSACTIONS;
use tokio::time::{Instant, sleep, timeout_at};
use transport::proto::client as wire;
use transport::{Request, Response};
use wire::ErrorCode;

/// Far longer than any write waits, and short enough that idle users hold no session.
const TTL: Duration = Duration::from_secs(60);
/// How long writes go without a session after the cluster has refused one.
const PAUSE: Duration = Duration::from_secs(10);
/// Past this number of users, the sessions without open writes are forgotten.
const USERS_MAX: usize = 1024;

/// The sessions of this node, by user. While access control is off, all users share one.
#[derive(Default)]
pub(super) struct UserSessions(Mutex<HashMap<String, Arc<UserSession>>>);

struct UserSession {
    numbers: Mutex<Sessions>,
    /// Locked by the write that opens the session. Holds the time of the last refusal.
    opening: tokio::sync::Mutex<Option<Instant>>,
}

/// The number of one write. Dropping it lets the cluster forget the response.
struct Numbered {
    session: Arc<UserSession>,
    number: Number,
}

impl Drop for Numbered {
    fn drop(&mut self) {
        lock(&self.session.numbers).release(self.number);
    }
}

impl UserSessions {
    fn of(&self, user: &str) -> Arc<UserSession> {
        let mut users = lock(&self.0);
        if let Some(session) = users.get(user) {
            return session.clone();
        }
        if users.len() >= USERS_MAX {
            users.retain(|_, session| Arc::strong_count(session) > 1);
        }
        let session =
            UserSession { numbers: Mutex::new(Sessions::new(WINDOW)), opening: tokio::sync::Mutex::default() };
        users.entry(user.to_owned()).or_insert(Arc::new(session)).clone()
    }
}

impl UserSession {
    /// Returns a number, or the reason why there is none.
    fn take(self: &Arc<Self>) -> Result<(Numbered, wire::SessionCall), Standing> {
        let (mut numbers, now) = (lock(&self.numbers), std::time::Instant::now());
        let standing = numbers.standing(now);
        if standing != Standing::Ready {
            return Err(standing);
        }
        let number = numbers.take(now);
        let call = numbers.call(number).expect("the number belongs to the open session");
        Ok((Numbered { session: self.clone(), number }, call))
    }
}

impl Caller {
    /// Carries out a write that has a field for a session, whether its client has set it or not.
    pub(super) async fn write_once(
        &self,
        requester: Requester<'_>,
        mut request: Request,
        deadline: Instant,
    ) -> Response {
        if request.session().is_some() {
            return self.repeat(requester, &request, deadline).await;
        }
        loop {
            let numbered = match timeout_at(deadline, self.number(requester, deadline)).await {
                Ok(Ok(numbered)) => numbered,
                Ok(Err(refused)) => return Response::Error(*refused),
                Err(_) => return Response::error(ErrorCode::NotLeader, "no leader has accepted the write in time"),
            };
            *request.session_mut().expect("the caller has checked this") = numbered.as_ref().map(|(_, call)| *call);
            let Some((numbered, call)) = numbered else {
                return self.offer_until_taken(requester, request, true, deadline).await;
            };
            let response = self.repeat(requester, &request, deadline).await;
            if !matches!(&response, Response::Error(error) if error.code() == ErrorCode::SessionUnknown) {
                return response;
            }
            // It has expired, or access control was switched on. The write was not applied.
            lock(&numbered.session.numbers).forget(call.session);
        }
    }

    /// Sends a write in a session until its outcome is known or the time is over.
    async fn repeat(&self, requester: Requester<'_>, request: &Request, deadline: Instant) -> Response {
        let mut may_be_applied = false;
        loop {
            let response = self.offer_until_taken(requester, request.clone(), true, deadline).await;
            let Response::Error(error) = &response else { return response };
            if error.code() == ErrorCode::OutcomeUnknown && Instant::now() + RETRY_INTERVAL < deadline {
                may_be_applied = true;
                sleep(RETRY_INTERVAL).await;
                continue;
            }
            // These are about the last attempt only. Other errors are the write's recorded outcome.
            let is_about_attempt = matches!(
                error.code(),
                ErrorCode::NotLeader
                    | ErrorCode::Unavailable
                    | ErrorCode::NoSpace
                    | ErrorCode::Permission
                    | ErrorCode::SessionUnknown
                    | ErrorCode::AnswerForgotten
            );
            return if may_be_applied && is_about_attempt { outcome_unknown(&error.message) } else { response };
        }
    }

    /// Takes a number in the user's session, which it opens if necessary. The error says that no
    /// leader can be reached.
    async fn number(
        &self,
        requester: Requester<'_>,
        deadline: Instant,
    ) -> Result<Option<(Numbered, wire::SessionCall)>, Box<wire::Error>> {
        let session = self.sessions.of(match requester {
            Requester::User(user) if self.is_guarded() => user,
            Requester::User(_) | Requester::Unnamed | Requester::Node => "",
        });
        match session.take() {
            Err(Standing::ToOpen) => {}
            taken => return Ok(taken.ok()),
        }
        let status = self.service.host().reporter.ask_driver().await;
        if status.is_none_or(|status| status.format < FORMAT_WITH_TRANSACTIONS) {
            return Ok(None);
        }
        let mut refused_at = session.opening.lock().await;
        match session.take() {
            Err(Standing::ToOpen) if refused_at.is_none_or(|at| at.elapsed() >= PAUSE) => {}
            taken => return Ok(taken.ok()),
        }
        let (ttl_ms, asked_at) = (TTL.as_secs() * 1000, std::time::Instant::now());
        let open = Request::SessionOpen(wire::SessionOpenRequest { ttl_ms });
        let response = self.offer_until_taken(requester, open, true, deadline).await;
        if let Response::SessionOpen(reply) = response {
            lock(&session.numbers).opened(reply.session, TTL, asked_at);
        } else if let Response::Error(error) = response
            && may_pass(&error)
        {
            return Err(error.into());
        } else {
            *refused_at = Some(Instant::now());
        }
        Ok(session.take().ok())
    }
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
