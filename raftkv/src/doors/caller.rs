//! Carries out one request: here, or at the leader.
//!
//! "Not the leader" and "unavailable" mean that a request was certainly not applied. So it may go
//! on to the leader, and may be sent again. A write whose answer is lost on the way may have been
//! applied, so it is sent again only in a session (`sessions`).

mod sessions;

use crate::request_times;
use crate::service::{ServerHost, readable};
use raft::{Changed, NodeId, Role};
use replica::access::Requester;
use replica::members::Standing;
use replica::requests::{ReadLevel, error, removed};
use replica::service::{Answer, Interest, Service};
use sessions::UserSessions;
use std::collections::HashMap;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;
use tokio::sync::{oneshot, watch};
use tokio::time::{Instant, timeout_at};
use transport::proto::client as wire;
use transport::{CallError, ClientConnection, ConnectError, Credentials, Request, Response};
use wire::ErrorCode;

/// How long a request waits for a leader, and a write for a majority. If only this node cannot
/// reach the leader, the answer is an error with the leader's address.
pub(super) const CALL_TIMEOUT: Duration = Duration::from_secs(7);
/// The pause before a request that nobody has taken is tried again.
pub(super) const RETRY_INTERVAL: Duration = Duration::from_millis(50);

/// How long a connection to the leader may take. If it is dead, another one leads soon.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(1);

/// The most addresses whose connections are kept.
const ADDRESSES_MAX: usize = 32;

/// The client of a request to the HTTPS port.
#[derive(Debug, Clone, Default)]
pub(super) struct ApiClient {
    /// From its certificate or its token.
    pub(super) name: Option<Arc<str>>,
    /// It is on this machine, and speaks no TLS.
    pub(super) is_plaintext: bool,
}

impl ApiClient {
    /// The client, for the service.
    pub(super) fn requester(&self) -> Requester<'_> {
        self.name.as_deref().map_or(Requester::Unnamed, Requester::User)
    }
}

/// Carries out requests for programs that know nothing of leaders.
pub(crate) struct Caller {
    service: Arc<Service<ServerHost>>,
    credentials: Credentials,
    /// Connections to other members, by their peer addresses.
    members: Mutex<HashMap<String, Dialled>>,
    /// Role, term and leader of this node.
    role: watch::Receiver<Option<Changed>>,
    /// The member that a request was last passed on to.
    last_leader: Mutex<Option<(NodeId, Arc<ClientConnection>)>>,
    sessions: UserSessions,
}

/// The connection to one member. The first request that needs it dials, and the others wait.
type Dialled = Arc<tokio::sync::Mutex<Option<Arc<ClientConnection>>>>;

impl Caller {
    pub(crate) fn new(
        service: Arc<Service<ServerHost>>,
        credentials: Credentials,
        role: watch::Receiver<Option<Changed>>,
    ) -> Caller {
        Caller {
            service,
            credentials,
            members: Mutex::default(),
            role,
            last_leader: Mutex::default(),
            sessions: UserSessions::default(),
        }
    }

    /// The leader, if this node knows one.
    pub(crate) fn leader(&self) -> Option<NodeId> {
        self.role.borrow().and_then(|changed| changed.leader)
    }

    pub(crate) fn leads(&self) -> bool {
        self.role.borrow().is_some_and(|changed| changed.role == Role::Leader)
    }

    pub(crate) fn service(&self) -> &Arc<Service<ServerHost>> {
        &self.service
    }

    /// Whether access control is on, as far as this node knows.
    pub(super) fn is_guarded(&self) -> bool {
        self.service.host().shared.is_guarded()
    }

    /// Waits until this node has applied everything acknowledged so far, if a leader can tell.
    pub(super) async fn catch_up(&self) {
        // Without a leader the caller goes by the state as it is.
        let _ = tokio::time::timeout(CONNECT_TIMEOUT, readable(&self.service, ReadLevel::Linearizable, None)).await;
    }

    /// Carries out a request. Errors are answers too.
    pub(super) async fn call(&self, requester: Requester<'_>, request: Request) -> Response {
        self.offer(requester, request, true).await
    }

    /// Carries out a request on this node, if it leads.
    pub(super) async fn call_as_leader(&self, requester: Requester<'_>, request: Request) -> Response {
        self.offer(requester, request, false).await
    }

    /// Offers a request, and counts it if it fails.
    async fn offer(&self, requester: Requester<'_>, mut request: Request, to_leader: bool) -> Response {
        let deadline = Instant::now() + CALL_TIMEOUT;
        let answer = if to_leader && request.is_write() && request.session_mut().is_some() && !self.leads() {
            Box::pin(self.write_once(requester, request, deadline)).await
        } else {
            self.offer_until_taken(requester, request, to_leader, deadline).await
        };
        if let Response::Error(error) = &answer {
            self.service.host().request_times.count(error);
        }
        answer
    }

