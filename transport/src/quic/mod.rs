//! QUIC endpoints: sockets, transport parameters, and the admission of incoming connections.
//!
//! # Admission
//!
//! Anybody can send a first packet, so everything before the certificate check has tight limits: on
//! the number of concurrent handshakes ([`HANDSHAKES_MAX`]), on the time for each handshake
//! ([`HANDSHAKE_TIMEOUT`]), and on buffered bytes (quinn's defaults are a hundred times larger).
//! Once half of the handshake slots are in use, a new connection must first prove that it receives
//! packets at its address (QUIC Retry, RFC 9000 §8.1.2). A flood with forged addresses then costs
//! nothing, and legitimate connections pay one round trip.
//!
//! # Parameters
//!
//! The transport parameters are tuned for a LAN. The initial round-trip estimate is 50 ms instead
//! of 333 ms; only loss recovery during the handshake uses this estimate. Flow-control windows are
//! a few MiB. Keep-alives are sent every second, and the idle timeout is a few seconds. The timeout
//! is that short because QUIC sends no reset when a process is killed, and the process's machine
//! may not report the closed port either (`socket.rs`). After a restart, the process resets
//! connections that it does not know. A connection survives a change of the dialling side's address
//! (RFC 9000 §9).
//!
//! Per-address limits are not supported.

pub(crate) mod alert;
pub(crate) mod congestion;
pub(crate) mod dial;
pub(crate) mod error;
mod etcd_clients;
pub(crate) mod frame;
pub(crate) mod https;
pub(crate) mod log_limit;
pub(crate) mod lookup;
pub(crate) mod path;
pub(crate) mod socket;
pub(crate) mod tls;
pub(crate) mod verifier;

use crate::quic::congestion::Traffic;
use crate::quic::error::{Refusal, RefusalCode};
use crate::quic::log_limit::LogLimit;
use crate::quic::socket::QuicSocket;
use crate::quic::tls::{Credentials, Protocol};
use quinn::{AckFrequencyConfig, Connection, EndpointConfig, Incoming, TokioRuntime, TransportConfig, VarInt};
use socket2::{Domain, Socket};
use std::future::Future;
use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, UdpSocket};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tracing::{info, warn};

/// The maximum number of watches on one connection. QUIC allows this many streams in addition to
/// those for requests and scans.
pub(crate) const WATCHES_MAX: usize = 1024;

/// The maximum number of connections of one endpoint that may be in their handshake or Hello at the
/// same time.
pub const HANDSHAKES_MAX: usize = 256;

/// The handshake and the Hello must be complete within this time, or the connection is dropped.
pub const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(3);

/// A connection on which nothing was received for this long counts as dead.
pub const IDLE_TIMEOUT: Duration = Duration::from_secs(4);

const KEEP_ALIVE: Duration = Duration::from_secs(1);
const INITIAL_ROUND_TRIP: Duration = Duration::from_millis(50);

/// An acknowledgement is delayed until more than this many packets have arrived, or until
/// `ACKNOWLEDGEMENT_DELAY` has passed. By default, every second packet is acknowledged, and each
/// acknowledgement wakes a thread.
const UNACKNOWLEDGED_PACKETS: u32 = 16;
const ACKNOWLEDGEMENT_DELAY: Duration = Duration::from_millis(5);
/// A link between nodes carries messages in one direction, so none of its acknowledgements can travel
/// with a message. This is the longest delay that quinn accepts on a fast network.
const PEER_ACKNOWLEDGEMENT_DELAY: Duration = Duration::from_millis(25);
/// A packet counts as lost by its age alone, however many packets have overtaken it (RFC 8985).
const LOST_AFTER_ROUND_TRIPS: f32 = 1.5;
/// The maximum datagram size, for paths with jumbo frames. quinn sends ten datagrams in one call,
/// and together they must fit in 64 KiB.
pub(crate) const DATAGRAM_BYTES_MAX: u16 = 6500;
/// The size of the handshake buffer. A chain of two ML-DSA certificates with its signature nearly
/// fills the default buffer.
const HANDSHAKE_BUFFER_BYTES: usize = 32 << 10;

