//! Executes requests on this node or on the leader, and keeps the connections to other members.

mod forwarder;
mod sessions;

use crate::service::host::ServerHost;
use crate::service::local_node::LocalNode;
use crate::service::pipeline::{Pipeline, Sender};
use forwarder::{OneCall, Route};
use parking_lot::Mutex;
use protocol::internal::{CallerKey, Source};
use raft::{Changed, NodeId, Role};
use replica::internal::access::Requester;
use replica::internal::forwarding::execute;
use replica::internal::migration::is_barred;
use replica::internal::requests::{ReadLevel, error};
use replica::internal::service::{Answer, Interest, Service};
use replica::internal::shared_state::SharedState;
use replica::internal::shares::Holder;
use sessions::UserSessions;
use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{oneshot, watch};
use tokio::time::{Instant, timeout_at};
use transport::proto::client as wire;
use transport::{ClientConnection, ConnectError, Credentials, Request, Response};
use wire::ErrorCode;

/// How long a request waits for a leader, and a write for a majority. If only this node cannot
/// reach the leader, the response is an error with the leader's address.
pub(crate) const CALL_TIMEOUT: Duration = Duration::from_secs(7);
/// The delay before retrying a request that no node has accepted.
pub(crate) const RETRY_INTERVAL: Duration = Duration::from_millis(50);

/// The timeout for connecting to the leader. If the leader is dead, another node is elected soon.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(1);

/// The maximum number of addresses whose connections are cached.
const ADDRESSES_MAX: usize = 32;

/// The client of a request to the HTTPS port.
#[derive(Clone, Default)]
pub(crate) struct ApiClient {
    /// The name from the client's certificate or token.
    pub(crate) name: Option<Arc<str>>,
    pub(crate) source: Option<Arc<Source>>,
    /// Whether the client connected without TLS.
    pub(crate) is_plaintext: bool,
    /// Whether the client has a token that can read only metrics and health.
    pub(crate) is_monitor: bool,
    /// Set if the name is the common name of a certificate, and the client was admitted without access
    /// control. A migration may bar that name before the client's request or stream has ended.
    pub(crate) barred_by: Option<Arc<SharedState>>,
}

impl ApiClient {
    /// Returns the identity that the service checks permissions for.
    pub(crate) fn requester(&self) -> Requester<'_> {
        let is_allowed = |name: &&str| !self.barred_by.as_ref().is_some_and(|state| is_barred(&state.reader(), name));
        self.name.as_deref().filter(is_allowed).map_or(Requester::Unnamed, Requester::User)
    }

    /// Returns the caller that a shared limit counts.
    pub(crate) fn holder(&self) -> Holder {
        Holder::of(self.source.as_deref())
    }

    /// Returns the caller that a budget counts.
    pub(crate) fn key(&self) -> CallerKey {
        self.source.as_ref().map(|source| source.key()).unwrap_or_default()
    }

    pub(crate) fn sender(&self) -> Sender<'_> {
        Sender { requester: self.requester(), source: self.source.as_ref() }
    }
}

/// Executes requests for clients that do not track the leader.
pub(crate) struct Caller {
    pipeline: Pipeline,
    credentials: Credentials,
    /// Connections to other members, by their peer addresses.
    members: Mutex<HashMap<(u64, String), Dialled>>,
    /// Role, term and leader of this node.
    role: watch::Receiver<Option<Changed>>,
    sessions: UserSessions,
}

/// The connection to one member. The first request that needs it dials, and the others wait.
type Dialled = Arc<tokio::sync::Mutex<Option<Arc<ClientConnection>>>>;

impl Caller {
    pub(crate) fn new(pipeline: Pipeline, credentials: Credentials, role: watch::Receiver<Option<Changed>>) -> Caller {
        Caller { pipeline, credentials, members: Mutex::default(), role, sessions: UserSessions::default() }
    }

    /// The leader, if this node knows one.
    pub(crate) fn leader(&self) -> Option<NodeId> {
        self.role.borrow().and_then(|changed| changed.leader)
    }

    pub(crate) fn leads(&self) -> bool {
        self.role.borrow().is_some_and(|changed| changed.role == Role::Leader)
    }

    pub(crate) fn service(&self) -> &Arc<Service<ServerHost>> {
        self.pipeline.service()
    }

    pub(crate) fn pipeline(&self) -> &Pipeline {
        &self.pipeline
    }

    pub(crate) fn node(&self) -> &Arc<LocalNode> {
        self.pipeline.node()
    }

    /// Whether access control is enabled, as far as this node knows.
    pub(crate) fn is_guarded(&self) -> bool {
        self.node().shared.is_guarded()
    }

    /// Waits until this node has applied every write acknowledged so far, if a leader is available
    /// to confirm that.
    pub(crate) async fn catch_up(&self) {
        // Without a leader, the caller uses the current local state.
        let _ = tokio::time::timeout(CONNECT_TIMEOUT, self.service().readable(ReadLevel::Linearizable, None)).await;
    }

    /// Executes a request. Errors are returned as responses.
    pub(crate) async fn call(&self, sender: Sender<'_>, request: Request) -> Response {
        self.execute(sender, request, Route::Requests).await
    }

