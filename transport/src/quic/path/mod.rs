//! The path on which the datagrams of a connection travel: UDP, or a tunnel.

pub(crate) mod tcp_entrance;
pub(crate) mod tunnel;

use crate::quic::error::ConnectError;
use crate::quic::path::tunnel::{TUNNEL_PREFACE, TunnelSocket};
use crate::quic::tls::Protocol;
use crate::quic::{self, Endpoint, dial};
use quinn::{Connection, EndpointConfig};
use std::io;
use std::net::SocketAddr;
use std::sync::LazyLock;
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncWrite, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::sync::watch;
use tokio::time::{sleep, timeout};

/// How long UDP may stay silent before TCP is tried. QUIC repeats a lost first packet just before.
const TCP_AFTER: Duration = Duration::from_millis(160);
/// How long a connection on a preferred path may take before the next path is tried too.
pub(crate) const NEXT_PATH_AFTER: Duration = Duration::from_millis(300);
/// How long a tunnel that is no longer needed stays open to deliver the end of its connection.
const LINGER: Duration = Duration::from_secs(1);
/// How long QUIC has to process the last datagrams of a tunnel, which may contain replies.
const SETTLE: Duration = Duration::from_millis(50);

/// How long an exiting program waits for the nodes to close its tunnels.
const EXIT_WAIT_MAX: Duration = Duration::from_millis(400);

/// Changes when the program is about to exit. Each open TCP tunnel has a receiver.
static EXITING: LazyLock<watch::Sender<()>> = LazyLock::new(watch::Sender::default);

/// Ends all TCP tunnels of this process, and waits briefly until the nodes have closed them. If a program
/// exits without this, a proxy such as `kubectl port-forward` reports a broken connection.
pub async fn end_tunnels() {
    EXITING.send_replace(());
    let _closed = timeout(EXIT_WAIT_MAX, EXITING.closed()).await;
}

/// The paths that a dial tries.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum PathOrder {
    /// UDP, and then a tunnel to the TCP port with the same number.
    UdpFirst,
    /// The tunnel, and then UDP.
    TcpFirst,
    /// UDP without a fallback.
    UdpOnly,
    /// The tunnel without a fallback.
    TcpOnly,
}

impl PathOrder {
    /// Whether the tunnel is the first choice.
    #[must_use]
    pub fn prefers_tcp(self) -> bool {
        matches!(self, PathOrder::TcpFirst | PathOrder::TcpOnly)
    }

    pub(crate) fn without_fallback(self) -> PathOrder {
        if self.prefers_tcp() { PathOrder::TcpOnly } else { PathOrder::UdpOnly }
    }
}

/// An endpoint that dials one connection. It must live as long as that connection.
#[derive(Clone)]
pub(crate) enum Path {
    Udp(Endpoint),
    Tunnel {
        quic: quinn::Endpoint,
        /// Its sender is dropped when the tunnel has ended, and the tunnel ends without receivers.
        open: watch::Receiver<()>,
    },
}

impl Path {
    /// Uses a stream as a tunnel to `remote`, until the path is dropped or `exiting` changes.
    pub(crate) fn tunnel(
        remote: SocketAddr,
        reader: impl AsyncRead + Send + Unpin + 'static,
        writer: impl AsyncWrite + Send + Unpin + 'static,
        mut exiting: Option<watch::Receiver<()>>,
    ) -> io::Result<Path> {
        let socket = TunnelSocket::new(quic::any_port_for(remote));
        let route = socket.add_route(remote)?;
        let quic = quic::endpoint_on(socket, EndpointConfig::default(), None)?;
        let ((users, open), endpoint) = (watch::channel(()), quic.clone());
        tokio::spawn(async move {
            let unused = async {
                users.closed().await;
                timeout(LINGER, endpoint.wait_idle()).await
            };
            let ending = async {
                tokio::select! {
                    _ = unused => {}
                    Some(()) = async { exiting.as_mut()?.changed().await.ok() } => {}
                }
                route.end();
                sleep(LINGER).await;
            };
            tokio::select! {
                _ = route.run(reader, writer) => {}
                () = ending => {}
            }
            drop(exiting);
            sleep(SETTLE).await;
        });
        Ok(Path::Tunnel { quic, open })
    }

