//! The listening half of the peer links: admits connections and receives messages.

use crate::peer::introduction::{Compared, Introduction, IntroductionReply, compare_settings};
use crate::peer::roster::Roster;
use crate::peer::snapshot::SnapshotSource;
use crate::peer::snapshot::serve::SnapshotSession;
use crate::peer::{Inbound, Shared, kind};
use crate::quic::dial::HELLO_BYTES_MAX;
use crate::quic::error::{Refusal, RefusalCode};
use crate::quic::frame::{Frame, FrameError, FrameReader, put_extended_frame};
use crate::quic::path::tcp_entrance::TcpEntrance;
use crate::quic::tls;
use crate::quic::{self, Acceptor};
use bytes::{Bytes, BytesMut};
use futures_util::future::{BoxFuture, FutureExt};
use pki::Role;
use prost::Message as _;
use protocol::InboundPermit;
use protocol::Verdict;
use protocol::convert::{self, MalformedMessage};
use protocol::proto::peer as wire;
use protocol::proto::replica::ReplicaMessage;
use quinn::{Connection, RecvStream, SendStream};
use raft::{MEMBERS_MAX, NodeId};
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use tokio::sync::Semaphore;
use tracing::{debug, info, warn};

/// The connection limit for each peer. It covers the peer's link, a snapshot transfer, forwarded
/// requests, and connections from before its latest restarts, which last until the idle timeout.
const CONNECTIONS_PER_PEER_MAX: usize = 16;

/// The limit on all connections. Members may be added while the node runs, so the limit allows for
/// the largest possible cluster.
pub(crate) const CONNECTIONS_MAX: usize = CONNECTIONS_PER_PEER_MAX * MEMBERS_MAX;

/// A message takes at least this many permits, so that the limit on bytes also limits the number of
/// messages.
const MESSAGE_WEIGHT_MIN: usize = 512;

pub(crate) struct Incoming {
    shared: Arc<Shared>,
    roster: Arc<Roster>,
    snapshots: Option<Arc<dyn SnapshotSource>>,
}

impl Incoming {
    pub(crate) fn new(
        shared: Arc<Shared>,
        roster: Arc<Roster>,
        snapshots: Option<Arc<dyn SnapshotSource>>,
    ) -> Incoming {
        Incoming { shared, roster, snapshots }
    }
}