// Limits for quinn: connection attempts that wait to be accepted, and the bytes kept for each and
// for all of them. The bytes suffice for a few packets of a ClientHello.
const INCOMING_MAX: usize = 1024;
const INCOMING_BUFFER_BYTES: u64 = 16 << 10;
const INCOMING_BUFFER_TOTAL_BYTES: u64 = 4 << 20;

// The buffer size that is requested from the operating system for each socket. The system may grant
// less, which only costs throughput.
const SOCKET_BUFFER_BYTES: usize = 4 << 20;

// Flow-control windows: the bytes that one stream and one connection may have unread, or sent and
// not acknowledged. A peer's connection carries everything for a follower, so its windows are
// larger. A client may leave scans unread; they block the rest of its connection only when there
// are sixteen of them.
const PEER_STREAM_WINDOW_BYTES: u32 = 4 << 20;
const PEER_WINDOW_BYTES: u32 = 16 << 20;
pub(crate) const CLIENT_STREAM_WINDOW_BYTES: u32 = 512 << 10;
const CLIENT_WINDOW_BYTES: u32 = 8 << 20;

/// The maximum number of bidirectional streams that the other side may have open at once, for
/// requests and scans, or for snapshot files.
const BIDIRECTIONAL_STREAMS_MAX: u32 = 128;
/// The limit on a client's bidirectional streams, which includes an additional stream for each
/// watch.
const CLIENT_STREAMS_MAX: u32 = BIDIRECTIONAL_STREAMS_MAX + WATCHES_MAX as u32;
/// The maximum number of unidirectional streams, which carry Raft messages, that a peer may have
/// open at once.
const UNIDIRECTIONAL_STREAMS_MAX: u32 = 4;

/// Returns the flow-control windows of a stream and of a connection.
fn windows(protocol: Protocol) -> (u32, u32) {
    match protocol {
        Protocol::Peer => (PEER_STREAM_WINDOW_BYTES, PEER_WINDOW_BYTES),
        Protocol::Client => (CLIENT_STREAM_WINDOW_BYTES, CLIENT_WINDOW_BYTES),
    }
}

/// Sends a packet that the other side must acknowledge. quinn has no API for sending a ping, but it
/// announces a receive window that has grown.
pub(crate) fn ping(connection: &Connection, protocol: Protocol) {
    let (_, window) = windows(protocol);
    connection.set_receive_window((window - 1).into());
    connection.set_receive_window(window.into());
}

fn transport(protocol: Protocol, traffic: Traffic) -> Arc<TransportConfig> {
    let (stream_window, window) = windows(protocol);
    let idle = IDLE_TIMEOUT.try_into().expect("a few seconds fit QUIC's variable-length integer");
    let (mut acknowledgements, mut datagrams) = (AckFrequencyConfig::default(), quinn::MtuDiscoveryConfig::default());
    acknowledgements.ack_eliciting_threshold(UNACKNOWLEDGED_PACKETS.into()).max_ack_delay(Some(match protocol {
        Protocol::Peer => PEER_ACKNOWLEDGEMENT_DELAY,
        Protocol::Client => ACKNOWLEDGEMENT_DELAY,
    }));
    // A gap is reported at once, because the sender needs an acknowledgement to detect a loss.
    acknowledgements.reordering_threshold(1_u32.into());
    datagrams.upper_bound(DATAGRAM_BYTES_MAX);
    let mut config = TransportConfig::default();
    config
        .max_idle_timeout(Some(idle))
        .keep_alive_interval(Some(KEEP_ALIVE))
        .crypto_buffer_size(HANDSHAKE_BUFFER_BYTES)
        .initial_rtt(INITIAL_ROUND_TRIP)
        .stream_receive_window(VarInt::from_u32(stream_window))
        .receive_window(VarInt::from_u32(window))
        .send_window(u64::from(window))
        .max_concurrent_bidi_streams(VarInt::from_u32(match protocol {
            Protocol::Peer => BIDIRECTIONAL_STREAMS_MAX,
            Protocol::Client => CLIENT_STREAMS_MAX,
        }))
        .max_concurrent_uni_streams(VarInt::from_u32(match protocol {
            Protocol::Peer => UNIDIRECTIONAL_STREAMS_MAX,
            Protocol::Client => 0,
        }))
        .mtu_discovery_config(Some(datagrams))
        .ack_frequency_config(Some(acknowledgements))
        .congestion_controller_factory(Arc::new(traffic))
        .packet_threshold(u32::MAX)
        .time_threshold(LOST_AFTER_ROUND_TRIPS)
        .datagram_receive_buffer_size(None)
        .send_fairness(true);
    Arc::new(config)
}

