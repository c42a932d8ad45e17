//! Executes a request on this node or forwards it to the leader.

use super::requests::Refused;
use crate::gate::{Refusal, forwarding as current};
use protocol::proto::client as wire;
use protocol::{CallError, Request, Response};
use std::ops::ControlFlow;

/// Whether the same request may be accepted a moment later.
#[must_use]
pub fn is_transient(refused: &wire::Error) -> bool {
    Refusal::Coded(refused.clone().into()).is_transient()
}

/// Whether the node that refuses a request was removed from the cluster.
#[must_use]
pub fn is_from_removed_node(refused: &wire::Error) -> bool {
    Refusal::Coded(refused.clone().into()).is_from_removed_node()
}

/// Returns the error for a write that may or may not be applied.
#[must_use]
pub fn outcome_unknown(cause: &str) -> Response {
    current::outcome_unknown(cause).into()
}

/// The node on which one request has arrived. It knows the request's user and its deadline.
pub trait Forwarder {
    /// A connection to the leader.
    type Link;
    /// A sequence number in a session of this node. Dropping it lets the cluster forget the
    /// response.
    type Number;

    /// Carries out the request on this node.
    fn call_here(&self, request: Request) -> impl Future<Output = Response>;
    /// Whether the request may be carried out by another member.
    fn may_forward(&self) -> bool;
    /// Returns the reason why no further attempt from this node can succeed, if there is one.
    fn reason_to_stop(&self) -> Option<Refused>;
    /// Returns the connection to the leader, if that is another member and was dialled before.
    /// [`execute`] does not need it, because every attempt begins on this node.
    fn connected_leader(&self) -> Option<Self::Link>;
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
pub async fn execute<F: Forwarder>(node: &F, request: Request) -> Response {
    current::execute(&Adapter(node), request).await.unwrap_or_else(Response::from)
}

struct Adapter<'a, F>(&'a F);

impl<F: Forwarder> current::Forwarder for Adapter<'_, F> {
    type Link = F::Link;
    type Number = F::Number;

    async fn call_here(&self, request: Request) -> Result<Response, Refusal> {
        Refusal::decode(self.0.call_here(request).await)
    }

    fn may_forward(&self) -> bool {
        self.0.may_forward()
    }

    fn reason_to_stop(&self) -> Option<Refusal> {
        self.0.reason_to_stop().map(Refusal::Coded)
    }

    fn connect(&self, leader: &wire::Member) -> impl Future<Output = Option<F::Link>> {
        self.0.connect(leader)
    }

    fn send(
        &self,
        leader: &F::Link,
        request: &Request,
        is_repeatable: bool,
    ) -> impl Future<Output = Result<Response, CallError>> {
        self.0.send(leader, request, is_repeatable)
    }

    fn number(
        &self,
        leader: &F::Link,
    ) -> impl Future<Output = ControlFlow<(), Option<(F::Number, wire::SessionCall)>>> {
        self.0.number(leader)
    }

    fn forget_session(&self, number: F::Number) {
        self.0.forget_session(number);
    }

    fn pause(&self) -> impl Future<Output = bool> {
        self.0.pause()
    }
}
