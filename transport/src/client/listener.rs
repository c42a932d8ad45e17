//! The client port of a node.
//!
//! A client opens a bidirectional stream, sends a Hello, and then sends requests on it without
//! waiting for replies. Each request has a number, and its reply carries the same number; replies
//! may come in any order. The listener creates no task and no channel for a request. Instead, it
//! hands the request to the service together with a [`Responder`]. Any thread may use the responder
//! at any time to append the reply to the stream's next write. Replies that are ready together are
//! sent in one write. Each scan and each watch has a stream of its own, and so its own flow
//! control.
//!
//! # Bounds
//!
//! Each connection has limits on the number and the total size of its requests in flight. The
//! listener also limits the total size across all connections. Beyond these limits the stream is
//! not read, and QUIC's flow control blocks the client. A request counts as in flight until its
//! reply has been handed to QUIC, so a client that does not read its replies blocks itself.
//!
//! The memory for waiting replies is bounded too. When the waiting replies of a connection exceed
//! their limit, further *reads* fail with `UNAVAILABLE` instead of returning a value. The reply to
//! a write is small, unless the client asked for previous values. When the waiting replies exceed
//! twice the limit, a reply with previous values is replaced by `OUTCOME_UNKNOWN`. A client that
//! repeats the write in its session then gets the original reply.
//!
//! Watches stay open for a long time, so they are counted separately. A watch that would exceed the
//! connection's or the node's limit on watches is refused with `TOO_MANY`. While its client does
//! not read, a watch ties up the memory of one batch, whose size the service decides. A client that
//! reads nothing from a stream for ten minutes loses that stream. It loses the stream sooner if the
//! total size of the data that waits to be sent to all clients exceeds its limit.
//!
//! A frame over the size limit is rejected with `TOO_LARGE`, and its body is skipped without being
//! stored. A body that does not decode, or that has an unknown kind, gets an error reply with the
//! number of the request. In both cases the stream continues. An unknown envelope version ends the
//! connection.
//!
//! # Draining
//!
//! A node that shuts down stops reading requests, and sends the replies to the requests that it has
//! already read. Then it sends an error with the request number 0, which no real request uses, and
//! ends the stream. So the client knows that its requests without a reply were not applied, and
//! sends them to another node.

use crate::client::activity::Activity;
use crate::client::admin::{self, AdminReply};
use crate::client::codec::OnBehalf;
use crate::client::codec::kind;
use crate::client::enrolment::{ENROLMENTS_MAX, EnrollingClient};
use crate::client::relay::RELAYS_MAX;
use crate::client::requests::{self, Drain, Greeted};
use crate::client::response_stream::Unread;
use crate::client::watch::WatchResponder;
use crate::quic::WATCHES_MAX;
use crate::quic::dial::HELLO_BYTES_MAX;
use crate::quic::error::StartError;
use crate::quic::error::{Refusal, RefusalCode};
use crate::quic::frame::{Frame, FrameReader, put_frame};
use crate::quic::path::tcp_entrance::TcpEntrance;
use crate::quic::tls::{self, Credentials, Protocol};
use crate::quic::{self, Acceptor, Endpoint};
use bytes::{Bytes, BytesMut};
use futures_util::future::{BoxFuture, FutureExt};
use pki::Certificate;
use pki::{Identity, Role, Subject};
use prost::Message as _;
use protocol::maintenance::MaintenanceRequest;
use protocol::proto::client as wire;
use protocol::proto::replica::ClientHello;
use protocol::sharing::{Ledger, Source};
use protocol::{Request, Response};
use quinn::{Connection, SendStream, VarInt};
use rustls::pki_types::CertificateDer;
use std::io;
use std::net::SocketAddr;
use std::sync::atomic::AtomicUsize;
use std::sync::{Arc, Weak};
use std::time::Duration;
use tokio::runtime::Handle;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, watch};

pub use crate::client::requests::{Interest, Responder, ScanResponder};
pub use crate::client::response_stream::AnswerClosed;

