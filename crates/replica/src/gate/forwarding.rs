//! Executes a request on this node or forwards it to the leader, for clients that are not aware of
//! leaders.
//!
//! Every attempt begins on this node, whose driver may forward a write in a batch
//! (`consensus/driver/writes/forwarding/`). If the driver refuses, the request is sent to the leader as a
//! request of the client protocol.
//!
//! "Not the leader" and "unavailable" mean that a request was certainly not applied, so it may be
//! sent again. A write whose response is lost may have been applied, so it is sent again only in a
//! session, where the cluster applies the write only once. etcd's clients have no sessions and
//! never repeat a write. The member that forwards a write keeps running when the leader fails. That
//! member therefore sends such a request in a session of its own, and repeats it on behalf of the
//! client.
//!
//! The order of the attempts is decided here. Connections and timers belong to a [`Forwarder`],
//! which the server implements with tokio, and which the simulator implements with its queue of
//! events.

use super::{Intent, Refusal, Repeat};
use protocol::proto::client as wire;
use protocol::{CallError, Request, Response};
use std::ops::ControlFlow::{self, Break, Continue};
use wire::ErrorCode;

/// The node on which one request has arrived. It knows the request's user and its deadline.
pub trait Forwarder {
    /// A connection to the leader.
    type Link;
    /// A sequence number in a session of this node. Dropping it lets the cluster forget the
    /// response.
    type Number;

    /// Passes the request to the service of this node.
    fn call_here(&self, request: Request) -> impl Future<Output = Result<Response, Refusal>>;
    /// Whether the request may be carried out by another member.
    fn may_forward(&self) -> bool;
    /// Returns the reason why no further attempt from this node can succeed, if there is one.
    fn reason_to_stop(&self) -> Option<Refusal>;
    /// Connects to the leader. Returns `None` if it cannot be reached.
    fn connect(&self, leader: &wire::Member) -> impl Future<Output = Option<Self::Link>>;
    /// Sends the request to the leader. If the request `is_repeatable`, the wait also ends when
    /// another member becomes the leader, because a failed machine closes no connection.
    fn send(
        &self,
        leader: &Self::Link,
        request: &Request,
        is_repeatable: bool,
    ) -> impl Future<Output = Result<Response, CallError>>;
    /// Allocates a sequence number in the user's session, which is opened at this leader if
    /// necessary. Returns `Continue(None)` if the cluster cannot provide a session, and `Break` if
    /// the leader has not responded.
    fn number(
        &self,
        leader: &Self::Link,
    ) -> impl Future<Output = ControlFlow<(), Option<(Self::Number, wire::SessionCall)>>>;
    /// Drops the session of this number, which the cluster does not know.
    fn forget_session(&self, number: Self::Number);
    /// Waits before the next attempt. Returns false, without waiting, if the deadline is too close.
    fn pause(&self) -> impl Future<Output = bool>;
}

/// Tries a request on this node and at the leader until it has an outcome or its deadline passes.
///
/// # Errors
/// Returns the last refusal, unless an earlier attempt may have been applied.
pub async fn execute<F: Forwarder>(node: &F, request: Request) -> Result<Response, Refusal> {
    let mut call = Call { node, request, number: None, may_be_applied: false, may_add_session: true };
    // The futures for forwarding are boxed because they are large, and most requests do not need them.
    loop {
        let response = node.call_here(call.request.clone()).await;
        let refused = match call.classify_response(response) {
            Break(response) => return response,
            Continue(refused) => refused,
        };
        if !node.may_forward() && refused.code() != ErrorCode::Unavailable {
            return call.fail(refused);
        }
        if let Some(reason_to_stop) = node.reason_to_stop() {
            return call.fail(reason_to_stop);
        }
        // Only a node that is not the leader names another node as the leader.
        if let Some(leader) = refused.leader().filter(|leader| !leader.client_address.is_empty())
            && let Some(leader) = Box::pin(node.connect(leader)).await
            && let Break(response) = Box::pin(call.forward(&leader)).await
        {
            return response;
        }
        if !node.pause().await {
            return call.fail(refused);
        }
    }
}

/// Returns the error for a write that may or may not be applied.
#[must_use]
pub fn outcome_unknown(cause: &str) -> Refusal {
    Refusal::new(ErrorCode::OutcomeUnknown, format!("the outcome of the write is unknown: {cause}"))
}

