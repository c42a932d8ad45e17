//! The connections and timers that [`replica::gate::forwarding`] uses to execute one request.

use super::sessions::Numbered;
use super::{CONNECT_TIMEOUT, Executor, Outcome, PendingResponse};
use crate::service::host::ServerHost;
use protocol::proto::client as wire;
use protocol::{CallError, Request, Response};
use raft::NodeId;
use replica::gate::forwarding::{Forwarder, outcome_unknown};
use replica::gate::{CALL_TIMEOUT, RETRY_INTERVAL, Ticket};
use replica::serving::refusal::Refusal;
use replica::serving::requests::removed;
use std::ops::ControlFlow;
use std::sync::Arc;
use std::time::Duration;
use storage::payload::KeyRange;
use tokio::time::{Instant, sleep, sleep_until};
use transport::{ClientConnection, OnBehalf};
use wire::ErrorCode;

/// The additional time for a delete of millions of keys, and for the requests that wait for it.
const RANGE_DELETE_TIME: Duration = Duration::from_secs(53);

/// A connection to the member that was the leader when it was dialled.
pub(super) struct LeaderLink {
    id: NodeId,
    connection: Arc<ClientConnection>,
}

/// The context of one request.
pub(super) struct OneCall<'a> {
    pub(super) executor: &'a Executor,
    pub(super) ticket: &'a Ticket<ServerHost>,
    pub(super) may_forward: bool,
    pub(super) deadline: Instant,
}

impl OneCall<'_> {
    /// Whether the request has no time left at `at`. The time for which a large delete keeps it waiting does not count.
    fn is_overdue(&self, at: Instant) -> bool {
        let is_excused = || self.executor.node.applied.has_deleted_many_within(CALL_TIMEOUT);
        at >= self.deadline && (at >= self.deadline + RANGE_DELETE_TIME || !is_excused())
    }

    /// Waits until the request is overdue, and returns how long that took.
    async fn overdue(&self, time_to_apply: Duration) -> Duration {
        let began = Instant::now();
        sleep_until(self.deadline + time_to_apply).await;
        while !self.is_overdue(Instant::now()) {
            sleep(RETRY_INTERVAL).await;
        }
        began.elapsed()
    }
}

impl Forwarder for OneCall<'_> {
    type Link = LeaderLink;
    type Number = Numbered;

    async fn call_here(&self, request: Request) -> Outcome {
        let is_write = request.is_write();
        // The time was spent waiting for a session. An attempt now would leave the outcome unknown.
        if is_write && self.is_overdue(Instant::now()) {
            return Err(Refusal::new(ErrorCode::Unavailable, "no leader has accepted the write in time"));
        }
        let time_to_apply = time_to_apply(&request);
        let (answer, response) = PendingResponse::new(self.ticket.caller().source.clone());
        self.ticket.attempt(request, self.may_forward, answer);
        // Expensive reads have their own time limit.
        if !is_write {
            return response.await;
        }
        tokio::select! {
            biased;
            response = response => response,
            _ = self.overdue(time_to_apply) => {
                // The other nodes may have committed it, for example if only this node's disk hangs.
                let seconds = CALL_TIMEOUT.as_secs();
                Err(outcome_unknown(&format!("this node has not applied the write within {seconds} s")))
            }
        }
    }

    fn may_forward(&self) -> bool {
        self.may_forward
    }

    fn reason_to_stop(&self) -> Option<Refusal> {
        let node = &self.executor.node;
        // A removed node may still know a leader, but that leader no longer accepts its requests.
        if node.removal.is_known() {
            return Some(removed(node.members.own()).into());
        }
        // Access control was enabled while the request was in progress.
        (self.ticket.permissions().is_unnamed() && self.executor.node.shared.is_guarded())
            .then(|| Refusal::new(ErrorCode::Permission, "access control is enabled, and this request names no user"))
    }

    async fn connect(&self, leader: &wire::Member) -> Option<LeaderLink> {
        let connected = self.executor.connection(leader, CONNECT_TIMEOUT).await;
        let connection = connected.inspect_err(|error| tracing::debug!(%error, "the leader cannot be reached")).ok()?;
        Some(LeaderLink { id: NodeId(leader.id), connection })
    }

    async fn send(&self, leader: &LeaderLink, request: &Request, is_repeatable: bool) -> Result<Response, CallError> {
        let sender = self.ticket.permissions();
        // The user who enables access control needs its name before that.
        let user = if matches!(request, Request::AccessChange(_)) {
            sender.user()
        } else {
            sender.verified_user(&self.executor.node.shared.reader())
        };
        let caller = self.ticket.caller().source.as_deref().filter(|_| request.is_write());
        let overdue = self.overdue(time_to_apply(request));
        let on_behalf = OnBehalf { user, credential: sender.credential().bytes(), caller };
        let call = leader.connection.call(request, Some(&on_behalf), overdue);
        let replaced = async {
            let mut role = self.executor.node.role.clone();
            role.wait_for(|changed| changed.and_then(|changed| changed.leader).is_some_and(|now| now != leader.id))
                .await
                .is_ok()
        };
        tokio::select! {
            biased;
            response = call => response,
            true = replaced, if is_repeatable => {
                Err(CallError::OutcomeUnknown { cause: "another member has become the leader".to_owned() })
            }
        }
    }

    async fn number(&self, leader: &LeaderLink) -> ControlFlow<(), Option<(Numbered, wire::SessionCall)>> {
        tokio::select! {
            biased;
            number = self.take_number(leader) => number,
            _ = self.overdue(Duration::ZERO) => ControlFlow::Break(()),
        }
    }

    fn forget_session(&self, number: Numbered) {
        number.forget_session();
    }

    async fn pause(&self) -> bool {
        let has_time = !self.is_overdue(Instant::now() + RETRY_INTERVAL);
        if has_time {
            sleep(RETRY_INTERVAL).await;
        }
        has_time
    }
}

/// Returns the additional time for a request that has been accepted. A delete of millions of keys takes
/// longer than other requests may.
fn time_to_apply(request: &Request) -> Duration {
    let Request::Delete(wire::DeleteRequest { range: Some(range), .. }) = request else { return Duration::ZERO };
    let is_single = KeyRange { start: &range.start, end: range.end.as_deref() }.single_key().is_some();
    if is_single { Duration::ZERO } else { RANGE_DELETE_TIME }
}