/// Handles client requests. The methods are called from the runtime's threads and must not block.
pub trait ClientService: Send + Sync + 'static {
    /// Returns the reply to a client's Hello: this node's identity and limits.
    fn hello(&self, client: &Identity) -> wire::HelloReply;

    /// Returns whether this client is a node that was removed. Such a node may only request the
    /// status, from which it learns of its removal.
    fn is_removed(&self, _client: &Identity) -> bool {
        false
    }

    /// Returns a future that ends with a reason as soon as a certificate of this chain is revoked. If one
    /// is revoked already, the first poll returns the reason. By default, no certificate is revoked.
    fn until_revoked(&self, _chain: &[CertificateDer<'_>], _source: &Source) -> BoxFuture<'static, String> {
        Box::pin(std::future::pending())
    }

    /// Decides whether a client may keep a new connection, and returns a value that is dropped when the
    /// connection ends. The error is the reason for the client. By default, accepts every connection.
    fn admit_connection(
        &self,
        _client: &Identity,
        _source: &Source,
        _activity: &Activity,
    ) -> Result<Box<dyn Send>, String> {
        Ok(Box::new(()))
    }

    /// Returns the ledger that is charged for the requests of all connections, and the counter of unread bytes.
    fn memory(&self) -> (Arc<Ledger>, Arc<AtomicUsize>);

    /// Returns where to send the datagrams of a client that wants to reach this address through this
    /// node, if the address is that of a member. By default, nothing is relayed.
    fn relay_target(&self, _address: &str) -> Option<String> {
        None
    }

    /// Returns the limits on sizes, which may change while the listener runs.
    fn size_limits(&self) -> SizeLimits;

    /// Checks the number of compares and operations in a transaction before it is decoded. By
    /// default, accepts any number.
    ///
    /// # Errors
    /// The reply to a transaction that has too many compares and operations.
    fn check_transaction_parts(&self, _parts: usize) -> Result<(), Box<wire::Error>> {
        Ok(())
    }

    /// Handles one request. Any thread may respond through the responder, immediately or later.
    fn call(&self, client: &Identity, request: Request, responder: Responder);

    /// Handles gets that have arrived together. By default, handles them one by one.
    fn gets(&self, client: &Identity, gets: Vec<(wire::GetRequest, Responder)>) {
        for (request, responder) in gets {
            self.call(client, Request::Get(request), responder);
        }
    }

    /// Handles one request that a member forwards for a client. By default, refuses it.
    fn call_on_behalf(&self, _client: OnBehalf<'_>, _request: Request, responder: Responder) {
        responder.answer(Response::error(wire::ErrorCode::Unsupported, "this node does not accept forwarded requests"));
    }

    /// Handles one scan. The service usually responds through the responder from a task of its own.
    fn scan(&self, client: &Identity, request: wire::ScanRequest, responder: ScanResponder);

    /// Handles one watch. The service responds through the responder from a task of its own.
    fn watch(&self, client: &Identity, request: wire::WatchRequest, responder: WatchResponder);

    /// Handles a maintenance request of any schema. By default, refuses it.
    fn maintain(&self, _client: &Identity, _source: &Arc<Source>, _request: MaintenanceRequest) -> AdminReply {
        admin::unsupported()
    }

    /// Handles the request of a program that has a token and no certificate. By default, refuses
    /// it.
    fn enrol(&self, _address: SocketAddr, _request: protocol::proto::admin::EnrolRequest) -> AdminReply {
        admin::unsupported()
    }
}

/// The reason that clients are given when the listener drains or closes.
pub(crate) const SHUTTING_DOWN: &str = "the node is shutting down";

/// Limits of the client port.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ClientLimits {
    /// The maximum number of concurrent connections. Default 4,096.
    pub connections_max: usize,
    /// The maximum number of requests in flight on one connection, scans included. Default 4,096.
    pub requests_max: usize,
    /// The maximum total size of requests in flight on one connection. A larger request
    /// is in flight alone. Default 32 MiB.
    pub request_bytes_max: usize,
    /// The maximum number of concurrent watches on one connection. Default 1,024, which is also the
    /// highest allowed value, because the number of streams is limited.
    pub watches_max: usize,
    /// The maximum number of concurrent watches on all connections. Default 16,384.
    pub watches_total_max: usize,
    /// A stream is reset when its client has read nothing for this long, to free its slot for
    /// another stream. Default ten minutes, long enough for a person who reads page by page.
    pub not_taken_max: Duration,
    /// The limit on the total size of replies that wait for clients, on all connections. Above
    /// this, a client that has read nothing for about two seconds loses its stream. Default 256
    /// MiB.
    pub unread_bytes_max: usize,
    /// The limit on the total size of replies that wait on one connection. Above this, reads are
    /// refused; above twice as much, writes no longer return previous values. Default 64 MiB.
    pub reply_bytes_max: usize,
}