enum Greeted {
    Peer {
        connection: Connection,
        registration: Registration,
    },
    /// A member that sends requests, and the future that serves them.
    Client(BoxFuture<'static, ()>),
}

/// One connection of a peer, registered in the roster until it is dropped.
struct Registration {
    roster: Arc<Roster>,
    peer: NodeId,
    /// Permits for bytes of the peer's messages.
    byte_permits: Arc<Semaphore>,
}

impl Drop for Registration {
    fn drop(&mut self) {
        self.roster.leave(self.peer);
    }
}

/// Accepts the connections of an endpoint. They arrive in tunnels if there is an `entrance`.
pub(crate) async fn run(
    acceptor: Arc<Acceptor>,
    incoming: Arc<Incoming>,
    endpoint: quinn::Endpoint,
    entrance: Option<Arc<TcpEntrance>>,
) {
    let greeter = incoming.clone();
    let greet = move |connection: Connection| {
        let entrance = entrance.clone();
        let remote = connection.remote_address();
        greet(greeter.clone(), connection).map(move |greeted| Ok((greeted?, entrance.and_then(|it| it.hold(remote)))))
    };
    let serve = move |(greeted, tunnel)| serve(incoming.clone(), greeted).map(move |()| drop(tunnel));
    acceptor.run(endpoint, greet, serve).await;
}

async fn greet(incoming: Arc<Incoming>, connection: Connection) -> Result<Greeted, String> {
    read_first_frame(&incoming, &connection).await.map_err(|refusal| {
        refusal.close(&connection);
        refusal.reason
    })
}

async fn read_first_frame(incoming: &Incoming, connection: &Connection) -> Result<Greeted, Refusal> {
    let identity = tls::check_peer(connection, &incoming.shared.cluster, &[Role::Node])?;
    let peer = identity.node_id().expect("only nodes pass the check above");
    if let Some(reason) = incoming.shared.credentials.until_refused(connection).now_or_never() {
        return Err(Refusal::new(RefusalCode::NoIdentity, reason));
    }
    incoming.roster.refusal_for(peer).map_or(Ok(()), Err)?;
    let (send, receive) = connection.accept_bi().await.map_err(|cause| protocol(cause.to_string()))?;
    let mut reader = FrameReader::new(receive);
    let frame = reader.next(HELLO_BYTES_MAX).await.map_err(|cause| protocol(cause.to_string()))?;
    match (frame, incoming.shared.clients.get()) {
        (Some(Frame { kind: kind::HELLO, body, .. }), _) => {
            let registration = hello(incoming, connection, peer, send, body).await?;
            Ok(Greeted::Peer { connection: connection.clone(), registration })
        }
        (Some(Frame { kind: kind::CLIENT_HELLO, body, .. }), Some(clients)) => {
            clients.greet(connection, identity, (send, reader), body).await.map(Greeted::Client)
        }
        _ => Err(protocol("the first frame is not Hello".to_owned())),
    }
}

fn protocol(reason: String) -> Refusal {
    Refusal::new(RefusalCode::Protocol, reason)
}

async fn hello(
    incoming: &Incoming,
    connection: &Connection,
    peer: NodeId,
    mut send: SendStream,
    body: Bytes,
) -> Result<Registration, Refusal> {
    let introduction = Introduction::decode(body.clone()).map_err(|cause| protocol(cause.to_string()))?;
    let hello = wire::Hello::decode(body).map_err(|cause| protocol(cause.to_string()))?;
    let shared = &incoming.shared;
    let settings = shared.introductions.as_ref().map(|introductions| introductions.settings());
    if let Some((introductions, settings)) = shared.introductions.as_ref().zip(introduction.settings.as_ref()) {
        introductions.heard_settings(peer, settings);
    }
    let ours = Compared {
        node: shared.id.0,
        digest: shared.settings_digest,
        format_max: shared.format_max,
        settings: settings.as_ref(),
    };
    let theirs = Compared {
        node: peer.0,
        digest: hello.settings_digest,
        format_max: hello.format_max,
        settings: introduction.settings.as_ref(),
    };
    compare_settings(&ours, &theirs).map_err(|reason| Refusal::new(RefusalCode::SettingsDiffer, reason))?;
    // A connection for a snapshot has no address and carries no messages.
    let verdict = match shared.introductions.as_ref().filter(|_| !hello.address.is_empty()) {
        Some(introductions) => introductions.judge(peer, introduction.incarnation).await.map_err(|cause| {
            Refusal::new(RefusalCode::NotTaken, format!("node {} cannot record its peers: {cause}", shared.id))
        })?,
        None => Verdict::Accepted,
    };
    let reply = wire::HelloReply {
        cluster: shared.cluster.as_str().to_owned(),
        node: shared.id.0,
        settings_digest: shared.settings_digest,
        agent: shared.agent.clone(),
        format_max: shared.format_max,
        removed: incoming.roster.is_leaving(peer),
    };
    let byte_permits = incoming.roster.enter(peer, &hello.address)?;
    let registration = Registration { roster: incoming.roster.clone(), peer, byte_permits };
    let mut out = BytesMut::new();
    put_extended_frame(&mut out, kind::HELLO_REPLY, &reply, &IntroductionReply::new(verdict, settings));
    send.write_all(&out).await.map_err(|cause| protocol(cause.to_string()))?;
    if verdict == Verdict::Replaced {
        // The peer closes the connection when it has read the reply, or the Hello times out.
        connection.closed().await;
        let reason = format!("node {peer} was reinstalled and has lost its log; it must be repaired first");
        return Err(Refusal::new(RefusalCode::NotTaken, reason));
    }
    (shared.handler)(Inbound::Format { peer, format_max: hello.format_max });
    debug!(node = %shared.id, %peer, agent = hello.agent, address = hello.address, "peer said Hello");
    Ok(registration)
}

async fn serve(incoming: Arc<Incoming>, greeted: Greeted) {
    let (connection, registration) = match greeted {
        Greeted::Peer { connection, registration } => (connection, registration),
        Greeted::Client(serving) => return serving.await,
    };
    let (peer, byte_permits) = (registration.peer, registration.byte_permits.clone());
    info!(node = %incoming.shared.id, %peer, remote = %quic::plain(connection.remote_address()), "peer connected");
    if let Some(link) = incoming.roster.link(peer) {
        link.peer_is_up.notify_waiters();
    }
    let session = Arc::new(SnapshotSession::new(peer, incoming.snapshots.clone()));
    let mut until_refused = pin!(incoming.roster.until_refused(peer));
    let mut revoked = incoming.shared.credentials.until_refused(&connection);
    let cause = loop {
        tokio::select! {
            reason = &mut revoked => {
                warn!(node = %incoming.shared.id, %peer, reason, "closing the connection of a peer");
                Refusal::new(RefusalCode::NoIdentity, reason).close(&connection);
                break connection.closed().await;
            }
            refusal = &mut until_refused => {
                refusal.close(&connection);
                break connection.closed().await;
            }
            stream = connection.accept_uni() => match stream {
                Ok(stream) => {
                    tokio::spawn(read_stream(incoming.clone(), connection.clone(), peer, byte_permits.clone(), stream));
                }
                Err(cause) => break cause,
            },
            stream = connection.accept_bi() => match stream {
                Ok((send, receive)) => {
                    tokio::spawn(session.clone().serve(connection.clone(), send, receive));
                }
                Err(cause) => break cause,
            },
        }
    };
    session.end();
    info!(node = %incoming.shared.id, %peer, %cause, "peer's connection ended");
}

/// Why a stream was closed.
#[derive(Debug, thiserror::Error)]
enum StreamError {
    #[error("{0}")]
    Frame(#[from] FrameError),
    #[error("unexpected frame kind {0} on a message stream")]
    Kind(u8),
    #[error("malformed message: {0}")]
    Malformed(#[from] MalformedMessage),
}

async fn read_stream(
    incoming: Arc<Incoming>,
    connection: Connection,
    peer: NodeId,
    byte_permits: Arc<Semaphore>,
    stream: RecvStream,
) {
    let Err(error) = read_messages(&incoming, peer, &byte_permits, stream).await else { return };
    if let StreamError::Frame(FrameError::Stream(_)) = error {
        return;
    }
    incoming.shared.counters.malformed.fetch_add(1, Ordering::Relaxed);
    warn!(node = %incoming.shared.id, %peer, %error, "peer sent an invalid message; closing its connection");
    Refusal::new(RefusalCode::Protocol, error.to_string()).close(&connection);
}

async fn read_messages(
    incoming: &Incoming,
    peer: NodeId,
    byte_permits: &Arc<Semaphore>,
    stream: RecvStream,
) -> Result<(), StreamError> {
    let shared = &incoming.shared;
    let mut reader = FrameReader::new(stream);
    while let Some(frame) = reader.next(shared.limits.frame_bytes_max).await? {
        if !matches!(frame.kind, kind::MESSAGE | kind::REPLICA_MESSAGE) {
            return Err(StreamError::Kind(frame.kind));
        }
        // Members from before a recovery must not form a majority among themselves.
        if shared.reception.borrow().refused_by().is_some() {
            continue;
        }
        let bytes = frame.body.len();
        // A message larger than the whole limit takes all permits, and so is processed alone.
        let weight = bytes.max(MESSAGE_WEIGHT_MIN).min(shared.limits.inbound_bytes_max);
        let weight = u32::try_from(weight).unwrap_or(u32::MAX);
        let permit = byte_permits.clone().acquire_many_owned(weight).await.expect("the semaphore is never closed");
        deliver(shared, peer, frame, InboundPermit::metered(permit))?;
        shared.counters.received.fetch_add(1, Ordering::Relaxed);
        shared.counters.received_bytes.fetch_add(bytes as u64, Ordering::Relaxed);
    }
    Ok(())
}

fn deliver(shared: &Shared, from: NodeId, frame: Frame, permit: InboundPermit) -> Result<(), MalformedMessage> {
    let inbound = if frame.kind == kind::REPLICA_MESSAGE {
        Inbound::Replica { from, message: ReplicaMessage::decode(frame.body)?, permit }
    } else {
        let mut decoded = wire::Message::decode(frame.body)?;
        let signed_vote = std::mem::take(&mut decoded.signed_vote);
        Inbound::Message { from, message: convert::from_wire(decoded)?, signed_vote, permit }
    };
    (shared.handler)(inbound);
    Ok(())
}