    /// Like [`call`](Caller::call), for a client that may have to wait until this node has applied its
    /// write. A follower can forward such a write more cheaply.
    pub(crate) async fn call_and_apply(&self, sender: Sender<'_>, request: Request) -> Response {
        self.execute(sender, request, Route::Batches).await
    }

    /// Executes a request on this node if it is the leader.
    pub(crate) async fn call_as_leader(&self, sender: Sender<'_>, request: Request) -> Response {
        self.execute(sender, request, Route::ThisNode).await
    }

    /// Executes a request, and records its outcome.
    async fn execute(&self, sender: Sender<'_>, request: Request, route: Route) -> Response {
        let Sender { requester, source } = sender;
        let was_guarded = self.is_guarded();
        let call =
            OneCall { caller: self, requester, source, was_guarded, route, deadline: Instant::now() + CALL_TIMEOUT };
        self.pipeline.record(sender, request, |request| execute(&call, request)).await
    }

    /// Executes a request on this node.
    pub(crate) async fn call_here(&self, requester: Requester<'_>, request: Request) -> Response {
        self.attempt(Sender { requester, source: None }, request, false).await
    }

    async fn attempt(&self, sender: Sender<'_>, request: Request, may_forward: bool) -> Response {
        let (answer, answered) = PendingResponse::new(sender.source.cloned());
        self.pipeline.attempt(sender.requester, request, answer, may_forward);
        answered.await
    }

    /// Sends a read to another member. The error explains why there is no response.
    pub(crate) async fn call_member(
        &self,
        member: &wire::Member,
        request: Request,
        timeout: Duration,
    ) -> Result<Response, String> {
        let connection = self.connection(member, timeout).await?;
        connection.call_within(request, timeout).await.map_err(|error| error.to_string())
    }

    /// Returns the connection to a member. The timeout includes waiting for another request's
    /// connection attempt, so that waiting requests do not each try a dead member in turn.
    pub(crate) async fn connection(
        &self,
        member: &wire::Member,
        timeout: Duration,
    ) -> Result<Arc<ClientConnection>, String> {
        let (address, deadline) = (member.peer_address.as_str(), Instant::now() + timeout);
        let dialled = {
            let mut members = self.members.lock();
            // Members change over time, but there are never many at once.
            let key = (member.id, address.to_owned());
            if members.len() >= ADDRESSES_MAX && !members.contains_key(&key) {
                members.clear();
            }
            members.entry(key).or_default().clone()
        };
        let late = |_| format!("no connection to {address} within {} ms", timeout.as_millis());
        let mut dialled = timeout_at(deadline, dialled.lock()).await.map_err(late)?;
        if let Some(connection) = dialled.as_ref().filter(|connection| !connection.is_closed()) {
            return Ok(connection.clone());
        }
        let remaining = || deadline.saturating_duration_since(Instant::now());
        let connected =
            match Box::pin(ClientConnection::connect_as_member(address, &self.credentials, remaining())).await {
                // Older versions accept requests only on their client port. So does every version
                // if the sender is a removed node.
                Err(ConnectError::Refused { .. }) => {
                    Box::pin(ClientConnection::connect(&member.client_address, &self.credentials, remaining())).await
                }
                connected => connected,
            };
        let (connection, hello) = connected.map_err(|error| error.to_string())?;
        // A former member has a valid certificate too, and may come back at the address of its successor.
        if hello.node != member.id {
            return Err(format!("node {} responds at {address} instead of node {}", hello.node, member.id));
        }
        Ok(dialled.insert(Arc::new(connection)).clone())
    }
}

/// The service's handle for responding to a request.
struct PendingResponse {
    /// The reservations end when the response is received, because the API then reserves memory for its encoding.
    answer: oneshot::Sender<(Response, Option<Box<dyn Send>>)>,
    /// Stays alive as long as the caller waits.
    interest: std::sync::Weak<()>,
    source: Option<Arc<Source>>,
}

impl PendingResponse {
    fn new(source: Option<Arc<Source>>) -> (PendingResponse, impl Future<Output = Response> + Send) {
        let (answer, answered) = oneshot::channel();
        let waits = Arc::new(());
        let waiting = PendingResponse { answer, interest: Arc::downgrade(&waits), source };
        let answered = async move {
            let answer = answered.await;
            drop(waits);
            answer.map(|(response, _memory)| response).unwrap_or_else(|_| {
                Response::Error(*error(
                    ErrorCode::OutcomeUnknown,
                    "the node abandoned the request because it is stopping",
                ))
            })
        };
        (waiting, answered)
    }
}

impl Answer for PendingResponse {
    fn send(self, response: Response) {
        // The client may have disconnected.
        let _ = self.answer.send((response, None));
    }

    fn send_holding(self, response: Response, until_encoded: Box<dyn Send>, until_sent: Box<dyn Send>) {
        let _ = self.answer.send((response, Some(Box::new((until_encoded, until_sent)))));
    }

    fn interest(&self) -> Interest {
        let interest = self.interest.clone();
        Arc::new(move || interest.strong_count() > 0)
    }

    fn source(&self) -> Option<Arc<Source>> {
        self.source.clone()
    }
}