fn new_socket(domain: Domain) -> io::Result<Socket> {
    Socket::new(domain, socket2::Type::DGRAM, Some(socket2::Protocol::UDP))
}

/// Creates a socket to listen on. `[::]` covers IPv4 too; on a machine without IPv6 it covers IPv4
/// alone.
fn listening_socket(bind: SocketAddr, new_socket: impl Fn(Domain) -> io::Result<Socket>) -> io::Result<UdpSocket> {
    match new_socket(Domain::for_address(bind)) {
        Ok(socket) => bound(socket, bind),
        Err(cause) if bind.ip() == Ipv6Addr::UNSPECIFIED => {
            let bind = SocketAddr::from((Ipv4Addr::UNSPECIFIED, bind.port()));
            let socket = bound(new_socket(Domain::IPV4)?, bind)?;
            info!(address = %bind, %cause, "no IPv6 on this machine: listening on IPv4 only");
            Ok(socket)
        }
        Err(cause) => Err(cause),
    }
}

fn bound(socket: Socket, bind: SocketAddr) -> io::Result<UdpSocket> {
    if bind.is_ipv6() && bind.ip().is_unspecified() {
        socket.set_only_v6(false)?;
    }
    // The operating system may grant less without an error. An error here means that it does not
    // support the option.
    socket.set_recv_buffer_size(SOCKET_BUFFER_BYTES)?;
    socket.set_send_buffer_size(SOCKET_BUFFER_BYTES)?;
    socket.bind(&bind.into())?;
    Ok(socket.into())
}

/// A quinn endpoint and its socket.
#[derive(Clone)]
pub(crate) struct Endpoint {
    pub(crate) quic: quinn::Endpoint,
    pub(crate) socket: Arc<QuicSocket>,
}

impl Endpoint {
    fn new(config: EndpointConfig, server: Option<quinn::ServerConfig>, socket: UdpSocket) -> io::Result<Endpoint> {
        let socket = QuicSocket::new(socket)?;
        Ok(Endpoint { quic: endpoint_on(socket.clone(), config, server)?, socket })
    }
}

pub(crate) fn endpoint_on(
    socket: Arc<dyn quinn::AsyncUdpSocket>,
    mut config: EndpointConfig,
    server: Option<quinn::ServerConfig>,
) -> io::Result<quinn::Endpoint> {
    config.max_udp_payload_size(DATAGRAM_BYTES_MAX).expect("it is within QUIC's limits");
    quinn::Endpoint::new_with_abstract_socket(config, server, socket, Arc::new(TokioRuntime))
}

/// Creates an endpoint that listens and can also dial.
pub(crate) fn listen(bind: SocketAddr, protocol: Protocol, credentials: &Credentials) -> io::Result<Endpoint> {
    let server = Some(server_config(protocol, credentials));
    Endpoint::new(credentials.endpoint_config(protocol), server, listening_socket(bind, new_socket)?)
}

