//! Relays a client's connection to another member (`docs/decisions/0026-one-address.md`).

use crate::client::codec::kind;
use crate::quic::dial::HELLO_BYTES_MAX;
use crate::quic::error::ConnectError;
use crate::quic::frame::{FrameReader, put_frame};
use crate::quic::lookup::look_up;
use crate::quic::path::tunnel::{put_datagram, read_datagram};
use crate::quic::path::{Path, open_tunnel};
use crate::quic::{self, DATAGRAM_BYTES_MAX, IDLE_TIMEOUT};
use bytes::BytesMut;
use prost::Message as _;
use protocol::proto::client as wire;
use quinn::{Connection, RecvStream, SendStream};
use std::io::{self, ErrorKind};
use std::net::SocketAddr;
use std::time::Duration;
use tokio::io::{AsyncWriteExt, BufReader, copy};
use tokio::net::{TcpStream, UdpSocket};
use tokio::time::timeout;

/// The maximum number of relays of one node. Each needs a file descriptor.
pub(crate) const RELAYS_MAX: usize = 1024;
/// The maximum number of relays on one connection.
pub(crate) const RELAYS_PER_CONNECTION_MAX: usize = 128;
/// A client's larger datagrams are dropped, so that it does not settle on a size that the network
/// between the members has to fragment.
const RELAYED_BYTES_MAX: usize = 1452;
/// How long one path to a member may stay silent before the next path is tried.
const RESPONSE_TIMEOUT: Duration = Duration::from_millis(500);

/// Asks the node at the other end of `connection` for a path to the member at `address`.
pub(crate) async fn open(connection: &Connection, address: &str) -> Result<Path, ConnectError> {
    let failed = |cause: &dyn std::fmt::Display| ConnectError::Unreachable {
        address: address.to_owned(),
        reason: format!("another node cannot relay to it: {cause}"),
    };
    let (mut send, receive) = connection.open_bi().await.map_err(|cause| failed(&cause))?;
    let mut out = BytesMut::new();
    put_frame(&mut out, kind::RELAY, 1, &address.to_owned());
    send.write_chunk(out.freeze()).await.map_err(|cause| failed(&cause))?;
    let mut reader = FrameReader::new(receive);
    let reply = reader.next(HELLO_BYTES_MAX).await.map_err(|cause| failed(&cause))?;
    let reply = reply.ok_or_else(|| failed(&"the stream has ended"))?;
    if reply.kind != kind::RELAY_REPLY {
        return Err(failed(&wire::Error::decode(reply.body).unwrap_or_default().message));
    }
    let receive = reader.into_source().ok_or_else(|| failed(&"it has sent data too early"))?;
    Path::tunnel(connection.remote_address(), receive, send, None).map_err(|cause| failed(&cause))
}

/// A socket that is connected to one address of a member, and the member's other addresses.
pub(crate) struct Target {
    socket: UdpSocket,
    others: Vec<SocketAddr>,
}

impl Target {
    pub(crate) async fn find(address: &str) -> io::Result<Target> {
        Target::first_of(look_up(address).await.map_err(io::Error::other)?)
    }

    fn first_of(mut others: Vec<SocketAddr>) -> io::Result<Target> {
        let connect = |remote| {
            let socket = quic::socket_for(remote)?;
            socket.connect(remote)?;
            socket.set_nonblocking(true)?;
            UdpSocket::from_std(socket)
        };
        let mut socket = Err(ErrorKind::ConnectionRefused.into());
        while socket.is_err() && !others.is_empty() {
            socket = connect(others.remove(0));
        }
        Ok(Target { socket: socket?, others })
    }

    /// Accepts the request, and relays datagrams until the client or the member is gone.
    pub(crate) async fn relay(mut self, mut send: SendStream, receive: RecvStream, request: u64) -> io::Result<()> {
        let mut out = BytesMut::new();
        put_frame(&mut out, kind::RELAY_REPLY, request, &());
        send.write_chunk(out.freeze()).await?;
        let mut receive = BufReader::new(receive);
        let first = timeout(IDLE_TIMEOUT, read_datagram(&mut receive)).await??;
        // A name may have an address on which the member does not listen, such as `::1`.
        while self.refuses(&first).await {
            if let Ok(Ok(tunnel)) = timeout(RESPONSE_TIMEOUT, open_tunnel(self.socket.peer_addr()?)).await {
                return relay_over_tcp(tunnel, &first, send, receive).await;
            }
            if self.others.is_empty() {
                break;
            }
            self = Target::first_of(self.others)?;
        }
        self.socket.send(&first).await?;
        tokio::select! {
            ended = self.to_member(receive) => ended,
            ended = self.to_client(send) => ended,
        }
    }

    async fn refuses(&self, datagram: &[u8]) -> bool {
        let responds = async {
            self.socket.send(datagram).await?;
            self.socket.peek(&mut [0]).await
        };
        !matches!(timeout(RESPONSE_TIMEOUT, responds).await, Ok(Ok(_)))
    }

    async fn to_member(&self, mut receive: BufReader<RecvStream>) -> io::Result<()> {
        loop {
            let datagram = read_datagram(&mut receive).await?;
            if datagram.len() <= RELAYED_BYTES_MAX {
                self.socket.send(&datagram).await?;
            }
        }
    }

    async fn to_client(&self, mut send: SendStream) -> io::Result<()> {
        let mut datagram = vec![0; DATAGRAM_BYTES_MAX.into()];
        loop {
            let length = timeout(IDLE_TIMEOUT, self.socket.recv(&mut datagram)).await??;
            let mut out = BytesMut::new();
            put_datagram(&mut out, &datagram[..length]);
            send.write_chunk(out.freeze()).await?;
        }
    }
}

/// A relay and a tunnel frame their datagrams in the same way.
async fn relay_over_tcp(
    mut tunnel: TcpStream,
    first: &[u8],
    mut send: SendStream,
    mut receive: BufReader<RecvStream>,
) -> io::Result<()> {
    let mut out = BytesMut::new();
    put_datagram(&mut out, first);
    tunnel.write_all(&out).await?;
    let (mut reader, mut writer) = tunnel.split();
    tokio::select! {
        ended = copy(&mut receive, &mut writer) => ended.map(drop),
        ended = copy(&mut reader, &mut send) => ended.map(drop),
    }
}
