//! The sessions in which this node forwards writes.
//!
//! There is one session for each user, because the responses in a session belong to the user who
//! opened it. While a session has [`WINDOW`] writes in flight, further writes wait. A write is sent
//! without a session only if the cluster cannot provide a session. The outcome of such a write is
//! unknown if the leader fails.

use super::forwarder::{LeaderLink, OneCall};
use parking_lot::Mutex;
use protocol::proto::client as wire;
use protocol::session::{Number, Sessions, Standing, WINDOW};
use protocol::{Request, Response};
use replica::gate::forwarding::Forwarder;
use std::collections::HashMap;
use std::ops::ControlFlow::{self, Break, Continue};
use std::sync::Arc;
use std::time::Duration;
use storage::format::STATE_FORMAT_SERVED;
use tokio::sync::Notify;
use tokio::time::Instant;
use wire::ErrorCode;

/// Far longer than any write waits, and short enough that idle users hold no session.
const TTL: Duration = Duration::from_secs(60);
/// How long writes are sent without a session after the cluster has refused to open one.
const PAUSE: Duration = Duration::from_secs(10);
/// Above this number of users, sessions without writes in flight are dropped.
const USERS_MAX: usize = 1024;

/// The sessions of this node, by user. While access control is disabled, all users share one
/// session.
#[derive(Default)]
pub(super) struct UserSessions(Mutex<HashMap<String, Arc<UserSession>>>);

struct UserSession {
    numbers: Mutex<Sessions>,
    /// Wakes the writes that wait for a sequence number.
    released: Notify,
    /// Locked by the write that opens the session. Holds the time of the last refusal.
    opening: tokio::sync::Mutex<Option<Instant>>,
}

/// The sequence number of one write. Dropping it lets the cluster discard the stored response.
pub(super) struct Numbered {
    session: Arc<UserSession>,
    number: Number,
}

impl Numbered {
    pub(super) fn forget_session(self) {
        self.session.numbers.lock().forget(self.number.session());
        self.session.released.notify_waiters();
    }
}

impl Drop for Numbered {
    fn drop(&mut self) {
        let released = self.session.numbers.lock().release(self.number);
        for _ in 0..released {
            self.session.released.notify_one();
        }
    }
}

impl UserSessions {
    fn of(&self, user: &str) -> Arc<UserSession> {
        let mut users = self.0.lock();
        if let Some(session) = users.get(user) {
            return session.clone();
        }
        if users.len() >= USERS_MAX {
            users.retain(|_, session| Arc::strong_count(session) > 1);
        }
        let session = UserSession {
            numbers: Mutex::new(Sessions::new(WINDOW)),
            released: Notify::new(),
            opening: tokio::sync::Mutex::default(),
        };
        users.entry(user.to_owned()).or_insert(Arc::new(session)).clone()
    }
}

impl UserSession {
    /// Waits for a sequence number. Returns `None` if the session must be opened first.
    async fn take(self: &Arc<Self>) -> Option<(Numbered, wire::SessionCall)> {
        loop {
            let mut released = std::pin::pin!(self.released.notified());
            {
                let (mut numbers, now) = (self.numbers.lock(), std::time::Instant::now());
                match numbers.standing(now) {
                    Standing::Ready => {
                        let number = numbers.take(now);
                        let call = numbers.call(number).expect("the number belongs to the open session");
                        return Some((Numbered { session: self.clone(), number }, call));
                    }
                    Standing::ToOpen | Standing::Without => return None,
                    // Registered under the lock, so that no release is missed.
                    Standing::Full => released.as_mut().enable(),
                };
            }
            released.await;
        }
    }
}

impl OneCall<'_> {
    /// See [`Forwarder::number`].
    pub(super) async fn take_number(
        &self,
        leader: &LeaderLink,
    ) -> ControlFlow<(), Option<(Numbered, wire::SessionCall)>> {
        let sender = self.ticket.permissions();
        let user = sender.user().filter(|_| self.executor.node.shared.is_guarded());
        let session = self.executor.sessions.of(user.unwrap_or_default());
        loop {
            if let Some(numbered) = session.take().await {
                return Continue(Some(numbered));
            }
            if !self.open(&session, leader).await? {
                return Continue(None);
            }
        }
    }

    /// Opens the session, unless another write has done so. Returns whether it is open.
    async fn open(&self, session: &UserSession, leader: &LeaderLink) -> ControlFlow<(), bool> {
        // A leader of version 0.3.0 opens no session until all members of a new cluster have started.
        let status = self.executor.node.reporter.ask_driver().await;
        if status.is_none_or(|status| status.format < STATE_FORMAT_SERVED) {
            return Continue(false);
        }
        let mut refused_at = session.opening.lock().await;
        let (ttl_ms, asked_at) = (TTL.as_secs() * 1000, std::time::Instant::now());
        if session.numbers.lock().standing(asked_at) != Standing::ToOpen {
            return Continue(true);
        }
        if refused_at.is_some_and(|at| at.elapsed() < PAUSE) {
            return Continue(false);
        }
        match self.send(leader, &Request::SessionOpen(wire::SessionOpenRequest { ttl_ms }), true).await {
            Ok(Response::SessionOpen(reply)) => {
                session.numbers.lock().opened(reply.session, TTL, asked_at);
                Continue(true)
            }
            Ok(Response::Error(error))
                if matches!(
                    error.code(),
                    ErrorCode::NotLeader | ErrorCode::Unavailable | ErrorCode::OutcomeUnknown
                ) =>
            {
                Break(())
            }
            Ok(_) => {
                *refused_at = Some(Instant::now());
                Continue(false)
            }
            Err(_) => Break(()),
        }
    }
}