pub(crate) fn server_config(protocol: Protocol, credentials: &Credentials) -> quinn::ServerConfig {
    let mut server = quinn::ServerConfig::with_crypto(credentials.server_config(protocol));
    server
        .transport_config(transport(protocol, Traffic::Other))
        .max_incoming(INCOMING_MAX)
        .incoming_buffer_size(INCOMING_BUFFER_BYTES)
        .incoming_buffer_size_total(INCOMING_BUFFER_TOTAL_BYTES);
    server
}

/// Creates an endpoint that only dials, for the address family of `remote`.
pub(crate) fn dialler(remote: SocketAddr) -> io::Result<Endpoint> {
    Endpoint::new(EndpointConfig::default(), None, socket_for(remote)?)
}

/// Binds a socket that can send to `remote`.
pub(crate) fn socket_for(remote: SocketAddr) -> io::Result<UdpSocket> {
    bound(new_socket(Domain::for_address(remote))?, any_port_for(remote))
}

pub(crate) fn any_port_for(remote: SocketAddr) -> SocketAddr {
    if remote.is_ipv4() { (Ipv4Addr::UNSPECIFIED, 0).into() } else { (Ipv6Addr::UNSPECIFIED, 0).into() }
}

/// Returns the endpoint from which a node dials `remote`: its listening endpoint, or a new endpoint
/// if the listening endpoint cannot send to this address family.
pub(crate) fn dialler_for_node(listening: &Endpoint, remote: SocketAddr) -> io::Result<Endpoint> {
    let reaches = match listening.quic.local_addr()?.ip() {
        IpAddr::V4(_) => remote.is_ipv4(),
        IpAddr::V6(own) => remote.is_ipv6() || own.is_unspecified(),
    };
    if reaches { Ok(listening.clone()) } else { dialler(remote) }
}

/// Returns the address in its canonical form. A dual-stack socket reports 10.0.0.1 as
/// `::ffff:10.0.0.1`.
pub(crate) fn plain(address: SocketAddr) -> SocketAddr {
    match address.ip().to_canonical() {
        ip @ IpAddr::V4(_) => SocketAddr::new(ip, address.port()),
        IpAddr::V6(_) => address,
    }
}

/// Returns the configuration for dialling.
pub(crate) fn dial_config(protocol: Protocol, credentials: &Credentials) -> quinn::ClientConfig {
    let mut config = quinn::ClientConfig::new(credentials.client_config(protocol));
    config.transport_config(transport(
        protocol,
        match protocol {
            Protocol::Peer => Traffic::PeerMessages,
            Protocol::Client => Traffic::Other,
        },
    ));
    config
}

/// Returns the configuration for dialling without a certificate.
pub(crate) fn enrolment_config() -> quinn::ClientConfig {
    let mut config = quinn::ClientConfig::new(crate::quic::tls::enrolment_config());
    config.transport_config(transport(Protocol::Client, Traffic::Other));
    config
}

/// The server name that the TLS library requires. It is neither sent nor checked, because
/// identities are URIs.
pub(crate) const SERVER_NAME: &str = "raftkv";

/// Admits connections to one endpoint, and logs refused connections.
pub(crate) struct Acceptor {
    name: &'static str,
    handshakes: Arc<Semaphore>,
    connections: Arc<Semaphore>,
    log: LogLimit,
}

/// A slot in the endpoint's connection limit. Dropping it releases the slot.
pub(crate) struct ConnectionSlot {
    _connection: OwnedSemaphorePermit,
}

impl Acceptor {
    pub(crate) fn new(name: &'static str, connections_max: usize) -> Arc<Acceptor> {
        Arc::new(Acceptor {
            name,
            handshakes: Arc::new(Semaphore::new(HANDSHAKES_MAX)),
            connections: Arc::new(Semaphore::new(connections_max)),
            log: LogLimit::new(),
        })
    }

