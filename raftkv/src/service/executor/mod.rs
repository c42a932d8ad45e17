//! Executes requests on this node or on the leader, and keeps the connections to other members.

mod forwarder;
mod sessions;

use crate::service::host::ServerHost;
use crate::service::local_node::LocalNode;
use bytes::Bytes;
use forwarder::OneCall;
use parking_lot::Mutex;
use prost::Message;
use protocol::proto::operations::request::Kind;
use protocol::proto::{admin, client as wire, operations};
use protocol::sharing::{Reservation, Source};
use protocol::{Request, Response};
use raft::{NodeId, Role};
use replica::cluster::members::Members;
use replica::gate::{CALL_TIMEOUT, Ticket, forwarding};
use replica::maintenance::Maintainer;
use replica::serving::access::Permissions;
use replica::serving::refusal::Refusal;
use replica::serving::service::{Answer, Interest, Service};
use sessions::UserSessions;
use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::oneshot;
use tokio::time::{Instant, timeout, timeout_at};
use transport::{AdminError, ClientConnection, ConnectError, ConnectOptions, Credentials, Protocol, after};
use wire::ErrorCode;

/// The timeout for connecting to the leader. If the leader is dead, another node is elected soon.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(1);

const MAINTENANCE_CONNECT_TIMEOUT: Duration = Duration::from_secs(2);
/// The maximum number of addresses whose connections are cached.
const ADDRESSES_MAX: usize = 32;
/// A connection on a fallback path is replaced after this time, in case the preferred path works again.
const FALLBACK_TIME_MAX: Duration = Duration::from_secs(60);

/// The response to a request. It is never `Response::Error`.
pub(crate) type Outcome = Result<Response, Refusal>;

/// Executes requests for clients that do not track the leader.
pub(crate) struct Executor {
    pub(crate) service: Arc<Service<ServerHost>>,
    node: Arc<LocalNode>,
    credentials: Credentials,
    /// Connections to other members, by their peer addresses.
    members: Mutex<HashMap<(u64, String), Dialled>>,
    sessions: UserSessions,
}

/// The connection to one member, and when it was made. The first request that needs it dials, and the others wait.
type Dialled = Arc<tokio::sync::Mutex<Option<(Arc<ClientConnection>, Instant)>>>;

impl Executor {
    pub(crate) fn new(service: Service<ServerHost>, node: Arc<LocalNode>, credentials: Credentials) -> Arc<Executor> {
        let (members, sessions) = Default::default();
        Arc::new(Executor { service: Arc::new(service), node, credentials, members, sessions })
    }

    pub(crate) fn members(&self) -> &Members {
        &self.node.members
    }

    pub(crate) fn leader(&self) -> Option<NodeId> {
        self.node.leader()
    }

    pub(crate) fn leads(&self) -> bool {
        self.node.role.borrow().is_some_and(|changed| changed.role == Role::Leader)
    }

    /// Returns all members except this node.
    pub(crate) fn others(&self) -> Vec<wire::Member> {
        let members = &self.node.members;
        members.view().members.values().filter(|member| member.id != members.own().0).cloned().collect()
    }

    /// Returns the leader, if it is another member.
    pub(crate) fn other_leader(&self) -> Option<wire::Member> {
        let leader = self.node.leader().filter(|leader| *leader != self.node.members.own())?;
        self.node.members.view().members.get(&leader).cloned()
    }

    /// Executes a request that has been admitted.
    pub(super) async fn execute(&self, ticket: &Ticket<ServerHost>, request: Request, may_forward: bool) -> Outcome {
        let call = OneCall { executor: self, ticket, may_forward, deadline: Instant::now() + CALL_TIMEOUT };
        forwarding::execute(&call, request).await
    }

    /// Executes a request of one of this node's own tasks, without forwarding it.
    pub(crate) async fn call_own(&self, sender: Permissions, request: Request) -> Outcome {
        let (answer, answered) = PendingResponse::new(None);
        self.service.call(sender, request, answer);
        answered.await
    }

    /// Returns the status of a member, which may be this node, or the reason why there is none.
    pub(crate) async fn status_of(&self, member: &wire::Member, wait: Duration) -> Result<wire::StatusReply, String> {
        let request = Request::Status(wire::StatusRequest::default());
        let response = if member.id == self.node.members.own().0 {
            let own = timeout(wait, self.call_own(Permissions::of_node(), request)).await;
            own.ok().and_then(Result::ok).ok_or("it reports no status")?
        } else {
            let asked = async {
                self.connection(member, wait).await?.call(request, None, after(wait)).await.map_err(|it| it.to_string())
            };
            asked.await.map_err(|cause| format!("unreachable: {cause}"))?
        };
        let Response::Status(status) = Refusal::decode(response).map_err(|refusal| refusal.to_string())? else {
            return Err("the response does not match the request".to_owned());
        };
        Ok(status)
    }

    /// Sends a maintenance request to another member.
    pub(crate) async fn ask(&self, member: &wire::Member, request: &impl Message) -> Result<Bytes, AdminError> {
        self.connection(member, MAINTENANCE_CONNECT_TIMEOUT).await.map_err(AdminError::Broken)?.maintain(request).await
    }