impl Default for ClientLimits {
    fn default() -> ClientLimits {
        ClientLimits {
            connections_max: 4096,
            requests_max: 4096,
            request_bytes_max: 32 << 20,
            watches_max: WATCHES_MAX,
            not_taken_max: Duration::from_secs(600),
            unread_bytes_max: 256 << 20,
            watches_total_max: 16 * WATCHES_MAX,
            reply_bytes_max: 64 << 20,
        }
    }
}

/// Limits on the size of requests.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct SizeLimits {
    /// The maximum size of a key.
    pub key_bytes_max: usize,
    /// The maximum size of a value.
    pub value_bytes_max: usize,
    /// The maximum size of a request body.
    pub frame_bytes_max: usize,
}

impl SizeLimits {
    /// Allows a request two keys for the ends of a range, one value to write, one value to compare with, and
    /// 4 KiB for everything else.
    #[must_use]
    pub const fn new(key_bytes_max: usize, value_bytes_max: usize) -> SizeLimits {
        let frame_bytes_max = 2 * key_bytes_max + 2 * value_bytes_max + (4 << 10);
        SizeLimits { key_bytes_max, value_bytes_max, frame_bytes_max }
    }

    /// Returns the maximum body size of a scan or watch request, which has no values.
    #[must_use]
    pub fn range_bytes_max(&self) -> usize {
        SizeLimits::new(self.key_bytes_max, 0).frame_bytes_max
    }
}

/// The state that all connections of a listener share.
pub(crate) struct ListenerShared {
    credentials: Credentials,
    enrolments: Arc<Semaphore>,
    pub(crate) limits: ClientLimits,
    pub(crate) service: Arc<dyn ClientService>,
    /// The memory for the requests on all connections.
    pub(crate) ledger: Arc<Ledger>,
    /// Permits for watches, on all connections.
    pub(crate) watches: Arc<Semaphore>,
    /// Permits for relays, on all connections.
    pub(crate) relays: Semaphore,
    /// Replies that wait for clients to read them.
    pub(crate) unread: Arc<Unread>,
    /// How the listener drains, once it does. Each stream of requests has a receiver until the stream
    /// has ended.
    pub(crate) draining: watch::Sender<Option<Drain>>,
}

impl ListenerShared {
    /// Returns the permits that a request of this size takes. If the limit on values was raised, a request
    /// may exceed a whole budget. It then takes the whole budget.
    pub(crate) fn permits_for(&self, bytes: usize) -> usize {
        bytes.min(self.limits.request_bytes_max)
    }
}

/// Serves connections of members that arrive at the peer port.
#[derive(Clone)]
pub(crate) struct ClientPort {
    shared: Weak<ListenerShared>,
    /// Requests must not run on the thread of the peer links.
    runtime: Handle,
}

impl ClientPort {
    /// Replies to a member's Hello. The returned future serves the connection.
    pub(crate) async fn greet(
        &self,
        connection: &Connection,
        member: Identity,
        stream: (SendStream, FrameReader),
        hello: Bytes,
    ) -> Result<BoxFuture<'static, ()>, Refusal> {
        let shared = self.shared.upgrade().ok_or_else(|| Refusal::new(RefusalCode::Done, SHUTTING_DOWN))?;
        let hello = decode_hello(hello)?;
        let source = Arc::new(source_of(&member, connection));
        let greeted = reply_to_hello(&shared, connection, member, source, stream, hello).await?;
        let serving = self.runtime.spawn(requests::serve_connection(shared, greeted));
        Ok(Box::pin(serving.map(drop)))
    }
}

/// The client port. Dropping it closes every connection.
pub struct ClientListener {
    port: ClientPort,
    draining: watch::Sender<Option<Drain>>,
    endpoint: Endpoint,
    entrance: Arc<TcpEntrance>,
    /// The endpoint for the connections that arrive through `entrance`.
    tunnelled: quinn::Endpoint,
}