    /// Logs one refused connection.
    pub(crate) fn log_refusal(&self, remote: SocketAddr, cause: &str) {
        if let Some(suppressed) = self.log.admit() {
            let remote = plain(remote);
            warn!(port = self.name, %remote, cause, suppressed, "connection refused");
        }
    }

    /// Accepts connections until the endpoint closes. `greet` checks the identity and exchanges
    /// Hello, within the time limit of the handshake. Its result is passed to `serve`, which runs
    /// as long as the connection.
    pub(crate) async fn run<Greeted, Greet, Greeting, Serve, Serving>(
        self: Arc<Acceptor>,
        endpoint: quinn::Endpoint,
        greet: Greet,
        serve: Serve,
    ) where
        Greet: Fn(Connection) -> Greeting + Clone + Send + Sync + 'static,
        Greeting: Future<Output = Result<Greeted, String>> + Send,
        Serve: Fn(Greeted) -> Serving + Clone + Send + Sync + 'static,
        Serving: Future<Output = ()> + Send,
        Greeted: Send,
    {
        while let Some(incoming) = endpoint.accept().await {
            let Some((incoming, slot, handshake)) = self.admit(incoming) else { continue };
            let (acceptor, greet, serve) = (self.clone(), greet.clone(), serve.clone());
            tokio::spawn(async move {
                let remote = incoming.remote_address();
                let outcome = greet_in_time(incoming, greet).await;
                drop(handshake);
                match outcome {
                    Ok(greeted) => serve(greeted).await,
                    Err(cause) => acceptor.log_refusal(remote, &cause),
                }
                drop(slot);
            });
        }
    }

    fn admit(&self, incoming: Incoming) -> Option<(Incoming, ConnectionSlot, OwnedSemaphorePermit)> {
        let crowded = self.handshakes.available_permits() <= HANDSHAKES_MAX / 2;
        if crowded && !incoming.remote_address_validated() && incoming.may_retry() {
            // A retry costs no memory here, and a legitimate client comes back with the token. An
            // error means that no retry is possible.
            if incoming.retry().is_err() {
                warn!(port = self.name, "cannot request address validation for a connection");
            }
            return None;
        }
        let Ok(connection) = self.connections.clone().try_acquire_owned() else {
            self.log_refusal(incoming.remote_address(), "the connection limit has been reached");
            incoming.refuse();
            return None;
        };
        let Ok(handshake) = self.handshakes.clone().try_acquire_owned() else {
            self.log_refusal(incoming.remote_address(), "too many handshakes at once");
            incoming.refuse();
            return None;
        };
        Some((incoming, ConnectionSlot { _connection: connection }, handshake))
    }
}

async fn greet_in_time<Greeted, Greeting: Future<Output = Result<Greeted, String>>>(
    incoming: Incoming,
    greet: impl Fn(Connection) -> Greeting,
) -> Result<Greeted, String> {
    let deadline = tokio::time::Instant::now() + HANDSHAKE_TIMEOUT;
    let connection = tokio::time::timeout_at(deadline, incoming)
        .await
        .map_err(|_| "the handshake was not finished in time".to_owned())?
        .map_err(|cause| alert::explain_handshake(&cause))?;
    match tokio::time::timeout_at(deadline, greet(connection.clone())).await {
        Ok(outcome) => outcome,
        Err(_) => {
            let refusal = Refusal::new(RefusalCode::HelloTimeout, "the Hello exchange was not finished in time");
            refusal.close(&connection);
            Err(refusal.reason)
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn without_ipv6_a_node_listens_on_ipv4() {
        let without_ipv6 = |domain| {
            if domain == Domain::IPV6 { Err(io::Error::other("no such address family")) } else { new_socket(domain) }
        };
        let socket = listening_socket("[::]:0".parse().unwrap(), without_ipv6).unwrap();
        assert_eq!(socket.local_addr().unwrap().ip(), Ipv4Addr::UNSPECIFIED);
        listening_socket("[::1]:0".parse().unwrap(), without_ipv6).expect_err("this address was asked for by name");
    }
}
