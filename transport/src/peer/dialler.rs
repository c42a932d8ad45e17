//! Connects to a peer: finds a path, checks the peer's identity, and exchanges Hello.
//!
//! A node dials from its own peer port, because a firewall may require that. If that stays silent, the
//! node also tries a new port, which avoids a flow that the network drops, and then a tunnel over TCP.

use crate::peer::introduction::{Compared, Introduction, IntroductionReply, compare_settings};
use crate::peer::{Inbound, Shared, kind};
use crate::quic::dial::{self, TimeLimit};
use crate::quic::error::{ConnectError, Refusal, RefusalCode};
use crate::quic::frame::{FrameReader, put_extended_frame};
use crate::quic::path::{NEXT_PATH_AFTER, Path, PathOrder, has_reached_node, udp_or_tcp};
use crate::quic::{self, Endpoint, tls};
use bytes::BytesMut;
use futures_util::future::{Either, select};
use prost::Message as _;
use protocol::proto::peer as wire;
use protocol::{PeerResponse, Verdict};
use quinn::Connection;
use raft::NodeId;
use std::net::SocketAddr;
use std::pin::pin;
use std::time::Duration;
use tracing::debug;

/// The timeout for the handshake and the Hello, on all addresses of a peer together. It is short
/// because QUIC doubles its retry intervals: a new dial reaches a node that has just started sooner
/// than the fifth retry of an old dial.
const DIAL_TIMEOUT: Duration = Duration::from_millis(1500);

/// Dials one peer.
#[derive(Clone, Copy)]
pub(super) struct Dialler<'a> {
    pub(super) peer: NodeId,
    pub(super) shared: &'a Shared,
    pub(super) endpoint: &'a Endpoint,
    pub(super) config: &'a quinn::ClientConfig,
    pub(super) order: PathOrder,
}

/// A connection whose Hello the peer has answered.
pub(super) struct Dialled {
    pub(super) connection: Connection,
    pub(super) path: Path,
    pub(super) response: PeerResponse,
    pub(super) address: String,
}

impl Dialler<'_> {
    pub(super) fn is_fallback(self, path: &Path) -> bool {
        path.is_tunnel() != self.order.prefers_tcp()
    }

    /// Dials the peer's address in the membership, and also the address that the peer has announced
    /// (`roster.rs`). An error concerns the address in the membership.
    pub(super) async fn dial_either(self, listed: &str, announced: Option<String>) -> Result<Dialled, ConnectError> {
        let Some(announced) = announced else { return self.dial(listed).await };
        match select(pin!(self.dial(listed)), pin!(self.dial(&announced))).await {
            Either::Left((Ok(dialled), _)) | Either::Right((Ok(dialled), _)) => Ok(dialled),
            Either::Left((Err(error), announced)) => announced.await.map_err(|_| error),
            Either::Right((Err(_), listed)) => listed.await,
        }
    }

    pub(super) async fn dial(self, address: &str) -> Result<Dialled, ConnectError> {
        let remotes = crate::look_up(address).await?;
        dial::race_addresses(address, &remotes, TimeLimit::new(DIAL_TIMEOUT), |remote| {
            self.dial_remote(address, remote)
        })
        .await
    }

    async fn dial_remote(self, address: &str, remote: SocketAddr) -> Result<Dialled, ConnectError> {
        let (connection, path) = self.find_path(address, remote).await?;
        let outcome = check_and_greet(&connection, self.shared, address, self.peer).await;
        if let Err(ConnectError::WrongPeer { .. } | ConnectError::PeerIdentity { .. }) = &outcome {
            Refusal::new(RefusalCode::WrongNode, "a different node responded at the dialled address")
                .close(&connection);
        }
        outcome.map(|response| Dialled { connection, path, response, address: address.to_owned() })
    }

    async fn find_path(self, address: &str, remote: SocketAddr) -> Result<(Connection, Path), ConnectError> {
        let handshake =
            |path: Path| async move { Ok((path.handshake(self.config.clone(), address, remote).await?, path)) };
        let from_new_port = udp_or_tcp(address, remote, self.order, handshake);
        if self.order.prefers_tcp() {
            return from_new_port.await;
        }
        let own =
            quic::dialler_for_node(self.endpoint, remote).map_err(|cause| ConnectError::socket(address, &cause))?;
        let fallback = async {
            tokio::time::sleep(NEXT_PATH_AFTER).await;
            Some(from_new_port.await).filter(has_reached_node)
        };
        tokio::select! {
            biased;
            outcome = handshake(Path::Udp(own)) => outcome,
            Some(outcome) = fallback => outcome,
        }
    }
}

