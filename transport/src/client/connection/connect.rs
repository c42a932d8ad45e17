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

/// How [`ClientConnection::connect`] reaches a node. A timeout alone converts to the options of a plain client.
#[derive(Clone, Copy)]
pub struct ConnectOptions<'a> {
    /// The time for the lookup and for all addresses of the name together.
    pub timeout: Duration,
    /// The client port, or the peer port for a member that sends requests to another member.
    pub port: Protocol,
    /// The order in which UDP and the TCP port with the same number are tried.
    pub order: PathOrder,
    /// A connection to another member, which relays the new connection instead. Both end together.
    pub relay: Option<&'a ClientConnection>,
    /// Whether the client chooses the node for its writes, so that a follower forwards them.
    pub wants_forwarding: bool,
    /// A request that may be sent with the Hello, which saves a round trip. The first call with an equal
    /// request gets its reply. The node may execute it even if connecting fails, so it must be harmless.
    pub early: Option<&'a Request>,
}

impl From<Duration> for ConnectOptions<'_> {
    fn from(timeout: Duration) -> Self {
        let order = PathOrder::UdpFirst;
        ConnectOptions { timeout, port: Protocol::Client, order, relay: None, wants_forwarding: false, early: None }
    }
}

impl ClientConnection {
    /// Dials `address` (`host:port`), checks the node's identity, and exchanges Hello. If a name
    /// has several addresses, they are dialled in parallel.
    ///
    /// # Errors
    /// [`ConnectError`] distinguishes refused certificates from a node that is down.
    pub async fn connect<'a>(
        address: &str,
        credentials: &Credentials,
        options: impl Into<ConnectOptions<'a>>,
    ) -> Result<(ClientConnection, wire::HelloReply), ConnectError> {
        let options = options.into();
        if let Some(relay) = options.relay {
            let connecting = async {
                let path = relay::open(&relay.inner.connection, address).await?;
                ClientConnection::connect_on(path, address, relay.remote, credentials, options).await
            };
            let late = |_| Err(ConnectError::TimedOut { address: address.to_owned(), after: options.timeout });
            return tokio::time::timeout(options.timeout, connecting).await.unwrap_or_else(late);
        }
        let limit = TimeLimit::new(options.timeout);
        let remotes = limit.look_up(address).await?;
        // With several addresses, every connection that loses the race would send the request too.
        let early = options.early.filter(|_| remotes.len() == 1);
        let attempt = |remote| {
            udp_or_tcp(address, remote, options.order, move |path: Path| {
                let early = early.filter(|_| !path.is_tunnel());
                ClientConnection::connect_on(path, address, remote, credentials, ConnectOptions { early, ..options })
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
        address: &str,
        remote: SocketAddr,
        credentials: &Credentials,
        ConnectOptions { port, wants_forwarding, early, .. }: ConnectOptions<'_>,
    ) -> Result<(ClientConnection, wire::HelloReply), ConnectError> {
        let connection = path.handshake(quic::dial_config(port, credentials), address, remote).await?;
        let peer = check_node(&connection, credentials, address)?;
        let lost = |cause| ConnectError::from_connection(address, &cause);
        let (mut send, receive) = connection.open_bi().await.map_err(lost)?;
        let mut out = BytesMut::new();
        let agent = concat!("raftkv ", env!("CARGO_PKG_VERSION")).to_owned();
        let hello = if port == Protocol::Peer { CLIENT_HELLO } else { kind::HELLO };
        put_frame(
            &mut out,
            hello,
            0,
            &ClientHello { agent, wants_forwarding, user: credentials.user.map(str::to_owned) },
        );
        if let Some(request) = early {
            request.encode(&mut out, EARLY_REQUEST);
        }
        send.write_chunk(out.freeze()).await.map_err(|cause| hello_write_error(address, &cause))?;
        let mut reader = FrameReader::new(receive);
        let frame = hello_reply(address, &mut reader, kind::HELLO_REPLY).await?;
        let reply = wire::HelloReply::decode(frame.body)
            .map_err(|cause| ConnectError::Protocol { address: address.to_owned(), reason: cause.to_string() })?;
        let inner = Inner::start(&connection, send, reader, early);
        let revoked = credentials.until_refused(&connection);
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
