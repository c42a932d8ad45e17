//! Links between nodes.
//!
//! Every node dials every other member, and the members may change while the node runs. `roster.rs`
//! decides which nodes have a link and which may connect. A connection carries only messages from
//! the side that dialled. So nothing has to be resolved when two nodes dial each other at once, and
//! a one-way network fault can be recognized.
//!
//! A connection has two ordered streams. Log entries go on the *bulk* stream. The leader's probes,
//! which ask whether the entries have arrived, go on the bulk stream too, because they must not
//! overtake the entries. So do the commands that a follower forwards. Everything else goes on the
//! *control* stream. The control stream has priority, so a vote or a heartbeat never waits behind
//! megabytes of entries, except in the buffers of a TCP tunnel.
//! There is no order across streams, and the Raft core needs none.
//!
//! # Bounds
//!
//! For sending, each stream has a queue that is limited in messages and in bytes. A full queue
//! refuses messages ([`SendError::Full`]), and when a connection breaks, its queues are dropped.
//! Raft retries everything that matters, and old messages have no value. For receiving, each
//! message carries an [`InboundPermit`]. When a peer's permits are used up, its streams are not
//! read until some are released, and QUIC's flow control blocks the sender.
//!
//! # Guarantees
//!
//! Messages from one peer on one stream of one connection arrive in order, each at most once. There
//! is no other guarantee: any message may be lost.

mod dialler;
pub(crate) mod incoming;
pub(crate) mod introduction;
pub(crate) mod memory;
pub(crate) mod outgoing;
mod quality;
pub(crate) mod roster;
pub(crate) mod snapshot;
mod tcp_port;

use crate::client::listener::{ClientListener, ClientPort};
use crate::peer::introduction::Introductions;
use crate::peer::roster::Roster;
use crate::peer::snapshot::SnapshotSource;
use crate::quic::error::Refusal;
use crate::quic::error::StartError;
use crate::quic::path::PathOrder;
use crate::quic::path::tcp_entrance::TcpEntrance;
use crate::quic::tls::{Credentials, Protocol};
use crate::quic::{self, Acceptor, Endpoint};
use bytes::Bytes;
use incoming::Incoming;
use outgoing::Queued;
use parking_lot::Mutex;
use pki::ClusterId;
use protocol::InboundPermit;
use protocol::PeerSet;
use protocol::Reception;
use protocol::proto::operations::LinkInUse;
use protocol::proto::replica::ReplicaMessage;
use quinn::VarInt;
use raft::{Message, NodeId};
use std::io;
use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;
use tokio::sync::watch;
use tokio::task::JoinSet;

/// Frame kinds of the peer protocol.
pub(crate) mod kind {
    pub(crate) const HELLO: u8 = 1;
    pub(crate) const HELLO_REPLY: u8 = 2;
    pub(crate) const MESSAGE: u8 = 3;
    pub(crate) const SNAPSHOT_REQUEST: u8 = 4;
    pub(crate) const SNAPSHOT_MANIFEST: u8 = 5;
    pub(crate) const SNAPSHOT_REFUSED: u8 = 6;
    pub(crate) const SNAPSHOT_FILE_REQUEST: u8 = 7;
    /// Sent instead of `HELLO`. It is the Hello of the client protocol, and the connection then
    /// uses that protocol.
    pub(crate) const CLIENT_HELLO: u8 = crate::client::connection::CLIENT_HELLO;
    pub(crate) const REPLICA_MESSAGE: u8 = 9;
}

/// Sends the core's messages to other nodes.
pub trait PeerTransport: Send + Sync {
    /// Queues one message, with its entries if it is an append. Never blocks. `Ok` means that the
    /// message is queued, not that it will arrive. `signed_vote` is empty unless the message requests
    /// or grants a vote that the sender has signed.
    ///
    /// # Errors
    /// When the message was not queued: see [`SendError`].
    fn send(&self, to: NodeId, message: Message, signed_vote: Bytes) -> Result<(), SendError>;

    /// Replaces the member list; links are opened and closed accordingly. Never blocks.
    fn set_peers(&self, peers: PeerSet);
}

/// Why a message was not queued. The message is dropped.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum SendError {
    /// The queue to the peer is full.
    #[error("the queue to node {to} is full")]
    Full {
        /// The peer.
        to: NodeId,
    },
    /// The node is not a peer.
    #[error("node {to} is not a peer")]
    UnknownPeer {
        /// The node.
        to: NodeId,
    },
    /// There is no connection to the peer at the moment.
    #[error("node {to} is not connected")]
    NotConnected {
        /// The peer.
        to: NodeId,
    },
}