/// Checks the peer's identity and exchanges Hello. Returns whether the peer considers this node a
/// member.
async fn check_and_greet(
    connection: &Connection,
    shared: &Shared,
    address: &str,
    peer: NodeId,
) -> Result<PeerResponse, ConnectError> {
    let hello = wire::Hello {
        cluster: shared.cluster.as_str().to_owned(),
        node: shared.id.0,
        settings_digest: shared.settings_digest,
        agent: shared.agent.clone(),
        address: shared.address.lock().clone(),
        format_max: shared.format_max,
    };
    let incarnation = shared.introductions.as_ref().and_then(|introductions| introductions.incarnation());
    let settings = shared.introductions.as_ref().map(|introductions| introductions.settings());
    let (reply, verdict) = greet(connection, &hello, Introduction { incarnation, settings }, address, peer).await?;
    if let Some(introductions) = &shared.introductions {
        introductions.judged(peer, verdict);
    }
    if verdict == Verdict::Replaced {
        let reason = "the peer has recorded a different data directory for this node".to_owned();
        return Err(ConnectError::Refused { address: address.to_owned(), code: RefusalCode::NotTaken, reason });
    }
    (shared.handler)(Inbound::Format { peer, format_max: reply.format_max });
    Ok(if reply.removed { PeerResponse::Removed } else { PeerResponse::Member })
}

/// Checks that the other side is `peer` of our cluster, exchanges Hello, and compares the settings.
/// Also used for snapshots.
pub(crate) async fn greet(
    connection: &Connection,
    hello: &wire::Hello,
    introduction: Introduction,
    address: &str,
    peer: NodeId,
) -> Result<(wire::HelloReply, Verdict), ConnectError> {
    let found = tls::identity_of(connection)
        .map_err(|cause| ConnectError::PeerIdentity { address: address.to_owned(), cause })?;
    if !tls::is_node(&found, peer) || found.cluster.as_str() != hello.cluster {
        let wanted = format!("node {peer} of cluster {}", hello.cluster);
        return Err(ConnectError::WrongPeer { address: address.to_owned(), found, wanted });
    }
    let lost = |cause| ConnectError::from_connection(address, &cause);
    let (mut send, receive) = connection.open_bi().await.map_err(lost)?;
    let mut out = BytesMut::new();
    put_extended_frame(&mut out, kind::HELLO, hello, &introduction);
    send.write_all(&out).await.map_err(|cause| dial::hello_write_error(address, &cause))?;
    let reply = dial::hello_reply(address, &mut FrameReader::new(receive), kind::HELLO_REPLY).await?;
    let malformed =
        |cause: prost::DecodeError| ConnectError::Protocol { address: address.to_owned(), reason: cause.to_string() };
    let appended = IntroductionReply::decode(reply.body.clone()).map_err(malformed)?;
    let reply = wire::HelloReply::decode(reply.body).map_err(malformed)?;
    let ours = Compared {
        node: hello.node,
        digest: hello.settings_digest,
        format_max: hello.format_max,
        settings: introduction.settings.as_ref(),
    };
    let theirs = Compared {
        node: peer.0,
        digest: reply.settings_digest,
        format_max: reply.format_max,
        settings: appended.settings.as_ref(),
    };
    compare_settings(&ours, &theirs).map_err(|reason| ConnectError::Refused {
        address: address.to_owned(),
        code: RefusalCode::SettingsDiffer,
        reason,
    })?;
    debug!(%peer, agent = reply.agent, "peer responded");
    Ok((reply, appended.into()))
}