/// One request and what is known of its attempts.
struct Call<'a, F: Forwarder> {
    node: &'a F,
    request: Request,
    /// Set if the request's session belongs to this node, and not to the client.
    number: Option<F::Number>,
    /// An earlier attempt has ended without an outcome.
    may_be_applied: bool,
    may_add_session: bool,
}

impl<F: Forwarder> Call<'_, F> {
    /// Makes one attempt at the leader. Returns `Continue` if another attempt may follow.
    async fn forward(&mut self, leader: &F::Link) -> ControlFlow<Result<Response, Refusal>> {
        if self.may_add_session
            && self.request.is_write()
            && let Some(session @ None) = self.request.session_mut()
        {
            let Continue(numbered) = self.node.number(leader).await else { return Continue(()) };
            (self.number, *session) = numbered.unzip();
        }
        let cause = match self.node.send(leader, &self.request, self.is_repeatable()).await {
            // This includes a leader that was removed, because its successor accepts the request.
            Ok(Response::Error(refused)) if refused.code() == ErrorCode::NotLeader => return Continue(()),
            Ok(response) => return self.classify_response(Refusal::decode(response)).map_continue(drop),
            Err(CallError::NotSent { .. }) => return Continue(()),
            Err(CallError::TooLarge { bytes, limit }) => {
                let text = format!("the request has {bytes} bytes, and at most {limit} can be forwarded to the leader");
                return Break(Err(Refusal::new(ErrorCode::TooLarge, text)));
            }
            Err(CallError::OutcomeUnknown { .. } | CallError::NoAnswer { .. }) if self.repeat() == Repeat::Read => {
                return Continue(());
            }
            Err(CallError::OutcomeUnknown { cause }) => cause,
            Err(CallError::NoAnswer { after }) => format!("the leader did not respond within {} ms", after.as_millis()),
        };
        self.classify_response(Err(outcome_unknown(&cause))).map_continue(drop)
    }

    /// Returns the response for the client, or the error of an attempt that may be repeated.
    fn classify_response(
        &mut self,
        response: Result<Response, Refusal>,
    ) -> ControlFlow<Result<Response, Refusal>, Refusal> {
        let Err(error) = response else { return Break(response) };
        let code = error.code();
        if code == ErrorCode::OutcomeUnknown && self.is_repeatable() {
            self.may_be_applied = true;
        } else if code == ErrorCode::SessionUnknown
            && let Some(number) = self.number.take()
        {
            // The session has expired, or access control was switched on.
            self.node.forget_session(number);
            if self.may_be_applied {
                return Break(self.fail(error));
            }
            *self.request.session_mut().expect("the request has had a number") = None;
            return Continue(Refusal::new(ErrorCode::Unavailable, "no session could be opened in time"));
        } else if code == ErrorCode::NoSpace
            && !self.may_be_applied
            && let Request::Transaction(transaction) = &mut self.request
            && self.number.take().is_some()
        {
            // Only the response that this node's session would store may lack the space. The client has
            // not asked for a session, and must get the same result as from the leader.
            (transaction.session, self.may_add_session) = (None, false);
        } else if !error.is_transient() {
            return Break(self.fail(error));
        }
        Continue(error)
    }

    /// Returns the response after the last attempt has failed with this error.
    fn fail(&self, error: Refusal) -> Result<Response, Refusal> {
        // These errors describe the last attempt only. The others are the write's recorded outcome.
        let is_about_attempt = matches!(
            error.code(),
            ErrorCode::NotLeader
                | ErrorCode::Unavailable
                | ErrorCode::NoSpace
                | ErrorCode::Corrupt
                | ErrorCode::Permission
                | ErrorCode::SessionUnknown
                | ErrorCode::AnswerForgotten
        );
        // A repeated compaction fails if its own first attempt has succeeded.
        let is_own_doing = error.code() == ErrorCode::Compacted && self.repeat() == Repeat::Idempotent;
        let is_unknown = self.may_be_applied && (is_about_attempt || is_own_doing);
        Err(if is_unknown { outcome_unknown(&error.to_string()) } else { error })
    }

    fn repeat(&self) -> Repeat {
        Intent::Request(&self.request).row().repeat
    }

    fn is_repeatable(&self) -> bool {
        match self.repeat() {
            Repeat::Read | Repeat::Idempotent => true,
            Repeat::InSession => self.request.session().is_some(),
            Repeat::Never => false,
        }
    }
}

#[cfg(test)]
mod tests;