/// An event on the links.
#[derive(Debug)]
pub enum Inbound {
    /// A message arrived.
    Message {
        /// The sender, from its certificate.
        from: NodeId,
        /// The message.
        message: Message,
        /// The sender's signed vote, or nothing.
        signed_vote: Bytes,
        /// Reserves memory for the message. Drop it when the message has been processed, to free
        /// the memory for the peer's next messages.
        permit: InboundPermit,
    },
    /// A message arrived that is not part of Raft.
    Replica {
        /// The sender, from its certificate.
        from: NodeId,
        /// The message.
        message: ReplicaMessage,
        /// Reserves memory for the message until it is dropped.
        permit: InboundPermit,
    },
    /// A connection from or to a peer was opened, and the peer reported which log and state formats
    /// it supports.
    Format {
        /// The peer.
        peer: NodeId,
        /// The newest format that the peer supports.
        format_max: u32,
    },
    /// Messages *to* this peer can be sent: our own connection to it is open.
    Connected(NodeId),
    /// Our own connection to this peer broke, and the messages queued for it are lost.
    Disconnected(NodeId),
}

/// Receives the events. It is called from the runtime's threads and must not block.
pub type InboundHandler = Arc<dyn Fn(Inbound) + Send + Sync>;

/// Limits of the links.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct PeerLimits {
    /// The maximum number of messages queued in one stream to one peer. Default 8,192.
    pub queue_messages_max: usize,
    /// The maximum number of bytes queued in one stream to one peer. An empty queue accepts one
    /// message of any size. Default 64 MiB.
    pub queue_bytes_max: usize,
    /// The maximum total size of one peer's messages that the handler has received and not
    /// processed yet. Default 64 MiB.
    pub inbound_bytes_max: usize,
    /// The maximum size of a message body. It must fit the largest append: the core's
    /// `append_bytes_max`, or one entry if that is larger, plus some overhead. Default 64 MiB. If
    /// nodes of one cluster may have different values, include it in the settings digest.
    pub frame_bytes_max: usize,
}

impl Default for PeerLimits {
    fn default() -> PeerLimits {
        PeerLimits {
            queue_messages_max: 8192,
            queue_bytes_max: 64 << 20,
            inbound_bytes_max: 64 << 20,
            frame_bytes_max: 64 << 20,
        }
    }
}

/// Configuration of the links. The cluster and this node's ID come from the credentials.
#[derive(Clone)]
pub struct PeerConfig {
    /// The address to listen on.
    pub bind: SocketAddr,
    /// The initial members; [`PeerTransport::set_peers`] changes them.
    pub peers: PeerSet,
    /// This node's own address for other nodes, as `host:port`. It is sent to the nodes that this
    /// node dials, which may not know it yet.
    pub address: String,
    /// Digest of the settings that must agree across the cluster. Nodes with different digests
    /// refuse each other.
    pub settings_digest: u64,
    /// The newest log and state format that this node supports. It is sent to the peers.
    pub format_max: u32,
    /// Software and version, for the other side's log.
    pub agent: String,
    /// This node's certificate and key.
    pub credentials: Credentials,
    /// The limits on queues and messages.
    pub limits: PeerLimits,
    /// The source of snapshots for other nodes. With `None`, their snapshot requests are refused.
    pub snapshots: Option<Arc<dyn SnapshotSource>>,
    /// The check of the peers' data directories and settings. With `None`, only the digests are compared.
    pub introductions: Option<Arc<dyn Introductions>>,
    /// The order in which UDP and TCP are tried.
    pub order: PathOrder,
}

/// Counts since the links started.
#[derive(Debug, Default)]
pub(crate) struct Counters {
    pub(crate) sent: AtomicU64,
    pub(crate) sent_bytes: AtomicU64,
    pub(crate) refused_full: AtomicU64,
    pub(crate) refused_not_connected: AtomicU64,
    pub(crate) lost: AtomicU64,
    pub(crate) received: AtomicU64,
    pub(crate) received_bytes: AtomicU64,
    pub(crate) malformed: AtomicU64,
    pub(crate) connects: AtomicU64,
}

/// Counts since the links started.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct PeerCounts {
    /// Messages handed to QUIC.
    pub sent: u64,
    /// Bytes of these messages.
    pub sent_bytes: u64,
    /// Messages refused because a queue was full.
    pub refused_full: u64,
    /// Messages refused because there was no connection.
    pub refused_not_connected: u64,
    /// Messages lost because their connection broke.
    pub lost: u64,
    /// Messages received.
    pub received: u64,
    /// Bytes of these messages.
    pub received_bytes: u64,
    /// Frames that were not valid messages. Each closed its connection.
    pub malformed: u64,
    /// Connections to peers that were established.
    pub connects: u64,
}

