//! Sends writes, either in a session, where they can be retried, or without a session, where they
//! are sent once.
//!
//! [`session`](protocol::session) assigns the sequence numbers. This file waits for a session to be
//! opened, and for a free slot in the session's window, which limits the number of writes in
//! progress. All clones of a client share one session. The first write opens the session, and a
//! later write opens a new session if the cluster no longer knows the old session.

use crate::client::{Client, Deadline, unexpected_response};
use crate::error::{Error, Human};
use crate::routing::clock::Clock;
use crate::routing::directory::Address;
use crate::routing::policy::Purpose;
use parking_lot::{Mutex, MutexGuard};
use protocol::proto::client as wire;
use protocol::session::{Number, Sessions, Standing, WINDOW};
use protocol::{Request, Response};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::Semaphore;

/// How many times one write may move to a new session. A cluster that keeps losing sessions has a
/// problem that retries cannot fix.
const RENEWALS_MAX: u32 = 3;
/// How long closing a session may delay the exit of a program.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(1);

/// The session that all clones of a client share.
pub(crate) struct SharedSession {
    state: Mutex<State>,
    /// Held by the task that opens a session.
    opening: tokio::sync::Mutex<()>,
    /// This clock runs during suspend, because the session can expire in that time.
    clock: Clock,
}

struct State {
    sessions: Sessions,
    /// One permit for each free sequence number in the window of the open session. The semaphore is
    /// closed together with the session.
    free_slots: Arc<Semaphore>,
}

/// A sequence number in use. Dropping it releases the number, with or without a response.
struct Ticket {
    shared: Arc<SharedSession>,
    number: Number,
    free_slots: Arc<Semaphore>,
}

impl Drop for Ticket {
    fn drop(&mut self) {
        let more = self.shared.lock().sessions.release(self.number);
        self.free_slots.add_permits(more);
    }
}

impl SharedSession {
    /// Starts without a session.
    pub(crate) fn new(clock: Clock) -> SharedSession {
        let state = State { sessions: Sessions::new(WINDOW), free_slots: Arc::new(Semaphore::new(0)) };
        SharedSession { state: Mutex::new(state), opening: tokio::sync::Mutex::default(), clock }
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock()
    }

    /// Takes a sequence number if the session that `free_slots` belongs to is still open. The
    /// caller holds a permit of that semaphore, so a number is free.
    fn take(self: &Arc<Self>, free_slots: &Arc<Semaphore>) -> Option<(Ticket, wire::SessionCall)> {
        let mut state = self.lock();
        if !Arc::ptr_eq(&state.free_slots, free_slots) || state.sessions.current().is_none() {
            return None;
        }
        let number = state.sessions.take(self.clock.now());
        let call = state.sessions.call(number).expect("the sequence number belongs to the open session");
        Some((Ticket { shared: self.clone(), number, free_slots: free_slots.clone() }, call))
    }

    fn opened(&self, reply: &wire::SessionOpenReply, asked: std::time::Instant) {
        let mut state = self.lock();
        state.sessions.opened(reply.session, Duration::from_millis(reply.ttl_ms), asked);
        let before = std::mem::replace(&mut state.free_slots, Arc::new(Semaphore::new(WINDOW)));
        before.close();
    }

    fn refused(&self, refusal: &Error) {
        let mut state = self.lock();
        state.sessions.refused(refusal, self.clock.now());
        state.free_slots.close();
    }

    /// Drops the session. Writes that wait for a slot in its window try again.
    fn forget(&self, session: u64) {
        let mut state = self.lock();
        if state.sessions.current() == Some(session) {
            state.sessions.forget(session);
            state.free_slots.close();
        }
    }
}

impl Client {
    /// Executes a write. In a session, it is retried until there is a response. Without a session,
    /// it is sent once.
    pub(crate) async fn write(&self, request: Request) -> Result<(Address, Response), Error> {
        let deadline = Deadline::after(self.timeout());
        let mut renewals = 0;
        loop {
            let Some((ticket, call)) = self.number(deadline).await? else {
                return self.call_until(Purpose::Write, request, deadline).await;
            };
            let numbered = in_session(request.clone(), call);
            match self.call_until(Purpose::RepeatableWrite, numbered, deadline).await {
                // None of its attempts can have arrived: otherwise the route would have reported an
                // unknown outcome.
                Err(error @ Error::SessionUnknown { .. }) => {
                    tracing::debug!(session = call.session, "the cluster no longer knows the session");
                    ticket.shared.forget(ticket.number.session());
                    renewals += 1;
                    if renewals > RENEWALS_MAX {
                        return Err(error);
                    }
                }
                outcome => return outcome,
            }
        }
    }