    /// Sends a request of `operations.proto` to another member, and returns its reply if that arrives in time.
    pub(crate) async fn operate<R: Message + Default>(
        &self,
        to: &wire::Member,
        kind: Kind,
        wait: Duration,
    ) -> Option<R> {
        R::decode(timeout(wait, self.ask(to, &operations::Request { kind: Some(kind) })).await.ok()?.ok()?).ok()
    }

    /// Returns the connection to a member. The timeout includes waiting for another request's
    /// connection attempt, so that waiting requests do not each try a dead member in turn.
    async fn connection(&self, member: &wire::Member, timeout: Duration) -> Result<Arc<ClientConnection>, String> {
        let (address, deadline) = (member.peer_address.as_str(), Instant::now() + timeout);
        let slot = {
            let mut members = self.members.lock();
            // Members change over time, but there are never many at once.
            let key = (member.id, address.to_owned());
            if members.len() >= ADDRESSES_MAX && !members.contains_key(&key) {
                members.clear();
            }
            members.entry(key).or_default().clone()
        };
        let late = |_| format!("no connection to {address} within {} ms", timeout.as_millis());
        let mut dialled = timeout_at(deadline, slot.lock()).await.map_err(late)?;
        let open = dialled.as_mut().filter(|(connection, _)| !connection.is_closed());
        let Some((connection, since)) = open else {
            return Ok(dialled.insert((self.dial(member, deadline).await?, Instant::now())).0.clone());
        };
        let connection = connection.clone();
        if connection.is_fallback(self.node.peer_paths) && since.elapsed() >= FALLBACK_TIME_MAX {
            // Other requests keep using the old connection meanwhile.
            *since = Instant::now();
            drop(dialled);
            if let Ok(new) = self.dial(member, deadline).await {
                *slot.lock().await = Some((new, Instant::now()));
            }
        }
        Ok(connection)
    }

    async fn dial(&self, member: &wire::Member, deadline: Instant) -> Result<Arc<ClientConnection>, String> {
        let address = &member.peer_address;
        let order = self.node.peer_paths;
        let remaining = || deadline.saturating_duration_since(Instant::now());
        let options = ConnectOptions { port: Protocol::Peer, order, ..remaining().into() };
        let connected = match Box::pin(ClientConnection::connect(address, &self.credentials, options)).await {
            // A removed node may send requests only to the client port.
            Err(ConnectError::Refused { .. }) => {
                Box::pin(ClientConnection::connect(&member.client_address, &self.credentials, remaining())).await
            }
            connected => connected,
        };
        let (connection, hello) = connected.map_err(|error| error.to_string())?;
        // A former member has a valid certificate too, and may come back at the address of its successor.
        if connection.negotiated().peer.node_id() != Some(NodeId(member.id)) {
            return Err(format!("node {} responds at {address} instead of node {}", hello.node, member.id));
        }
        Ok(Arc::new(connection))
    }
}

impl Maintainer for Executor {
    type Host = ServerHost;

    fn service(&self) -> &Service<ServerHost> {
        &self.service
    }

    async fn call_here(&self, sender: Permissions, request: Request) -> Response {
        self.call_own(sender, request).await.unwrap_or_else(Response::from)
    }

    async fn request(&self, member: &wire::Member, kind: admin::request::Kind) -> Result<Bytes, String> {
        self.ask(member, &admin::Request { kind: Some(kind) }).await.map_err(|error| error.to_string())
    }
}

/// The service's handle for responding to a request.
struct PendingResponse {
    /// The reservation ends when the response is received, because the API then reserves memory for its encoding.
    answer: oneshot::Sender<(Outcome, Option<Reservation>)>,
    /// Stays alive as long as the caller waits.
    interest: std::sync::Weak<()>,
    source: Option<Arc<Source>>,
}

impl PendingResponse {
    fn new(source: Option<Arc<Source>>) -> (PendingResponse, impl Future<Output = Outcome> + Send) {
        let (answer, answered) = oneshot::channel();
        let waits = Arc::new(());
        let waiting = PendingResponse { answer, interest: Arc::downgrade(&waits), source };
        let answered = async move {
            let answer = answered.await;
            drop(waits);
            let abandoned = "the node abandoned the request because it is stopping";
            answer
                .map_or_else(|_| Err(Refusal::new(ErrorCode::OutcomeUnknown, abandoned)), |(outcome, _memory)| outcome)
        };
        (waiting, answered)
    }
}

impl Answer for PendingResponse {
    fn respond(self, outcome: Result<Response, Refusal>, memory: Option<Reservation>) {
        // The client may have disconnected.
        let _ = self.answer.send((outcome, memory));
    }

    fn interest(&self) -> Interest {
        let interest = self.interest.clone();
        Arc::new(move || interest.strong_count() > 0)
    }

    fn source(&self) -> Option<Arc<Source>> {
        self.source.clone()
    }
}
