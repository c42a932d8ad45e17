//! Accepts connections to the HTTPS port, and serves them.

use super::authority::AuthorityFilter;
use super::backlog::{ChargedSocket, UNSENT_BYTES_MAX};
use super::coalescing::Coalescing;
use super::pings::PacedPings;
use super::read_ahead::ReadAhead;
use super::refusals::RefusalLog;
use super::slow_readers::UnreadResponses;
use crate::api::etcd::{has_request_stream, keep, may_stay_unread};
use crate::api::http::access::Connection;
use crate::api::http::limits::{
    EXCESS_TIME_MAX, GRACE, HANDSHAKE_TIMEOUT, HEADER_BYTES_MAX, HEADER_TIMEOUT, STREAMS_MAX, WRITE_TIMEOUT,
};
use crate::api::subtasks::Subtasks;
use crate::config::listeners::Plaintext;
use crate::node::certificates::clients::ClientCertificates;
use crate::service::gate::Gate;
use crate::service::sharing::connections::Connections;
use axum::body::Body;
use axum::http::Request;
use axum::response::Response;
use futures_util::future::{BoxFuture, FutureExt, pending};
use futures_util::stream::{self, BoxStream, StreamExt};
use http_body_util::BodyExt;
use hyper::body::Incoming;
use hyper::service::service_fn;
use hyper_util::rt::{TokioIo, TokioTimer};
use hyper_util::server::conn::auto::Builder;
use pki::{ClusterId, Identity};
use protocol::sharing::{CONNECTIONS_MAX, Holder, Ledger, Reservation, Resource};
use rustix::net::sockopt;
use rustls::pki_types::CertificateDer;
use std::convert::Infallible;
use std::io;
use std::net::SocketAddr;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncWrite, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{oneshot, watch};
use tokio::task::{JoinHandle, JoinSet};
use tokio::time::{Instant, sleep, timeout, timeout_at};
use tokio_io_timeout::TimeoutStream;
use tokio_rustls::TlsAcceptor;
use transport::{Activity, TcpEntrance, https_client, is_unnamed_https_client};

/// The pause after a failed `accept`. The usual cause is that no file descriptor is free.
const ACCEPT_PAUSE: Duration = Duration::from_millis(100);
/// How often the client of an idle HTTP/2 connection is pinged.
const PING_INTERVAL: Duration = Duration::from_secs(30);
/// The unanswered TCP keep-alive probes after which a connection is closed.
const KEEP_ALIVE_PROBES: u32 = 3;
// Otherwise idle connections would time out.
const _: () = assert!(PING_INTERVAL.as_secs() < HEADER_TIMEOUT.as_secs());

/// Handles a request that arrived on a connection.
pub(crate) type Handler = Arc<dyn Fn(Arc<Connection>, Request<Body>) -> BoxFuture<'static, Response> + Send + Sync>;

/// The open HTTPS port. Dropping it closes the port and ends all connections soon after.
pub(crate) struct ApiListener {
    stop: oneshot::Sender<()>,
    task: JoinHandle<()>,
}

/// Decides which clients are served.
pub(crate) struct ClientRules {
    pub(crate) cluster: ClusterId,
    /// `None` if no certificate is ever revoked.
    pub(crate) certificates: Option<Arc<ClientCertificates>>,
    /// Serves the clients of the native protocol that cannot use UDP.
    pub(crate) native: Option<Arc<TcpEntrance>>,
    /// Counts the connections of each caller.
    pub(crate) gate: Option<Arc<Gate>>,
}