    /// Returns a sequence number for a write, or `None` if the write must be sent without a
    /// session.
    async fn number(&self, deadline: Deadline) -> Result<Option<(Ticket, wire::SessionCall)>, Error> {
        let Some(shared) = self.session() else { return Ok(None) };
        loop {
            let (standing, free_slots) = {
                let state = shared.lock();
                (state.sessions.standing(shared.clock.now()), state.free_slots.clone())
            };
            match standing {
                Standing::Without => return Ok(None),
                Standing::ToOpen => Box::pin(self.open_session(shared, deadline)).await?,
                Standing::Ready | Standing::Full => {
                    let permit = match free_slots.try_acquire() {
                        Ok(permit) => Ok(Ok(permit)),
                        Err(_) => tokio::time::timeout_at(deadline.at, free_slots.acquire()).await,
                    };
                    // The semaphore is closed if the session was replaced in the meantime.
                    let Ok(permit) = permit.map_err(|_| self.backlog_error())? else { continue };
                    if let Some(taken) = shared.take(&free_slots) {
                        permit.forget();
                        return Ok(Some(taken));
                    }
                }
            }
        }
    }

    /// Opens a session, unless another task has just opened one or the cluster cannot open one.
    async fn open_session(&self, shared: &SharedSession, deadline: Deadline) -> Result<(), Error> {
        let opening = tokio::time::timeout_at(deadline.at, shared.opening.lock()).await;
        let _opening = opening.map_err(|_| self.backlog_error())?;
        if shared.lock().sessions.standing(shared.clock.now()) != Standing::ToOpen {
            return Ok(());
        }
        let asked = shared.clock.now();
        let request = Request::SessionOpen(wire::SessionOpenRequest { ttl_ms: 0 });
        let refusal = match self.call_until(Purpose::OpenSession, request, deadline).await {
            Ok((_, Response::SessionOpen(reply))) if reply.session > 0 => {
                tracing::debug!(session = reply.session, ttl_ms = reply.ttl_ms, "session opened");
                shared.opened(&reply, asked);
                return Ok(());
            }
            Ok((address, _)) => unexpected_response(Purpose::OpenSession, &address),
            Err(error) if error.is_permission() => return Err(error),
            Err(error) => error,
        };
        if deadline.is_over() {
            return Err(not_sent(refusal, self.timeout()));
        }
        tracing::debug!(%refusal, "cannot open a session; writes are temporarily sent without a session");
        shared.refused(&refusal);
        Ok(())
    }

    fn backlog_error(&self) -> Error {
        let cause = format!(
            "nothing could be sent within {}: earlier writes are still waiting for a response",
            Human(self.timeout())
        );
        Error::Unavailable { endpoint: self.directory().configured()[0].to_string(), cause, reason: None }
    }

    /// Closes the session, so that the cluster need not keep it until it expires. This is meant for
    /// short-lived programs. The client remains usable, and opens a new session with its next
    /// write. The call takes at most a second and cannot fail.
    ///
    /// Writes in flight on clones of this client fail with [`Error::OutcomeUnknown`] if their
    /// responses are lost.
    ///
    /// ```no_run
    /// # async fn example(client: raftkv_client::Client) -> Result<(), raftkv_client::Error> {
    /// client.put(("color", "green")).await?;
    /// client.close_session().await;
    /// # Ok(())
    /// # }
    /// ```
    pub async fn close_session(&self) {
        let Some(shared) = self.session() else { return };
        let Some(session) = shared.lock().sessions.current() else { return };
        shared.forget(session);
        let request = Request::SessionClose(wire::SessionCloseRequest { session });
        let deadline = Deadline::after(CLOSE_TIMEOUT.min(self.timeout()));
        if let Err(error) = self.call_until(Purpose::RepeatableWrite, request, deadline).await {
            tracing::debug!(%error, session, "cannot close the session; the session remains until it expires");
        }
    }
}

/// Turns a failure to open a session into the write's error. The write itself was not sent, so the
/// message must not speak of an unknown outcome.
fn not_sent(error: Error, timeout: Duration) -> Error {
    if let Error::OutcomeUnknown { endpoint, .. } = error {
        let cause = format!("no session could be opened within {}, so the write was not sent", Human(timeout));
        return Error::Unavailable { endpoint, cause, reason: None };
    }
    error
}

/// Adds the session and number to a request.
fn in_session(mut request: Request, call: wire::SessionCall) -> Request {
    let session = request.session_mut().expect("only writes with a session field are sent in a session");
    *session = Some(call);
    request
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_unknown_outcome_of_opening_a_session_is_not_that_of_the_write() {
        let unknown =
            Error::OutcomeUnknown { endpoint: "n1:1".into(), cause: "the outcome is unknown".into(), reason: None };
        let error = not_sent(unknown, Duration::from_secs(2));
        assert!(error.is_certainly_not_applied());
        assert_eq!(error.to_string(), "unavailable: no session could be opened within 2 s, so the write was not sent");
    }
}