/// The state that all parts of the links share.
pub(crate) struct Shared {
    pub(crate) cluster: ClusterId,
    pub(crate) id: NodeId,
    pub(crate) settings_digest: u64,
    pub(crate) format_max: u32,
    pub(crate) agent: String,
    /// The address that this node announces.
    pub(crate) address: Mutex<String>,
    pub(crate) is_leading: AtomicBool,
    pub(crate) limits: PeerLimits,
    pub(crate) order: PathOrder,
    pub(crate) credentials: Credentials,
    pub(crate) handler: InboundHandler,
    pub(crate) introductions: Option<Arc<dyn Introductions>>,
    /// Serves the requests that other members forward.
    pub(crate) clients: OnceLock<ClientPort>,
    pub(crate) reception: watch::Sender<Reception>,
    pub(crate) counters: Counters,
}

/// The QUIC links of one node. Dropping it closes them.
pub struct PeerLinks {
    shared: Arc<Shared>,
    roster: Arc<Roster>,
    endpoint: Endpoint,
    entrance: Arc<TcpEntrance>,
    /// Accepts the connections in the tunnels of `entrance`.
    tunnelled: quinn::Endpoint,
    tcp_port: Mutex<JoinSet<()>>,
}

impl PeerLinks {
    /// Binds the port, and starts to listen and to dial. Must be called inside a tokio runtime.
    ///
    /// # Errors
    /// When the credentials are not node credentials, or the port cannot be bound.
    pub fn start(config: PeerConfig, handler: InboundHandler) -> Result<PeerLinks, StartError> {
        let identity = config.credentials.identity().clone();
        let id = identity.node_id().ok_or_else(|| StartError::NotANode { identity: identity.to_string() })?;
        let endpoint = quic::listen(config.bind, Protocol::Peer, &config.credentials)
            .map_err(|cause| StartError::Bind { address: config.bind, cause })?;
        let (entrance, tunnelled) = TcpEntrance::new(Protocol::Peer, &config.credentials)
            .map_err(|cause| StartError::Bind { address: config.bind, cause })?;
        let shared = Arc::new(Shared {
            cluster: identity.cluster,
            id,
            settings_digest: config.settings_digest,
            format_max: config.format_max,
            agent: config.agent,
            address: Mutex::new(config.address),
            is_leading: AtomicBool::new(false),
            limits: config.limits,
            order: config.order,
            credentials: config.credentials.clone(),
            handler,
            introductions: config.introductions,
            clients: OnceLock::new(),
            reception: watch::Sender::default(),
            counters: Counters::default(),
        });
        let dial = quic::dial_config(Protocol::Peer, &config.credentials);
        let roster = Arc::new(Roster::new(shared.clone(), endpoint.clone(), dial));
        roster.set_peers(config.peers);
        let incoming = Arc::new(Incoming::new(shared.clone(), roster.clone(), config.snapshots));
        let acceptor = Acceptor::new("peer", incoming::CONNECTIONS_MAX);
        tokio::spawn(incoming::run(acceptor.clone(), incoming.clone(), endpoint.quic.clone(), None));
        tokio::spawn(incoming::run(acceptor, incoming, tunnelled.clone(), Some(entrance.clone())));
        Ok(PeerLinks { shared, roster, endpoint, entrance, tunnelled, tcp_port: Mutex::default() })
    }

    /// Accepts the tunnels of peers on a TCP port, in the current runtime.
    pub fn serve_tunnels(&self, listener: tokio::net::TcpListener) {
        self.tcp_port.lock().spawn(tcp_port::accept_tunnels(listener, self.entrance.clone()));
    }

    /// Describes the link to each peer.
    #[must_use]
    pub fn in_use(&self) -> Vec<LinkInUse> {
        self.roster.links_in_use()
    }

    /// Lets other members send requests to `listener` through the peer port, because a firewall may
    /// block their access to the client port. Only the first call has an effect.
    pub fn serve_members(&self, listener: &ClientListener) {
        self.shared.clients.get_or_init(|| listener.port());
    }

    /// Queues a message that is not part of Raft. Never blocks.
    ///
    /// # Errors
    /// When the message was not queued: see [`SendError`].
    pub fn send_to_replica(&self, to: NodeId, message: ReplicaMessage) -> Result<(), SendError> {
        self.push(to, Queued::Replica(message))
    }

