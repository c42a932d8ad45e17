//! The path on which a client's datagrams travel: UDP, or a tunnel.

use crate::quic::error::ConnectError;
use crate::quic::tls::Protocol;
use crate::quic::tunnel::{TUNNEL_PREFACE, TunnelSocket};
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
        let mut stream = TcpStream::connect(remote).await?;
        stream.set_nodelay(true)?;
        stream.write_all(TUNNEL_PREFACE).await?;
        let (reader, writer) = stream.into_split();
        Path::tunnel(remote, reader, writer, Some(EXITING.subscribe()))
    }

    pub(crate) fn is_tunnel(&self) -> bool {
        matches!(self, Path::Tunnel { .. })
    }

    /// Runs the TLS handshake. Fails as soon as a tunnel ends.
    pub(crate) async fn handshake(
        &self,
        config: quinn::ClientConfig,
        address: &str,
        remote: SocketAddr,
    ) -> Result<Connection, ConnectError> {
        match self {
            Path::Udp(endpoint) => dial::handshake(endpoint, config, address, remote).await,
            Path::Tunnel { quic, open } => tokio::select! {
                biased;
                connection = dial::handshake_on(quic, config, address, remote) => connection,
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

/// Connects over UDP and, if `may_use_tcp` and UDP stays silent, also over TCP. If TCP does not reach
/// a node either, the result is that of UDP.
pub(crate) async fn udp_or_tcp<T, Attempt>(
    address: &str,
    remote: SocketAddr,
    may_use_tcp: bool,
    connect: impl Fn(Path) -> Attempt,
) -> Result<T, ConnectError>
where
    Attempt: Future<Output = Result<T, ConnectError>>,
{
    let endpoint = quic::dialler(remote).map_err(|cause| ConnectError::socket(address, &cause))?;
    let socket = endpoint.socket.clone();
    let over_tcp = async {
        let _closed_or_silent = timeout(TCP_AFTER, socket.reported_closed(remote)).await;
        if socket.has_received() {
            return None;
        }
        let path = Path::tcp(remote).await.ok().filter(|_| !socket.has_received())?;
        Some(Box::pin(connect(path)).await).filter(|outcome| outcome.as_ref().err().is_none_or(dial::is_from_node))
    };
    tokio::select! {
        biased;
        outcome = connect(Path::Udp(endpoint)) => outcome,
        Some(outcome) = over_tcp, if may_use_tcp => outcome,
    }
}