/// A listener that may still have to wait for its address, and the clients that it serves without TLS.
type PendingPort = (BoxFuture<'static, TcpListener>, Plaintext);

/// A new connection.
struct Accepted {
    stream: TcpStream,
    address: SocketAddr,
    plaintext: Plaintext,
}

/// Changes when the port closes, which then waits until all receivers are dropped.
type Ending = watch::Receiver<()>;

/// State that all connections share.
#[derive(Clone)]
struct Shared {
    tls: watch::Receiver<Arc<rustls::ServerConfig>>,
    rules: Arc<ClientRules>,
    handler: Handler,
    limits: ConnectionLimits,
    connections: Arc<Connections>,
    refusals: Arc<RefusalLog>,
}

/// The connection limits. They are fields so that tests can lower them.
#[derive(Clone, Copy)]
struct ConnectionLimits {
    handshake: Duration,
    header: Duration,
    write: Duration,
    grace: Duration,
}

impl Default for ConnectionLimits {
    fn default() -> ConnectionLimits {
        ConnectionLimits { handshake: HANDSHAKE_TIMEOUT, header: HEADER_TIMEOUT, write: WRITE_TIMEOUT, grace: GRACE }
    }
}

impl ApiListener {
    /// Serves each port as soon as it is bound.
    pub(crate) fn start(
        ports: Vec<PendingPort>,
        tls: watch::Receiver<Arc<rustls::ServerConfig>>,
        rules: ClientRules,
        handler: Handler,
        ledger: Arc<Ledger>,
    ) -> ApiListener {
        let limit = ledger.plan().limit(Resource::HttpsConnections);
        let connections = Connections::new(ledger, Resource::HttpsConnections);
        if limit < CONNECTIONS_MAX {
            tracing::warn!(
                "the limit on open files allows only {limit} connections to the HTTPS port; raise the limit (`ulimit -n`, LimitNOFILE)"
            );
        }
        let limits = ConnectionLimits::default();
        let shared = Shared { tls, rules: Arc::new(rules), handler, limits, connections, refusals: Arc::default() };
        ApiListener::start_with(ports, shared)
    }

    fn start_with(ports: Vec<PendingPort>, shared: Shared) -> ApiListener {
        let (stop, stopped) = oneshot::channel();
        ApiListener { stop, task: tokio::spawn(accept(ports, shared, stopped)) }
    }

    /// Closes the port at once, and sends GOAWAY. The future waits for the open requests.
    pub(crate) fn close(self) -> impl Future<Output = ()> {
        // The task ends only here.
        let _ = self.stop.send(());
        async {
            let _ = self.task.await;
        }
    }
}

fn incoming((bound, plaintext): PendingPort) -> BoxStream<'static, io::Result<Accepted>> {
    let accept = move |listener: TcpListener| {
        stream::poll_fn(move |context| {
            listener.poll_accept(context).map_ok(|(stream, address)| Accepted { stream, address, plaintext }).map(Some)
        })
    };
    bound.map(accept).flatten_stream().boxed()
}

async fn accept(ports: Vec<PendingPort>, shared: Shared, mut stopped: oneshot::Receiver<()>) {
    let mut ports = stream::select_all(ports.into_iter().map(incoming));
    let (mut connections, ending) = (JoinSet::new(), watch::Sender::new(()));
    loop {
        let accepted = tokio::select! {
            biased;
            _ = &mut stopped => break,
            Some(_) = connections.join_next() => continue,
            Some(accepted) = ports.next() => accepted,
        };
        match accepted {
            Ok(accepted) => {
                let ledger = &shared.connections.ledger;
                let handshakes = ledger.open(&Holder::unidentified(accepted.address.ip()));
                if let Ok(slot) = ledger.admit(&handshakes, Resource::HttpsConnections) {
                    connections.spawn(serve(accepted, slot, shared.clone(), ending.subscribe()));
                }
            }
            Err(error) => {
                tracing::warn!(%error, "the HTTPS port cannot accept a connection");
                sleep(ACCEPT_PAUSE).await;
            }
        }
    }
    drop(ports);
    ending.send_replace(());
    // Connections that take longer are closed when `connections` is dropped.
    let _ = timeout(shared.limits.grace, ending.closed()).await;
}

/// The first byte of every TLS connection: a handshake follows.
const TLS_HANDSHAKE: u8 = 0x16;
/// The first bytes of HTTP/2 without TLS (RFC 9113 §3.4).
const HTTP2_PREFACE: [u8; 3] = *b"PRI";
/// The response to clients that send HTTP without TLS.
const NEEDS_TLS: &[u8] =
    b"HTTP/1.0 400 Bad Request\r\ncontent-type: application/problem+json\r\nconnection: close\r\n\r\n\
    {\"title\":\"Bad Request\",\"status\":400,\"detail\":\"this port speaks HTTPS: write https:// instead of http://\",\
    \"code\":\"needs_tls\"}\n";

/// A connection with or without TLS. One type for both keeps hyper from being compiled twice.
trait Socket: AsyncRead + AsyncWrite + Send + Unpin {}

impl<T: AsyncRead + AsyncWrite + Send + Unpin> Socket for T {}

/// A connection that is ready for HTTP.
struct Established {
    stream: Box<dyn Socket>,
    is_http2: bool,
    client: Connection,
    /// Ends when the client's certificate is revoked.
    revoked: BoxFuture<'static, String>,
}

/// Lets the kernel close the connection of a client whose machine has disappeared. An HTTP/1.1
/// stream has no other way to detect this while there is nothing to send.
fn keep_alive(stream: &TcpStream) -> io::Result<()> {
    sockopt::set_tcp_keepidle(stream, PING_INTERVAL)?;
    sockopt::set_tcp_keepintvl(stream, PING_INTERVAL / KEEP_ALIVE_PROBES)?;
    sockopt::set_tcp_keepcnt(stream, KEEP_ALIVE_PROBES)?;
    Ok(sockopt::set_socket_keepalive(stream, true)?)
}

/// The first bytes of a connection, which show its protocol.
type FirstBytes = [u8; HTTP2_PREFACE.len()];