impl ClientListener {
    /// Binds the port and starts to serve. Must be called inside a tokio runtime.
    ///
    /// # Errors
    /// When the credentials are not node credentials, or the port cannot be bound.
    pub fn start(
        bind: SocketAddr,
        credentials: &Credentials,
        limits: ClientLimits,
        service: Arc<dyn ClientService>,
    ) -> Result<ClientListener, StartError> {
        let identity = credentials.identity().clone();
        if identity.role() != Role::Node {
            return Err(StartError::NotANode { identity: identity.to_string() });
        }
        let endpoint = quic::listen(bind, Protocol::Client, credentials)
            .map_err(|cause| StartError::Bind { address: bind, cause })?;
        let (entrance, tunnelled) = TcpEntrance::new(Protocol::Client, credentials)
            .map_err(|cause| StartError::Bind { address: bind, cause })?;
        let (ledger, unread_bytes) = service.memory();
        let watches = Arc::new(Semaphore::new(limits.watches_total_max));
        let unread = Arc::new(Unread::new(limits.not_taken_max, limits.unread_bytes_max, unread_bytes));
        let draining = watch::Sender::new(None);
        let shared = Arc::new(ListenerShared {
            draining: draining.clone(),
            credentials: credentials.clone(),
            enrolments: Arc::new(Semaphore::new(ENROLMENTS_MAX)),
            limits,
            service,
            ledger,
            watches,
            relays: Semaphore::new(RELAYS_MAX),
            unread,
        });
        let acceptor = Acceptor::new("client", limits.connections_max);
        let port = ClientPort { shared: Arc::downgrade(&shared), runtime: Handle::current() };
        tokio::spawn(run(acceptor.clone(), shared.clone(), endpoint.quic.clone(), None));
        tokio::spawn(run(acceptor, shared, tunnelled.clone(), Some(entrance.clone())));
        Ok(ClientListener { port, draining, endpoint, entrance, tunnelled })
    }

    /// Returns the entrance for clients that cannot use UDP.
    #[must_use]
    pub fn tcp_entrance(&self) -> Arc<TcpEntrance> {
        self.entrance.clone()
    }

    pub(crate) fn port(&self) -> ClientPort {
        self.port.clone()
    }

    /// Returns the bound address, with the port that was chosen if the configuration specified port
    /// 0.
    ///
    /// # Errors
    /// When the operating system does not report it.
    pub fn local_address(&self) -> io::Result<SocketAddr> {
        self.endpoint.quic.local_addr()
    }

    /// Accepts no more requests, and waits until the clients have received the replies to their
    /// pending requests, but no longer than `time_max`.
    pub async fn drain(&self, drain: Drain, time_max: Duration) {
        self.draining.send_replace(Some(drain));
        // The outcome of the remaining writes is unknown to their clients.
        let _drained = tokio::time::timeout(time_max, self.draining.closed()).await;
    }

    /// Closes every connection, and waits briefly until the clients have been notified.
    pub async fn close(self) {
        self.close_now();
        // A client that misses the notification notices after the idle timeout.
        let idle = async { tokio::join!(self.endpoint.quic.wait_idle(), self.tunnelled.wait_idle()) };
        let _notified = tokio::time::timeout(Duration::from_millis(500), idle).await;
    }

    fn close_now(&self) {
        for endpoint in [&self.endpoint.quic, &self.tunnelled] {
            endpoint.close(VarInt::from_u32(RefusalCode::Done.code()), SHUTTING_DOWN.as_bytes());
        }
    }
}

impl Drop for ClientListener {
    fn drop(&mut self) {
        self.close_now();
    }
}

async fn run(
    acceptor: Arc<Acceptor>,
    shared: Arc<ListenerShared>,
    endpoint: quinn::Endpoint,
    entrance: Option<Arc<TcpEntrance>>,
) {
    let greeter = shared.clone();
    let greet = move |connection: Connection| {
        let (entrance, remote) = (entrance.clone(), connection.remote_address());
        greet(greeter.clone(), connection).map(move |admitted| Ok((admitted?, entrance.and_then(|it| it.hold(remote)))))
    };
    let serve = move |(admitted, tunnel)| serve(shared.clone(), admitted).map(move |()| drop(tunnel));
    acceptor.run(endpoint, greet, serve).await;
}

/// A connection that was accepted.
enum Admitted {
    Client(Box<Greeted>, Box<dyn Send>),
    EnrollingClient(Box<EnrollingClient>, OwnedSemaphorePermit),
}

