//! Dials a node, checks its identity, and exchanges Hello.

use super::{CLIENT_HELLO, ClientConnection, EARLY_REQUEST, Inner, end_with_node};
use crate::client::codec::{Framed, kind};
use crate::client::relay;
use crate::quic;
use crate::quic::dial::{self, TimeLimit, hello_reply, hello_write_error};
use crate::quic::error::{ConnectError, Refusal, RefusalCode};
use crate::quic::frame::{FrameReader, put_frame};
use crate::quic::path::{Path, PathOrder, udp_or_tcp};
use crate::quic::tls::{self, Credentials, Protocol};
use bytes::BytesMut;
use pki::Role;
use prost::Message as _;
use protocol::Request;
use protocol::proto::client as wire;
use protocol::proto::replica::ClientHello;
use quinn::Connection;
use std::net::SocketAddr;
use std::time::Duration;

/// What a client sends before the node has replied.
#[derive(Clone, Copy, Default)]
struct Greeting<'a> {
    wants_forwarding: bool,
    early: Option<&'a Request>,
}

impl ClientConnection {
    /// Dials `address` (`host:port`), checks the node's identity, and exchanges Hello. If a name
    /// has several addresses, they are dialled in parallel; `timeout` covers all of them. If UDP does
    /// not get through, the connection uses the TCP port with the same number.
    ///
    /// # Errors
    /// [`ConnectError`] distinguishes refused certificates from a node that is down.
    pub async fn connect(
        address: &str,
        credentials: &Credentials,
        timeout: Duration,
    ) -> Result<(ClientConnection, wire::HelloReply), ConnectError> {
        ClientConnection::connect_to_port(Protocol::Client, PathOrder::UdpFirst, address, credentials, timeout).await
    }

    /// Like [`connect`](ClientConnection::connect), for a client that chooses the node for its
    /// writes, so a follower forwards them. It may send `early` together with the Hello, which
    /// saves a round trip. The first call with an equal request gets its reply.
    ///
    /// The node may execute the request even if connecting fails, so it must be harmless.
    ///
    /// # Errors
    /// The same as for `connect`.
    pub async fn connect_and_send(
        address: &str,
        credentials: &Credentials,
        timeout: Duration,
        early: Option<&Request>,
    ) -> Result<(ClientConnection, wire::HelloReply), ConnectError> {
        let greeting = Greeting { wants_forwarding: true, early };
        ClientConnection::dial(Protocol::Client, PathOrder::UdpFirst, address, credentials, timeout, greeting).await
    }

    /// Like [`connect`](ClientConnection::connect), for a member that dials the peer address of
    /// another member.
    ///
    /// # Errors
    /// The same as for `connect`. Nodes that run older versions refuse the connection.
    pub async fn connect_as_member(
        address: &str,
        credentials: &Credentials,
        timeout: Duration,
    ) -> Result<(ClientConnection, wire::HelloReply), ConnectError> {
        ClientConnection::connect_to_port(Protocol::Peer, PathOrder::UdpFirst, address, credentials, timeout).await
    }

    /// Connects to the member at `address` through the node at the other end of this connection. The
    /// new connection ends with this one.
    ///
    /// # Errors
    /// The same as for [`connect`](ClientConnection::connect).
    pub async fn connect_through(
        &self,
        address: &str,
        credentials: &Credentials,
        timeout: Duration,
    ) -> Result<(ClientConnection, wire::HelloReply), ConnectError> {
        let connecting = async {
            let path = relay::open(&self.inner.connection, address).await?;
            ClientConnection::connect_on(path, Protocol::Client, address, self.remote, credentials, Greeting::default())
                .await
        };
        let late = |_| Err(ConnectError::TimedOut { address: address.to_owned(), after: timeout });
        tokio::time::timeout(timeout, connecting).await.unwrap_or_else(late)
    }