async fn first_bytes(stream: &TcpStream) -> io::Result<FirstBytes> {
    stream.set_nodelay(true)?;
    socket2::SockRef::from(stream).set_tcp_notsent_lowat(UNSENT_BYTES_MAX)?;
    keep_alive(stream)?;
    // If the client sends nothing, the handshake fails.
    let mut first = [TLS_HANDSHAKE; HTTP2_PREFACE.len()];
    stream.peek(&mut first).await?;
    Ok(first)
}

/// Performs the TLS handshake, if the client uses TLS.
async fn establish(
    stream: ChargedSocket,
    first: FirstBytes,
    address: SocketAddr,
    plaintext: Plaintext,
    shared: &Shared,
) -> io::Result<Established> {
    let mut stream = Box::pin(TimeoutStream::new(stream));
    stream.as_mut().set_write_timeout_pinned(Some(shared.limits.write));
    // Over HTTP/2, a live client responds to pings, so a read timeout is safe.
    let read_timeout = |is_http2: bool| is_http2.then_some(shared.limits.header);
    if first[0] == TLS_HANDSHAKE {
        let acceptor = TlsAcceptor::from(shared.tls.borrow().clone());
        let mut stream = acceptor.accept(stream).await?;
        let (socket, session) = stream.get_mut();
        let is_http2 = session.alpn_protocol() == Some(b"h2");
        socket.as_mut().set_read_timeout_pinned(read_timeout(is_http2));
        let name = https_client(session.peer_certificates(), &shared.rules.cluster).map(Arc::from);
        let is_unnamed = is_unnamed_https_client(session.peer_certificates());
        let mut client = Connection::new(name, address, false);
        client.has_unnamed_certificate = is_unnamed;
        client.has_common_name = !is_unnamed && lacks_identity(session.peer_certificates());
        let checked = shared.rules.certificates.as_ref().zip(session.peer_certificates());
        let mut revoked =
            checked.map_or_else(|| pending().boxed(), |(known, chain)| known.until_revoked(chain, &client.link.source));
        // The connection stays open in this case, so that its requests can be told the reason.
        client.revoked = (&mut revoked).now_or_never();
        let revoked = if client.revoked.is_some() { pending().boxed() } else { revoked };
        Ok(Established { stream: Box::new(stream), is_http2, client, revoked })
    } else if plaintext != Plaintext::Refused {
        let is_http2 = first == HTTP2_PREFACE;
        stream.as_mut().set_read_timeout_pinned(read_timeout(is_http2));
        let mut client = Connection::new(None, address, true);
        client.is_local_only = plaintext == Plaintext::Local;
        Ok(Established { stream: Box::new(stream), is_http2, client, revoked: pending().boxed() })
    } else {
        // The missing TLS is the reason to log, even if the client has already disconnected.
        let _ = ask_for_tls(stream).await;
        Err(io::Error::other(
            "the client does not use TLS; give it an https:// address, or add an http:// listener to api.listeners",
        ))
    }
}