    /// Offers a request to this node, and perhaps to the leader, until one of them takes it.
    async fn offer_until_taken(
        &self,
        requester: Requester<'_>,
        request: Request,
        to_leader: bool,
        deadline: Instant,
    ) -> Response {
        // The driver would only name the leader. Boxed, or every request would carry a large
        // future.
        if to_leader
            && request.is_write()
            && let Some((leader, connection)) = self.connected_leader()
            && let Some(answer) = Box::pin(self.pass_on(leader, &connection, requester, &request, deadline)).await
        {
            return answer;
        }
        loop {
            let here = self.call_here(requester, request.clone());
            // Expensive reads have a limit of their own.
            let answer = if request.is_write() {
                timeout_at(deadline, here).await.unwrap_or_else(|_| not_committed())
            } else {
                here.await
            };
            let Response::Error(refused) = &answer else { return answer };
            if !may_pass(refused) || refused.code() == ErrorCode::NotLeader && !to_leader {
                return answer;
            }
            // It may still know a leader, which takes no more requests from it.
            if self.service.host().removal.is_known() {
                return Response::Error(*removed(self.service.host().members.own()));
            }
            // It was switched on while the request was under way. Trying again would not help.
            if requester == Requester::Unnamed && self.is_guarded() {
                return Response::error(ErrorCode::Permission, "access control is on, and this request names no user");
            }
            // Only a node that does not lead names another one.
            let leader = refused.leader.as_ref().filter(|leader| !leader.client_address.is_empty());
            if let Some(leader) = leader
                && let Some(answer) = Box::pin(self.call_leader(leader, requester, &request, deadline)).await
            {
                return answer;
            }
            if Instant::now() + RETRY_INTERVAL >= deadline {
                return answer;
            }
            tokio::time::sleep(RETRY_INTERVAL).await;
        }
    }

    /// Carries out a request on this node.
    pub(crate) async fn call_here(&self, requester: Requester<'_>, request: Request) -> Response {
        let (answer, answered) = Waiting::new();
        request_times::attempt(&self.service, requester, request, answer);
        answered.await
    }

    /// The connection to the leader, if that is another member and was dialled before.
    fn connected_leader(&self) -> Option<(NodeId, Arc<ClientConnection>)> {
        let leader = self.role.borrow().filter(|changed| changed.role == Role::Follower)?.leader?;
        let last = self.last_leader.lock().unwrap_or_else(PoisonError::into_inner);
        last.as_ref().filter(|(id, _)| *id == leader).cloned()
    }

    /// Sends a request to the leader. `None` if it may be sent again.
    async fn call_leader(
        &self,
        leader: &wire::Member,
        requester: Requester<'_>,
        request: &Request,
        deadline: Instant,
    ) -> Option<Response> {
        let connection = match self.connection(leader, CONNECT_TIMEOUT).await {
            Ok(connection) => connection,
            Err(error) => {
                tracing::debug!(%error, "the leader cannot be reached");
                return None;
            }
        };
        *self.last_leader.lock().unwrap_or_else(PoisonError::into_inner) =
            Some((NodeId(leader.id), connection.clone()));
        self.pass_on(NodeId(leader.id), &connection, requester, request, deadline).await
    }

    /// Sends a request on the connection to the leader. `None` if it may be sent again.
    async fn pass_on(
        &self,
        leader: NodeId,
        connection: &ClientConnection,
        requester: Requester<'_>,
        request: &Request,
        deadline: Instant,
    ) -> Option<Response> {
        let remaining = deadline.saturating_duration_since(Instant::now());
        // Members that run an older version know no users, and then access control is off.
        let is_guarded = self.is_guarded() || matches!(request, Request::AccessChange(_));
        let call = async {
            match requester {
                Requester::User(user) if is_guarded => connection.call_of_user(user, request.clone(), remaining).await,
                Requester::User(_) | Requester::Unnamed | Requester::Node => {
                    connection.call_within(request.clone(), remaining).await
                }
            }
        };
        // A leader whose machine has failed closes no connection.
        let replaced = async {
            let mut role = self.role.clone();
            role.wait_for(|changed| changed.and_then(|changed| changed.leader).is_some_and(|now| now != leader))
                .await
                .is_ok()
        };
        let answer = tokio::select! {
            biased;
            answer = call => answer,
            true = replaced, if request.session().is_some() || !request.is_write() => {
                Err(CallError::OutcomeUnknown { cause: "another member has become the leader".to_owned() })
            }
        };
        let cause = match answer {
            Ok(Response::Error(refused)) if matches!(refused.code(), ErrorCode::NotLeader | ErrorCode::Unavailable) => {
                return None;
            }
            Ok(answer) => return Some(answer),
            Err(CallError::NotSent { .. }) => return None,
            // A read changes nothing, so its answer may be lost.
            Err(CallError::OutcomeUnknown { .. } | CallError::NoAnswer { .. }) if !request.is_write() => return None,
            Err(CallError::TooLarge { bytes, limit }) => {
                let text = format!("the request has {bytes} bytes, and at most {limit} can be passed on to the leader");
                return Some(Response::error(ErrorCode::TooLarge, text));
            }
            Err(CallError::OutcomeUnknown { cause }) => cause,
            Err(CallError::NoAnswer { after }) => format!("the leader did not answer within {} ms", after.as_millis()),
        };
        Some(outcome_unknown(&cause))
    }

