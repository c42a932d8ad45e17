//! Tests the link to a node, and finds the cause if it does not work.
//!
//! QUIC treats every failure to send as a lost packet, so most faults of a network look like a
//! timeout. The check therefore repeats the first step of a handshake with a plain socket: it sends a
//! datagram of QUIC's minimum size with an unknown version, which a node must answer (RFC 9000 §6).

use crate::client::connection::connect::ConnectOptions;
use crate::quic::lookup::look_up_timed;
use crate::quic::path::PathOrder;
use crate::quic::tls::Protocol;
use crate::{ClientConnection, ConnectError, Credentials};
use nix::errno::Errno;
use nix::sys::socket::{getsockopt, sockopt};
use prost::Message;
use protocol::proto::operations::request::Kind;
use protocol::proto::operations::{Empty, Link, Report, Request};
use quinn::udp::UdpSocketState;
use std::io::{self, ErrorKind};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::time::{Duration, Instant, SystemTime};
use tokio::io::Interest;
use tokio::net::{TcpStream, UdpSocket};
use tokio::time::timeout;

const LOOKUP_TIMEOUT: Duration = Duration::from_secs(20);
const STEP_TIMEOUT: Duration = Duration::from_secs(2);
const PROBES: u32 = 3;
/// The size of a datagram that every path must carry (RFC 9000 §14).
const DATAGRAM_BYTES: usize = 1200;
/// On a path for such datagrams, TCP segments are at least this large, even with TCP timestamps.
const SEGMENT_BYTES_MIN: u32 = 1176;