    async fn tcp(remote: SocketAddr) -> io::Result<Path> {
        let (reader, writer) = open_tunnel(remote).await?.into_split();
        Path::tunnel(remote, reader, writer, Some(EXITING.subscribe()))
    }

    pub(crate) fn is_tunnel(&self) -> bool {
        matches!(self, Path::Tunnel { .. })
    }

    pub(crate) fn endpoint(&self) -> &quinn::Endpoint {
        match self {
            Path::Udp(Endpoint { quic, .. }) | Path::Tunnel { quic, .. } => quic,
        }
    }

    /// Runs the TLS handshake. Fails as soon as a tunnel ends.
    pub(crate) async fn handshake(
        &self,
        config: quinn::ClientConfig,
        address: &str,
        remote: SocketAddr,
    ) -> Result<Connection, ConnectError> {
        match self {
            Path::Udp(endpoint) => dial::handshake(&endpoint.quic, config, address, remote).await,
            Path::Tunnel { quic, open } => tokio::select! {
                biased;
                connection = dial::handshake(quic, config, address, remote) => connection,
                reason = ended(open.clone()) => Err(ConnectError::Unreachable { address: address.to_owned(), reason }),
            },
        }
    }

    /// Waits until the other end is known to be gone, and returns the cause.
    pub(crate) async fn lost(&self, connection: &Connection, port: Protocol) -> String {
        match self {
            Path::Udp(endpoint) => endpoint.socket.port_closed(connection, port).await,
            Path::Tunnel { open, .. } => ended(open.clone()).await,
        }
    }
}

async fn ended(mut open: watch::Receiver<()>) -> String {
    while open.changed().await.is_ok() {}
    "the tunnel to it was closed".to_owned()
}

/// Connects to a TCP port, and asks for a tunnel.
pub(crate) async fn open_tunnel(remote: SocketAddr) -> io::Result<TcpStream> {
    let mut stream = TcpStream::connect(remote).await?;
    stream.set_nodelay(true)?;
    stream.write_all(TUNNEL_PREFACE).await?;
    Ok(stream)
}

/// Connects on the first path that reaches a node. If neither path does, the result is that of UDP.
pub(crate) async fn udp_or_tcp<T, Attempt>(
    address: &str,
    remote: SocketAddr,
    order: PathOrder,
    connect: impl Fn(Path) -> Attempt,
) -> Result<T, ConnectError>
where
    Attempt: Future<Output = Result<T, ConnectError>>,
{
    if order == PathOrder::TcpOnly {
        let path = Path::tcp(remote).await.map_err(|cause| ConnectError::socket(address, &cause))?;
        return Box::pin(connect(path)).await;
    }
    let endpoint = quic::dialler(remote).map_err(|cause| ConnectError::socket(address, &cause))?;
    let socket = endpoint.socket.clone();
    let over_udp = async {
        if order.prefers_tcp() {
            sleep(NEXT_PATH_AFTER).await;
        }
        connect(Path::Udp(endpoint)).await
    };
    let is_tcp_wanted = || order.prefers_tcp() || !socket.has_received();
    let over_tcp = async {
        if !order.prefers_tcp() {
            let _closed_or_silent = timeout(TCP_AFTER, socket.reported_closed(remote)).await;
        }
        if !is_tcp_wanted() {
            return None;
        }
        let path = Path::tcp(remote).await.ok().filter(|_| is_tcp_wanted())?;
        Some(Box::pin(connect(path)).await).filter(has_reached_node)
    };
    tokio::select! {
        biased;
        outcome = over_udp => outcome,
        Some(outcome) = over_tcp, if order != PathOrder::UdpOnly => outcome,
    }
}

/// Whether another path would give the same outcome.
pub(crate) fn has_reached_node<T>(outcome: &Result<T, ConnectError>) -> bool {
    outcome.as_ref().err().is_none_or(dial::is_from_node)
}