    /// Sends a read to another member. The error says why there is no answer.
    pub(crate) async fn call_member(
        &self,
        member: &wire::Member,
        request: Request,
        timeout: Duration,
    ) -> Result<Response, String> {
        let connection = self.connection(member, timeout).await?;
        connection.call_within(request, timeout).await.map_err(|error| error.to_string())
    }

    /// Returns the connection to a member. The time counts for every request, whoever dials: if a
    /// member is dead, those that wait must not try it one after the other.
    pub(crate) async fn connection(
        &self,
        member: &wire::Member,
        timeout: Duration,
    ) -> Result<Arc<ClientConnection>, String> {
        let (address, deadline) = (member.peer_address.as_str(), Instant::now() + timeout);
        let dialled = {
            let mut members = self.members.lock().unwrap_or_else(PoisonError::into_inner);
            // Members come and go, but there are never many.
            if members.len() >= ADDRESSES_MAX && !members.contains_key(address) {
                members.clear();
            }
            members.entry(address.to_owned()).or_default().clone()
        };
        let late = |_| format!("no connection to {address} within {} ms", timeout.as_millis());
        let mut dialled = timeout_at(deadline, dialled.lock()).await.map_err(late)?;
        if let Some(connection) = dialled.as_ref().filter(|connection| !connection.is_closed()) {
            return Ok(connection.clone());
        }
        let remaining = || deadline.saturating_duration_since(Instant::now());
        let connected =
            match Box::pin(ClientConnection::connect_as_member(address, &self.credentials, remaining())).await {
                // Older versions take requests only at their client port, and so does every version from a
                // node that was removed.
                Err(ConnectError::Refused { .. }) => {
                    Box::pin(ClientConnection::connect(&member.client_address, &self.credentials, remaining())).await
                }
                connected => connected,
            };
        let (connection, _) = connected.map_err(|error| error.to_string())?;
        Ok(dialled.insert(Arc::new(connection)).clone())
    }
}

/// Whether the same request may be taken a moment later: there may be no leader yet, it may have
/// too much to do, or a new cluster may not be ready. A node that was removed stays so.
pub(super) fn may_pass(refused: &wire::Error) -> bool {
    matches!(refused.code(), ErrorCode::NotLeader | ErrorCode::Unavailable) && !is_from_removed_node(refused)
}

/// Whether the node that refuses a request was removed from the cluster.
pub(super) fn is_from_removed_node(refused: &wire::Error) -> bool {
    refused.leader.as_ref().is_some_and(|leader| leader.kind == Standing::Removed.name())
}

fn not_committed() -> Response {
    outcome_unknown(&format!("it was not committed within {} s", CALL_TIMEOUT.as_secs()))
}

fn outcome_unknown(cause: &str) -> Response {
    Response::error(ErrorCode::OutcomeUnknown, format!("the outcome of the write is unknown: {cause}"))
}

/// The end of a request for the service.
struct Waiting {
    answer: oneshot::Sender<Response>,
    /// Alive as long as somebody waits.
    interest: std::sync::Weak<()>,
}

impl Waiting {
    fn new() -> (Waiting, impl Future<Output = Response> + Send) {
        let (answer, answered) = oneshot::channel();
        let waits = Arc::new(());
        let waiting = Waiting { answer, interest: Arc::downgrade(&waits) };
        let answered = async move {
            let answer = answered.await;
            drop(waits);
            answer.unwrap_or_else(|_| {
                Response::Error(*error(ErrorCode::OutcomeUnknown, "the node gave the request up: it is stopping"))
            })
        };
        (waiting, answered)
    }
}

impl Answer for Waiting {
    fn send(self, response: Response) {
        // The client may have gone.
        let _ = self.answer.send(response);
    }

    fn interest(&self) -> Interest {
        let interest = self.interest.clone();
        Arc::new(move || interest.strong_count() > 0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn waiting_helps_against_everything_but_a_removal() {
        for (code, passes) in
            [(ErrorCode::NotLeader, true), (ErrorCode::Unavailable, true), (ErrorCode::Invalid, false)]
        {
            assert_eq!(may_pass(&error(code, "")), passes, "{code:?}");
        }
        assert!(!may_pass(&replica::requests::removed(NodeId(3))));
    }
}