async fn serve(shared: Arc<ListenerShared>, admitted: Admitted) {
    match admitted {
        Admitted::Client(greeted, _slot) => requests::serve_connection(shared, *greeted).await,
        Admitted::EnrollingClient(enrolling_client, _slot) => enrolling_client.serve(&*shared.service).await,
    }
}

async fn greet(shared: Arc<ListenerShared>, connection: Connection) -> Result<Admitted, String> {
    if EnrollingClient::is_on(&connection) {
        let slot = shared.enrolments.clone().try_acquire_owned().map_err(|_| "too many enrolments at once")?;
        let authorities = shared.credentials.authorities().iter().map(Certificate::pem).collect();
        let enrolling_client = EnrollingClient::greet(connection, authorities).await;
        return Ok(Admitted::EnrollingClient(
            Box::new(enrolling_client.map_err(|cause| format!("enrolment: {cause}"))?),
            slot,
        ));
    }
    // A node that was removed learns of its removal on this port.
    let outcome =
        match tls::check_peer(&connection, &shared.credentials.identity().cluster, &[Role::Client, Role::Node]) {
            Ok(client) => hello(&shared, &connection, client).await,
            Err(refusal) => Err(refusal),
        };
    outcome.map_err(|refusal| {
        refusal.close(&connection);
        refusal.reason
    })
}

async fn hello(shared: &ListenerShared, connection: &Connection, client: Identity) -> Result<Admitted, Refusal> {
    let protocol = |reason: String| Refusal::new(RefusalCode::Protocol, reason);
    let (send, receive) = connection.accept_bi().await.map_err(|cause| protocol(cause.to_string()))?;
    let mut reader = FrameReader::new(receive);
    let frame = reader.next(HELLO_BYTES_MAX).await.map_err(|cause| protocol(cause.to_string()))?;
    let Some(Frame { kind: kind::HELLO, body, .. }) = frame else {
        return Err(protocol("the first frame is not Hello".to_owned()));
    };
    let hello = decode_hello(body)?;
    let source = Arc::new(
        source_of(&client, connection).with_forwarding(hello.wants_forwarding).acting_as(hello.user.as_deref()),
    );
    let activity = Activity::default();
    let slot = shared.service.admit_connection(&client, &source, &activity);
    let slot = slot.map_err(|reason| Refusal::new(RefusalCode::NotTaken, reason))?;
    let greeted = reply_to_hello(shared, connection, client, source, (send, reader), hello).await?;
    Ok(Admitted::Client(Box::new(Greeted { activity, ..greeted }), slot))
}

fn decode_hello(body: Bytes) -> Result<ClientHello, Refusal> {
    ClientHello::decode(body).map_err(|cause| Refusal::new(RefusalCode::Protocol, cause.to_string()))
}

fn source_of(client: &Identity, connection: &Connection) -> Source {
    let name = match &client.subject {
        Subject::Client(name) => name.as_str().into(),
        Subject::Node(id) => format!("node {id}").into(),
    };
    Source::new(Some(name), Some(quic::plain(connection.remote_address())))
}

async fn reply_to_hello(
    shared: &ListenerShared,
    connection: &Connection,
    client: Identity,
    source: Arc<Source>,
    (mut send, reader): (SendStream, FrameReader),
    hello: ClientHello,
) -> Result<Greeted, Refusal> {
    let protocol = |reason: String| Refusal::new(RefusalCode::Protocol, reason);
    let draining = shared.draining.subscribe();
    if draining.borrow().is_some() {
        return Err(Refusal::new(RefusalCode::Done, SHUTTING_DOWN));
    }
    let mut revoked = shared.service.until_revoked(&tls::chain_of(connection), &source);
    if let Some(reason) = (&mut revoked).now_or_never() {
        return Err(Refusal::new(RefusalCode::NoIdentity, reason));
    }
    let mut out = BytesMut::new();
    put_frame(&mut out, kind::HELLO_REPLY, 0, &shared.service.hello(&client));
    send.write_chunk(out.freeze()).await.map_err(|cause| protocol(cause.to_string()))?;
    tracing::debug!(%client, agent = hello.agent, remote = %quic::plain(connection.remote_address()), "client connected");
    Ok(Greeted {
        connection: connection.clone(),
        client,
        source,
        activity: Activity::default(),
        send,
        reader,
        draining,
        revoked,
    })
}