    /// Returns the bytes of forwarded writes and entries that wait for the link to a peer.
    #[must_use]
    pub fn unsent_bytes(&self, to: NodeId) -> usize {
        self.roster.link(to).map_or(0, |link| link.unsent_bytes())
    }

    /// Says whether this node is the leader, whose list of addresses is the newest.
    pub fn set_leading(&self, is_leading: bool) {
        self.shared.is_leading.store(is_leading, Ordering::Relaxed);
    }

    /// Returns the bound address, with the port that was chosen if the configuration specified port
    /// 0.
    ///
    /// # Errors
    /// When the operating system does not report it.
    pub fn local_address(&self) -> io::Result<SocketAddr> {
        self.endpoint.quic.local_addr()
    }

    /// Returns whether messages can be sent to this peer at the moment.
    #[must_use]
    pub fn is_connected(&self, peer: NodeId) -> bool {
        self.roster.link(peer).is_some_and(|link| link.is_open())
    }

    /// Returns a receiver that reports whether the peers consider this node a member.
    #[must_use]
    pub fn reception(&self) -> watch::Receiver<Reception> {
        self.shared.reception.subscribe()
    }

    /// Counts `peer` as refusing this node until it responds differently. Ignores a former peer.
    pub fn recall_refusal(&self, peer: NodeId) {
        if self.roster.link(peer).is_some() {
            self.shared.reception.send_modify(|reception| reception.recall_refusal(peer));
        }
    }

    /// Returns the parameters that TLS negotiated for our connection to this peer, if there is one.
    #[must_use]
    pub fn negotiated(&self, peer: NodeId) -> Option<crate::quic::tls::Negotiated> {
        self.roster.link(peer)?.negotiated()
    }

    /// Returns this peer's address, if it is a member or connected to us.
    #[must_use]
    pub fn address_of(&self, peer: NodeId) -> Option<String> {
        self.roster.link(peer).map(|link| link.address_in_use())
    }

    /// Returns why the latest attempt to connect to this peer has failed, unless it is connected.
    #[must_use]
    pub fn dial_error(&self, peer: NodeId) -> Option<String> {
        self.roster.link(peer)?.dial_error()
    }

    /// Returns the counts since the start.
    #[must_use]
    pub fn counts(&self) -> PeerCounts {
        let read = |counter: &AtomicU64| counter.load(Ordering::Relaxed);
        let counters = &self.shared.counters;
        PeerCounts {
            sent: read(&counters.sent),
            sent_bytes: read(&counters.sent_bytes),
            refused_full: read(&counters.refused_full),
            refused_not_connected: read(&counters.refused_not_connected),
            lost: read(&counters.lost),
            received: read(&counters.received),
            received_bytes: read(&counters.received_bytes),
            malformed: read(&counters.malformed),
            connects: read(&counters.connects),
        }
    }

    /// Closes every connection, and waits briefly until the other sides have been notified.
    pub async fn close(&self) {
        self.close_now();
        // A node that misses the notification notices after the idle timeout.
        let idle = futures_util::future::join(self.endpoint.quic.wait_idle(), self.tunnelled.wait_idle());
        let _notified = tokio::time::timeout(Duration::from_millis(500), idle).await;
        self.tcp_port.lock().abort_all();
    }

    fn push(&self, to: NodeId, queued: Queued) -> Result<(), SendError> {
        let link = self.roster.link(to).ok_or(SendError::UnknownPeer { to })?;
        let outcome = link.push(queued, &self.shared.limits);
        match outcome {
            Err(SendError::Full { .. }) => self.shared.counters.refused_full.fetch_add(1, Ordering::Relaxed),
            Err(SendError::NotConnected { .. }) => {
                self.shared.counters.refused_not_connected.fetch_add(1, Ordering::Relaxed)
            }
            Ok(()) | Err(SendError::UnknownPeer { .. }) => 0,
        };
        outcome
    }

    fn close_now(&self) {
        self.roster.close();
        let done = Refusal::new(crate::quic::error::RefusalCode::Done, "shutting down");
        for endpoint in [&self.endpoint.quic, &self.tunnelled] {
            endpoint.close(VarInt::from_u32(done.code.code()), done.reason.as_bytes());
        }
    }
}

impl Drop for PeerLinks {
    fn drop(&mut self) {
        self.close_now();
    }
}

impl PeerTransport for PeerLinks {
    fn send(&self, to: NodeId, message: Message, signed_vote: Bytes) -> Result<(), SendError> {
        self.push(to, Queued::Raft(message, signed_vote))
    }

    fn set_peers(&self, peers: PeerSet) {
        self.roster.set_peers(peers);
    }
}