fn lacks_identity(certificates: Option<&[CertificateDer<'_>]>) -> bool {
    certificates.and_then(<[_]>::first).is_some_and(|own| Identity::from_certificate(own).is_err())
}

async fn ask_for_tls(mut stream: impl Socket) -> io::Result<u64> {
    stream.write_all(NEEDS_TLS).await?;
    stream.shutdown().await?;
    // Closing with unread bytes would reset the connection, and the client might lose the response.
    tokio::io::copy(&mut stream, &mut tokio::io::sink()).await
}

async fn until<T>(deadline: Instant, work: impl Future<Output = io::Result<T>>) -> io::Result<T> {
    timeout_at(deadline, work).await.unwrap_or_else(|_| Err(io::ErrorKind::TimedOut.into()))
}

async fn serve(accepted: Accepted, mut slot: Reservation, shared: Shared, ending: Ending) {
    let Accepted { stream, address, plaintext } = accepted;
    let deadline = Instant::now() + shared.limits.handshake;
    let first = match until(deadline, first_bytes(&stream)).await {
        Ok(first) => first,
        Err(error) => return shared.refusals.log_handshake(address, &error),
    };
    if let Some(native) = shared.rules.native.clone().filter(|_| TcpEntrance::is_for(first[0])) {
        // An excess tunnel keeps the slot of its handshake. The client port learns its name, and decides.
        let _is_within_share = slot.pass_to(&shared.connections.ledger.open(&Holder::tunnel(address.ip())));
        // The tunnel has a task of its own, because it must outlive this port while the client port drains.
        drop(ending);
        let ended = tokio::spawn(native.serve(stream, address)).await;
        return tracing::debug!(?ended, "a tunnel to the client port has ended");
    }
    let unread = UnreadResponses::default();
    let stream = ChargedSocket::new(stream, unread.clone());
    let mut established = match until(deadline, establish(stream, first, address, plaintext, &shared)).await {
        Ok(established) => established,
        Err(error) => return shared.refusals.log_handshake(address, &error),
    };
    let source = &established.client.link.source;
    let counted = shared.rules.gate.as_ref().map_or(Ok(()), |gate| gate.connect(source));
    let (activity, mut slot) = (Activity::default(), Some(slot));
    let admitted =
        counted.and_then(|()| shared.connections.admit(source, &activity, &mut slot).map_err(|it| it.to_string()));
    let _admitted = match admitted {
        Ok(admitted) => Some(admitted),
        // A gRPC client turns to another node if the connection fails, but not if its calls fail. A client
        // without a certificate may be a probe.
        Err(_) if established.is_http2 && source.name().is_some() => return,
        Err(reason) => {
            established.client.excess = Some(reason);
            None
        }
    };
    serve_http(established, unread, shared, &activity, ending).await;
}

async fn serve_http(
    established: Established,
    unread: UnreadResponses,
    shared: Shared,
    activity: &Activity,
    mut ending: Ending,
) {
    let Established { stream, is_http2, client, revoked } = established;
    let Shared { handler, rules, limits, connections, .. } = shared;
    let is_excess = client.excess.is_some();
    let client = Arc::new(client);
    let account = connections.ledger.account(Some(&client.link.source)).clone();
    unread.charge_to(account.clone());
    let responses = unread.clone();
    let (read_ahead, reading_ahead) = ReadAhead::new(account.clone());
    let stream: Box<dyn Socket> = if is_http2 {
        Box::new(read_ahead.throttle(Coalescing::new(AuthorityFilter::new(PacedPings::new(stream)))))
    } else {
        stream
    };
    let (streams, running_streams) = Subtasks::new();
    let (watches, requests) = (streams.clone(), activity.clone());
    let service = service_fn(move |mut request: Request<Incoming>| {
        // Only `/v1/watch` needs this. gRPC calls use POST, and are spared the allocation.
        if request.method() != hyper::Method::POST {
            request.extensions_mut().insert(watches.clone());
        }
        let is_stream = is_http2 && has_request_stream(request.uri().path());
        let has_events = is_watch(request.uri().path());
        if has_events {
            responses.note_watch();
        }
        let may_stay_unread = may_stay_unread(request.uri().path());
        let counted = (is_http2 && (has_events || !may_stay_unread)).then(|| responses.clone());
        let request = request.map(Body::new).map(|body| if is_stream { read_ahead.of(body) } else { body });
        let (in_progress, answer) = (requests.begin(), handler(client.clone(), request));
        async move {
            let count = |body: Body| {
                if let Some(counted) = counted { counted.count(body, may_stay_unread, has_events) } else { body }
            };
            Ok::<_, Infallible>(answer.await.map(|body| count(body).map_err(keep(in_progress))))
        }
    });
    let mut connection = pin!({
        let mut builder = http(is_http2, limits.header, streams);
        builder.http1().keep_alive(!is_excess);
        builder.serve_connection(TokioIo::new(stream), service).into_owned()
    });
    let serving = async {
        let is_evicted = tokio::select! {
            biased;
            _ = ending.changed() => false,
            () = activity.evicted() => true,
            ended = connection.as_mut() => return ended,
        };
        connection.as_mut().graceful_shutdown();
        // No limit counts an evicted connection any more, so it must not last.
        let time_max = if is_evicted { EXCESS_TIME_MAX } else { limits.grace };
        timeout(time_max, connection).await.unwrap_or(Ok(()))
    };
    tokio::select! {
        biased;
        reason = revoked => tracing::debug!(reason, "a connection to the HTTPS port was closed"),
        () = sleep(EXCESS_TIME_MAX), if is_excess => {}
        never = reading_ahead => never,
        never = running_streams => never,
        ended = serving => {
            if let Err(error) = ended {
                tracing::debug!(error, "a connection to the HTTPS port ended with an error");
            }
        }
        () = unread.blocking_watches(&account) => {
            let reason = "it has stopped reading while watches wait for memory, so its connection was closed";
            rules.gate.iter().for_each(|gate| gate.note_limit(&account, reason));
        }
        () = unread.for_longer_than(limits.write), if is_http2 => {
            tracing::debug!("a client stopped reading a response, so its connection to the HTTPS port was closed");
        }
    }
}

/// Whether this is the path of a watch over gRPC, the JSON gateway or the HTTP API.
fn is_watch(path: &str) -> bool {
    matches!(path, "/etcdserverpb.Watch/Watch" | "/v3/watch" | "/v3beta/watch" | "/v1/watch")
}

/// Configures hyper for a known HTTP version. If hyper detected the version from the first bytes,
/// it would wait for them without a timeout.
fn http(is_http2: bool, header_timeout: Duration, streams: Subtasks) -> Builder<Subtasks> {
    let mut builder = Builder::new(streams);
    builder.http1().timer(TokioTimer::new()).header_read_timeout(header_timeout).max_buf_size(HEADER_BYTES_MAX);
    let header_bytes_max = u32::try_from(HEADER_BYTES_MAX).expect("it is far below 4 GiB");
    builder
        .http2()
        .timer(TokioTimer::new())
        .max_concurrent_streams(STREAMS_MAX)
        // A client may cancel all its requests at once. The default ends its connection after 20.
        .max_pending_accept_reset_streams(STREAMS_MAX as usize)
        .max_header_list_size(header_bytes_max)
        .keep_alive_interval(PING_INTERVAL);
    if is_http2 { builder.http2_only() } else { builder.http1_only() }
}

#[cfg(test)]
mod tests {
    use super::*;
    use axum::Router;
    use axum::body::Bytes;
    use axum::extract::State;
    use axum::routing::get;
    use hyper::client::conn::http2;
    use hyper_util::rt::TokioExecutor;
    use pki::{Authority, LEAF_VALIDITY, Validity};
    use protocol::sharing::Plan;
    use rustls::pki_types::ServerName;
    use std::future::pending;
    use tokio::io::AsyncReadExt;
    use tokio::sync::Notify;
    use tokio::time::Instant;
    use tokio_rustls::TlsConnector;
    use tokio_rustls::client::TlsStream;
    use transport::{CredentialPaths, Credentials, https_config};

    /// A limit that a test waits for.
    const SHORT: Duration = Duration::from_millis(300);
    /// Long enough for a busy machine; a test that reaches it has failed. It is shorter than the
    /// other limits that would close the same connections.
    const DEADLINE: Duration = Duration::from_secs(25);
    /// The preface of every HTTP/2 connection, and empty settings.
    const PREFACE: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n\0\0\0\x04\0\0\0\0\0";

    /// An open port, and a client's certificate for it.
    struct Port {
        listener: ApiListener,
        address: SocketAddr,
        client: Credentials,
    }

    impl Port {
        async fn open(router: Router, limits: ConnectionLimits) -> Port {
            Port::open_for(CONNECTIONS_MAX, router, limits).await
        }

        async fn open_for(connections: usize, router: Router, limits: ConnectionLimits) -> Port {
            let plan = Plan::of(1 << 30).with_limit(Resource::HttpsConnections, connections);
            let cluster = ClusterId::new("test").unwrap();
            let authority = Authority::create(&cluster, pki::Algorithm::default()).unwrap();
            let validity = Validity::lasting(LEAF_VALIDITY);
            let own = authority.issue_https("127.0.0.1", validity).unwrap();
            let client = authority.issue_client("ci", validity).unwrap();
            let paths = CredentialPaths { authority: "ca".into(), certificate: "crt".into(), key: "key".into() };
            let contents = [authority.certificate_pem(), &own.certificate_pem, &own.key_pem].map(str::as_bytes);
            let (_, tls) =
                watch::channel(https_config(&cluster, &paths, contents, None, Default::default()).unwrap().0);
            let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
            let address = listener.local_addr().unwrap();
            let handler = Arc::new(move |connection, request| crate::api::http::route(&router, connection, request));
            let rules = Arc::new(ClientRules { cluster, certificates: None, native: None, gate: None });
            let shared = Shared {
                tls,
                rules,
                handler,
                limits,
                connections: Connections::new(Ledger::new(plan, ()).into(), Resource::HttpsConnections),
                refusals: Arc::default(),
            };
            let client =
                Credentials::from_pem(authority.certificate_pem(), &client.certificate_pem, &client.key_pem).unwrap();
            Port {
                listener: ApiListener::start_with(vec![(async { listener }.boxed(), Plaintext::Refused)], shared),
                address,
                client,
            }
        }

        /// Opens a connection that negotiates this protocol.
        async fn dial(&self, protocol: &str) -> TlsStream<TcpStream> {
            let mut tls = (*self.client.https_client_config()).clone();
            tls.alpn_protocols = vec![protocol.into()];
            let stream = TcpStream::connect(self.address).await.unwrap();
            TlsConnector::from(Arc::new(tls)).connect(ServerName::from(self.address.ip()), stream).await.unwrap()
        }

        /// Sends these bytes over HTTP/1.1, and returns the start of the response.
        async fn ask(&self, request: &[u8]) -> String {
            let mut stream = self.dial("http/1.1").await;
            stream.write_all(request).await.unwrap();
            let mut answer = [0; 12];
            timeout(DEADLINE, stream.read_exact(&mut answer)).await.expect("there is an answer").unwrap();
            String::from_utf8(answer.to_vec()).unwrap()
        }
    }

    /// Everything that comes before the server closes the connection.
    async fn rest_of(stream: &mut (impl AsyncRead + Unpin)) -> Vec<u8> {
        let mut rest = Vec::new();
        // An error also means that the connection is closed.
        let _ = timeout(DEADLINE, stream.read_to_end(&mut rest)).await.expect("the server closes the connection");
        rest
    }

    fn request(path: &str) -> Request<Body> {
        Request::get(format!("https://127.0.0.1{path}")).body(Body::empty()).unwrap()
    }

    /// A buffer that notifies when it is dropped.
    struct Held(Arc<Notify>, Vec<u8>);

    impl AsRef<[u8]> for Held {
        fn as_ref(&self) -> &[u8] {
            &self.1
        }
    }

    impl Drop for Held {
        fn drop(&mut self) {
            self.0.notify_one();
        }
    }

    #[tokio::test]
    async fn a_client_without_tls_is_told_so() {
        let port = Port::open(Router::new(), ConnectionLimits::default()).await;
        let mut stream = TcpStream::connect(port.address).await.unwrap();
        stream.write_all(b"GET / HTTP/1.1\r\n\r\n").await.unwrap();
        let answer = String::from_utf8(rest_of(&mut stream).await).unwrap();
        assert!(answer.starts_with("HTTP/1.0 400 ") && answer.contains("write https://"), "{answer}");
    }

    #[tokio::test]
    async fn a_further_connection_is_closed_until_there_is_a_place() {
        let port = Port::open_for(2, Router::new(), ConnectionLimits::default()).await;
        let _first = port.dial("h2").await;
        let second = port.dial("http/1.1").await;
        assert_eq!(rest_of(&mut TcpStream::connect(port.address).await.unwrap()).await, b"");
        drop(second);
        let begun = Instant::now();
        loop {
            // The server notices the closed connection a moment later.
            let mut third = TcpStream::connect(port.address).await.unwrap();
            if timeout(SHORT, third.read_u8()).await.is_err() {
                break;
            }
            assert!(begun.elapsed() < DEADLINE, "there is no place");
        }
    }

    #[tokio::test]
    async fn a_silent_client_loses_its_connection() {
        let router = Router::new().route("/", get("hello"));
        let port =
            Port::open(router.clone(), ConnectionLimits { handshake: SHORT, ..ConnectionLimits::default() }).await;
        let begun = Instant::now();
        assert_eq!(rest_of(&mut TcpStream::connect(port.address).await.unwrap()).await, b"");
        assert!(begun.elapsed() >= SHORT);

        let port = Port::open(router, ConnectionLimits { header: SHORT, ..ConnectionLimits::default() }).await;
        // In the last case, the header continues in a frame that never arrives.
        let half = [PREFACE, b"\0\0\x01\x01\x01\0\0\0\x01\x82"].concat();
        for (protocol, sent, answer) in [
            ("http/1.1", &b""[..], ""),
            ("http/1.1", b"GET / HTTP/1.1\r\nho", ""),
            ("http/1.1", b"GET / HTTP/1.1\r\nhost: a\r\n\r\n", "hello"),
            ("h2", b"", ""),
            ("h2", &PREFACE[..10], ""),
            ("h2", &half, ""),
        ] {
            let begun = Instant::now();
            let mut stream = port.dial(protocol).await;
            stream.write_all(sent).await.unwrap();
            let rest = rest_of(&mut stream).await;
            assert!(begun.elapsed() >= SHORT, "{protocol}, {}: closed early", sent.escape_ascii());
            assert!(rest.ends_with(answer.as_bytes()), "{}", rest.escape_ascii());
        }
    }

    #[tokio::test]
    async fn a_header_has_its_limits() {
        let port = Port::open(Router::new().fallback(async || "hello"), ConnectionLimits::default()).await;
        let address = |bytes: usize| format!("GET /{} HTTP/1.1\r\n\r\n", "a".repeat(bytes - 1));
        let fields = |count| format!("GET / HTTP/1.1\r\n{}\r\n", "a: b\r\n".repeat(count));
        let long = format!("GET / HTTP/1.1\r\na: {}", "b".repeat(HEADER_BYTES_MAX));
        let whole = format!("{}\r\n\r\n", &long[..HEADER_BYTES_MAX - 4]);
        for (request, status) in [
            (&whole[..], "200"),
            (&long[..HEADER_BYTES_MAX], "431"),
            (&fields(100), "200"),
            (&fields(101), "431"),
            (&address(65_534), "200"),
            (&address(65_535), "414"),
        ] {
            let answer = port.ask(request.as_bytes()).await;
            assert_eq!(answer, format!("HTTP/1.1 {status}"), "{} bytes: {}…", request.len(), &request[..20]);
        }

        let io = TokioIo::new(port.dial("h2").await);
        let (mut sender, connection) = http2::handshake(TokioExecutor::new(), io).await.unwrap();
        tokio::spawn(connection);
        for (bytes, status) in [(HEADER_BYTES_MAX / 2, 200), (HEADER_BYTES_MAX, 431)] {
            let mut request = request("/");
            request.headers_mut().insert("a", "b".repeat(bytes).parse().unwrap());
            assert_eq!(sender.send_request(request).await.unwrap().status(), status);
        }
    }

    #[tokio::test]
    async fn one_request_too_many_on_a_connection_is_refused() {
        let router = Router::new().fallback(async || pending::<()>().await);
        let port = Port::open(router, ConnectionLimits::default()).await;
        let mut stream = port.dial("h2").await;
        let mut sent = PREFACE.to_vec();
        for request in 0..=STREAMS_MAX {
            let number = 2 * request + 1;
            // A whole request: GET, /, https.
            sent.extend([&b"\0\0\x03\x01\x05"[..], &number.to_be_bytes(), b"\x82\x84\x87"].concat());
        }
        stream.write_all(&sent).await.unwrap();
        let refused = async {
            loop {
                let mut head = [0; 9];
                stream.read_exact(&mut head).await.unwrap();
                let mut content = vec![0; usize::from(head[2])];
                stream.read_exact(&mut content).await.unwrap();
                // RST_STREAM
                if head[3] == 3 {
                    return (head[5..].to_vec(), content);
                }
            }
        };
        let (number, reason) = timeout(DEADLINE, refused).await.expect("one is refused");
        assert_eq!(number, (2 * STREAMS_MAX + 1).to_be_bytes());
        assert_eq!(reason, [0, 0, 0, 7], "REFUSED_STREAM: it may be sent again");
    }

    #[tokio::test]
    async fn a_client_that_takes_nothing_loses_its_connection() {
        let ended = Arc::new(Notify::new());
        let endless = async |State(ended): State<Arc<Notify>>| {
            let held = Held(ended, Vec::new());
            Body::from_stream(futures_util::stream::repeat_with(move || {
                let _held = &held;
                Ok::<_, Infallible>(Bytes::from_static(&[0; 65_536]))
            }))
        };
        let router = Router::new().route("/", get(endless)).with_state(ended.clone());
        let port = Port::open(router, ConnectionLimits { write: SHORT, ..ConnectionLimits::default() }).await;
        for protocol in ["http/1.1", "h2"] {
            let mut stream = port.dial(protocol).await;
            // For h2: a complete request, and the largest possible flow-control windows.
            let window_updates = b"\0\0\x04\x08\0\0\0\0\0\x7f\0\0\0\0\0\x04\x08\0\0\0\0\x01\x7f\0\0\0";
            let http2 = [PREFACE, b"\0\0\x03\x01\x05\0\0\0\x01\x82\x84\x87", window_updates].concat();
            let sent = if protocol == "h2" { &http2[..] } else { b"GET / HTTP/1.1\r\nhost: a\r\n\r\n" };
            stream.write_all(sent).await.unwrap();
            timeout(DEADLINE, ended.notified()).await.expect("the answer is given up");
        }
    }

    /// The client reads everything that arrives, but does not extend the flow-control window of one
    /// response.
    #[tokio::test]
    async fn a_client_that_leaves_one_answer_lying_loses_its_connection() {
        let ended = Arc::new(Notify::new());
        // The whole response is in the connection's buffer, and the handler has already returned.
        let large = async |State(ended): State<Arc<Notify>>| Bytes::from_owner(Held(ended, vec![0; 200_000]));
        let router = Router::new().route("/large", get(large)).route("/small", get("hello")).with_state(ended.clone());
        let port = Port::open(router, ConnectionLimits { write: SHORT, ..ConnectionLimits::default() }).await;
        let io = TokioIo::new(port.dial("h2").await);
        let mut client = http2::Builder::new(TokioExecutor::new());
        let (mut sender, connection) = client.initial_stream_window_size(65_535).handshake(io).await.unwrap();
        tokio::spawn(connection);
        let begun = Instant::now();
        let _unread = sender.send_request(request("/large")).await.unwrap();
        let others = async {
            while let Ok(answer) = sender.send_request(request("/small")).await {
                let _ = axum::body::to_bytes(Body::new(answer.into_body()), 5).await;
            }
        };
        timeout(DEADLINE, others).await.expect("the connection ends");
        assert!(begun.elapsed() >= SHORT);
        timeout(DEADLINE, ended.notified()).await.expect("the answer is given up");
    }

    #[tokio::test]
    async fn a_watch_stream_that_is_not_read_keeps_its_connection() {
        const BYTES: usize = 200_000;
        let router = Router::new().route("/small", get("hello")).fallback(async || vec![0; BYTES]);
        let port = Port::open(router, ConnectionLimits { write: SHORT, ..ConnectionLimits::default() }).await;
        let io = TokioIo::new(port.dial("h2").await);
        let mut client = http2::Builder::new(TokioExecutor::new());
        let (mut sender, connection) = client.initial_stream_window_size(65_535).handshake(io).await.unwrap();
        tokio::spawn(connection);
        let unread = sender.send_request(request("/etcdserverpb.Watch/Watch")).await.unwrap();
        let begun = Instant::now();
        while begun.elapsed() < 3 * SHORT {
            let answer = sender.send_request(request("/small")).await.unwrap();
            assert_eq!(axum::body::to_bytes(Body::new(answer.into_body()), 5).await.unwrap(), "hello");
        }
        assert_eq!(axum::body::to_bytes(Body::new(unread.into_body()), BYTES).await.unwrap().len(), BYTES);
    }

    /// Sends a GET request with these further fields for each element of `requests`, with a frame
    /// for each fragment. Returns the bodies of the responses, up to the first error.
    async fn exchange(port: &Port, requests: &[Vec<&[u8]>]) -> Vec<String> {
        let mut stream = port.dial("h2").await;
        stream.write_all(PREFACE).await.unwrap();
        let mut bodies = Vec::new();
        for (fragments, number) in requests.iter().zip((1_u8..).step_by(2)) {
            let mut frames = Vec::new();
            for (position, fragment) in [&b"\x82\x84\x87"[..]].iter().chain(fragments).enumerate() {
                // HEADERS with END_STREAM, or CONTINUATION with or without END_HEADERS.
                let [kind, flags] = if position == 0 { [1, 1] } else { [9, 4 * u8::from(position == fragments.len())] };
                frames.extend([&fragment.len().to_be_bytes()[5..], &[kind, flags, 0, 0, 0, number], fragment].concat());
            }
            stream.write_all(&frames).await.unwrap();
            loop {
                let mut head = [0; 9];
                timeout(DEADLINE, stream.read_exact(&mut head)).await.unwrap().unwrap();
                let mut content = vec![0; usize::from(head[2])];
                stream.read_exact(&mut content).await.unwrap();
                match head[3] {
                    0 => break bodies.push(String::from_utf8(content).unwrap()),
                    // RST_STREAM or GOAWAY
                    3 | 7 => return bodies,
                    _ => {}
                }
            }
        }
        bodies
    }

    #[tokio::test]
    async fn an_invalid_authority_is_ignored() {
        let echo = async |request: Request<Body>| format!("{} {:?}", request.uri(), request.headers().get("a"));
        let port = Port::open(Router::new().fallback(echo), ConnectionLimits::default()).await;
        let long_list = [&b"\x41\x7f\xa1\x9b\x01"[..], &b"a:1,".repeat(5000)].concat();
        for (name, fragments) in [
            ("a list", vec![&b"\x41\x07a:1,b:2"[..]]),
            ("empty", vec![b"\x41\x00"]),
            ("empty, from the static table", vec![b"\x81"]),
            ("not ASCII", vec!["\x41\x04ü:1".as_bytes()]),
            ("not ASCII, with Huffman's code", vec![b"\x41\x84\xff\xff\xfb\xbf"]),
            ("a literal name", vec![b"\x40\x0a:authority\x01#"]),
            ("split", vec![b"\x41", b"\x07a:1", b"", b",b:2"]),
            ("longer than a frame", long_list.chunks(16 << 10).collect()),
        ] {
            let requests = [vec![&b"\x01\x01h"[..]], [fragments, vec![b"\x40\x01a\x011"]].concat(), vec![b"\xbe"]];
            let expected = ["https://h/ None", "/ Some(\"1\")", "/ Some(\"1\")"];
            assert_eq!(exchange(&port, &requests).await, expected, "{name}");
        }
        // Later requests refer to the invalid authority, and to an older entry of the dynamic table.
        let requests = [vec![&b"\x40\x01a\x011"[..]], vec![b"\x41\x00"], vec![b"\xbe\xbf"], vec![b"\x7e\x01h\xc0"]];
        assert_eq!(exchange(&port, &requests).await[2..], ["/ Some(\"1\")", "https://h/ Some(\"1\")"]);
    }

    #[tokio::test]
    async fn the_filter_examines_as_many_frames_of_a_header_as_the_server_accepts() {
        let port = Port::open(Router::new().fallback(async || "hello"), ConnectionLimits::default()).await;
        let in_frames = |count: usize, last: &'static [u8]| [[vec![&b""[..]; count - 2], vec![last]].concat()];
        assert_eq!(exchange(&port, &in_frames(12, b"\x41\x01#")).await, ["hello"]);
        assert!(exchange(&port, &in_frames(13, b"\x41\x01h")).await.is_empty());
    }

    #[tokio::test]
    async fn closing_the_port_ends_what_would_go_on_for_ever() {
        let router = Router::new().fallback(async || pending::<()>().await);
        let port = Port::open(router, ConnectionLimits { grace: SHORT, ..ConnectionLimits::default() }).await;
        let mut streams = [port.dial("http/1.1").await, port.dial("h2").await];
        streams[0].write_all(b"GET / HTTP/1.1\r\nhost: a\r\n\r\n").await.unwrap();
        let begun = Instant::now();
        timeout(DEADLINE, port.listener.close()).await.expect("it closes");
        assert!(begun.elapsed() >= SHORT);
        for stream in &mut streams {
            rest_of(stream).await;
        }
    }
}