    /// Connects to the client port or the peer port of a node.
    pub async fn connect_to_port(
        port: Protocol,
        order: PathOrder,
        address: &str,
        credentials: &Credentials,
        timeout: Duration,
    ) -> Result<(ClientConnection, wire::HelloReply), ConnectError> {
        ClientConnection::dial(port, order, address, credentials, timeout, Greeting::default()).await
    }

    async fn dial(
        port: Protocol,
        order: PathOrder,
        address: &str,
        credentials: &Credentials,
        timeout: Duration,
        greeting: Greeting<'_>,
    ) -> Result<(ClientConnection, wire::HelloReply), ConnectError> {
        let limit = TimeLimit::new(timeout);
        let remotes = limit.look_up(address).await?;
        // With several addresses, every connection that loses the race would send the request too.
        let early = greeting.early.filter(|_| remotes.len() == 1);
        let attempt = |remote| {
            udp_or_tcp(address, remote, order, move |path: Path| {
                let early = early.filter(|_| !path.is_tunnel());
                ClientConnection::connect_on(path, port, address, remote, credentials, Greeting { early, ..greeting })
            })
        };
        let used = credentials.current();
        match dial::race_addresses(address, &remotes, limit, attempt).await {
            Err(ConnectError::Tls { .. }) if credentials.reload(&used) => {
                dial::race_addresses(address, &remotes, limit, attempt).await
            }
            outcome => outcome,
        }
    }

    async fn connect_on(
        path: Path,
        port: Protocol,
        address: &str,
        remote: SocketAddr,
        credentials: &Credentials,
        Greeting { wants_forwarding, early }: Greeting<'_>,
    ) -> Result<(ClientConnection, wire::HelloReply), ConnectError> {
        let connection = path.handshake(quic::dial_config(port, credentials), address, remote).await?;
        let peer = check_node(&connection, credentials, address)?;
        let lost = |cause| ConnectError::from_connection(address, &cause);
        let (mut send, receive) = connection.open_bi().await.map_err(lost)?;
        let mut out = BytesMut::new();
        let agent = concat!("raftkv ", env!("CARGO_PKG_VERSION")).to_owned();
        let hello = if port == Protocol::Peer { CLIENT_HELLO } else { kind::HELLO };
        put_frame(&mut out, hello, 0, &ClientHello { agent, wants_forwarding });
        if let Some(request) = early {
            request.encode(&mut out, EARLY_REQUEST);
        }
        send.write_chunk(out.freeze()).await.map_err(|cause| hello_write_error(address, &cause))?;
        let mut reader = FrameReader::new(receive);
        let frame = hello_reply(address, &mut reader, kind::HELLO_REPLY).await?;
        let reply = wire::HelloReply::decode(frame.body)
            .map_err(|cause| ConnectError::Protocol { address: address.to_owned(), reason: cause.to_string() })?;
        let inner = Inner::start(&connection, send, reader, early);
        let revoked = credentials.revocations().until_peer_listed(&connection);
        tokio::spawn(end_with_node(inner.clone(), path.clone(), port, revoked));
        let negotiated = tls::negotiated(&connection, &peer);
        Ok((ClientConnection { inner, negotiated, remote, path }, reply))
    }
}

fn check_node(
    connection: &Connection,
    credentials: &Credentials,
    address: &str,
) -> Result<pki::Identity, ConnectError> {
    let cluster = &credentials.identity().cluster;
    let outcome = match tls::identity_of(connection) {
        Ok(found) if found.role() == Role::Node && found.cluster == *cluster => return Ok(found),
        Ok(found) => {
            let wanted = format!("a node of cluster {cluster}");
            ConnectError::WrongPeer { address: address.to_owned(), found, wanted }
        }
        Err(cause) => ConnectError::PeerIdentity { address: address.to_owned(), cause },
    };
    Refusal::new(RefusalCode::WrongNode, "not a node of the client's cluster").close(connection);
    Err(outcome)
}