/// A cause, and the next step.
type Fault = (String, &'static str);

/// Tests the link to `address`, which is a peer port if the credentials belong to a node. The same
/// machine should have a TCP port at `tcp_port`, or at least refuse connections there. `id` is the node
/// that should respond, if it is known. Unless the sender `prefers_tcp`, only UDP counts.
pub async fn check_link(
    to: &str,
    id: Option<u64>,
    address: &str,
    tcp_port: Option<u16>,
    prefers_tcp: bool,
    credentials: &Credentials,
) -> Link {
    let mut link = Link { to: to.to_owned(), address: address.to_owned(), ..Link::default() };
    let found = timeout(LOOKUP_TIMEOUT, look_up_timed(address)).await;
    let took = found.as_ref().map_or(LOOKUP_TIMEOUT, |(_, took)| *took);
    link.lookup_ms = u64::try_from(took.as_millis()).unwrap_or(u64::MAX);
    let check_name = "check the name, and the name servers in /etc/resolv.conf";
    let (failure, next) = match found {
        Err(_) => (format!("the DNS lookup did not finish within {} s", LOOKUP_TIMEOUT.as_secs()), check_name),
        Ok((Err(error), _)) => (error.to_string(), check_name),
        Ok((Ok(remotes), _)) => match measure(&mut link, prefers_tcp, credentials).await {
            Ok(found) if id.is_none_or(|id| id == found) => return link,
            Ok(found) => {
                link.round_trip_us = None;
                (
                    format!("another node responds at this address: node {found}"),
                    "stop that node if it is a former member, or correct the address",
                )
            }
            Err(error) => explain(&error, remotes[0], tcp_port).await,
        },
    };
    Link { failure, next: next.to_owned(), ..link }
}

/// Connects, and measures the round-trip time and the offset of the clocks. Returns the node's ID.
async fn measure(link: &mut Link, prefers_tcp: bool, credentials: &Credentials) -> Result<u64, ConnectError> {
    let port = if credentials.identity().node_id().is_some() { Protocol::Peer } else { Protocol::Client };
    let order = if prefers_tcp { PathOrder::TcpFirst } else { PathOrder::UdpOnly };
    let (connection, hello) =
        ClientConnection::connect(&link.address, credentials, ConnectOptions { port, order, ..STEP_TIMEOUT.into() })
            .await?;
    let (sent, began) = (SystemTime::now(), Instant::now());
    let reply = timeout(STEP_TIMEOUT, connection.maintain(&Request { kind: Some(Kind::Report(Empty {})) })).await;
    let reply = reply.map_err(|_| ConnectError::TimedOut { address: link.address.clone(), after: STEP_TIMEOUT })?;
    let round_trip = began.elapsed();
    link.round_trip_us = u64::try_from(round_trip.as_micros()).ok();
    link.clock_offset_ms = reply.ok().and_then(|reply| Report::decode(reply).ok()).and_then(|report| {
        let own = (sent + round_trip / 2).duration_since(SystemTime::UNIX_EPOCH).ok()?;
        i64::try_from(i128::from(report.now_ms) - i128::try_from(own.as_millis()).ok()?).ok()
    });
    Ok(hello.node)
}

async fn explain(error: &ConnectError, remote: SocketAddr, tcp_port: Option<u16>) -> Fault {
    let small_mtu = |evidence: &str| {
        let cause = format!("the MTU of the path is below the minimum for QUIC: {evidence}");
        (cause, "raise the MTU of every interface and tunnel on the path to at least 1,280 bytes")
    };
    match probe(remote).await {
        Ok(true) if matches!(error, ConnectError::Refused { .. }) => (error.to_string(), "check the log of that node"),
        Ok(true) => (error.to_string(), "UDP gets through, so check the certificates and the clocks of both machines"),
        Err(error) if error.kind() == ErrorKind::PermissionDenied => (
            "a firewall on the sending machine forbids the datagrams (EPERM)".to_owned(),
            "allow outgoing UDP to this port on the sending machine",
        ),
        Err(error) if error.raw_os_error() == Some(Errno::EMSGSIZE as i32) => {
            small_mtu("a datagram of 1,200 bytes is too long (EMSGSIZE)")
        }
        Err(error) if error.kind() == ErrorKind::ConnectionRefused => (
            "nothing listens on this UDP port, or a firewall rejects the datagrams".to_owned(),
            "start the node, and check its listen addresses and the firewall",
        ),
        Err(error) => (format!("the machine cannot be reached: {error}"), "check the machine and the routes to it"),
        Ok(false) => {
            let tcp = SocketAddr::new(remote.ip(), tcp_port.unwrap_or(remote.port()));
            match timeout(STEP_TIMEOUT, TcpStream::connect(tcp)).await {
                Ok(Ok(stream)) => match getsockopt(&stream, sockopt::TcpMaxSeg) {
                    Ok(bytes) if bytes < SEGMENT_BYTES_MIN => small_mtu(&format!("TCP uses segments of {bytes} bytes")),
                    Ok(_) | Err(_) => (
                        "UDP is blocked, or the node is frozen: its machine responds over TCP, but not over UDP"
                            .to_owned(),
                        "allow UDP to and from this port in every firewall on the path",
                    ),
                },
                // Linux sends a peer about one ICMP error per second, and the handshakes that have just
                // failed use up that allowance. So a closed UDP port is often silent. TCP has no such limit.
                Ok(Err(error)) if error.kind() == ErrorKind::ConnectionRefused => (
                    format!(
                        "the node is probably stopped: nothing responds over UDP, and nothing listens on TCP port {}",
                        tcp.port()
                    ),
                    "start the node; if it is running, check its listen addresses, and allow UDP in every firewall",
                ),
                Ok(Err(_)) | Err(_) => (
                    "the machine responds neither over UDP nor over TCP".to_owned(),
                    "check that the machine runs and has this address, and check the firewalls on the path",
                ),
            }
        }
    }
}

/// Returns whether a QUIC server responds.
async fn probe(remote: SocketAddr) -> io::Result<bool> {
    let any: IpAddr = if remote.is_ipv4() { Ipv4Addr::UNSPECIFIED.into() } else { Ipv6Addr::UNSPECIFIED.into() };
    let socket = UdpSocket::bind((any, 0)).await?;
    // This forbids fragmentation, as on the sockets of QUIC.
    UdpSocketState::new((&socket).into())?;
    socket.connect(remote).await?;
    // A long header with a reserved version, and two connection IDs of eight bytes.
    let mut datagram = [8; DATAGRAM_BYTES];
    datagram[..5].copy_from_slice(&[0xc0, 0x1a, 0x2a, 0x3a, 0x4a]);
    for _ in 0..PROBES {
        socket.send(&datagram).await?;
        if timeout(STEP_TIMEOUT / PROBES, socket.ready(Interest::READABLE | Interest::ERROR)).await.is_ok() {
            return socket.take_error()?.map_or(Ok(true), Err);
        }
    }
    Ok(false)
}
