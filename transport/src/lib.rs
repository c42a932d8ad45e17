//! The network layer: QUIC endpoints, identities, frames, links between nodes, the client protocol,
//! and an in-memory replacement for the links.
//!
//! Every connection is QUIC with mutual TLS 1.3 ([`Credentials`]). Both sides read the other's
//! [`Identity`](pki::Identity) from its certificate and check it on every connection. Nodes exchange messages over
//! [`PeerLinks`], through the trait [`PeerTransport`]; [`MemoryHub`] implements the same trait for
//! tests. A node serves clients with [`ClientListener`], and a client connects with
//! [`ClientConnection`]. Snapshots are transferred over separate connections ([`SnapshotClient`]).

mod client;
pub mod fuzzing;
mod peer;
mod quic;
mod revocations;
mod trust;

pub use client::activity::{Activity, InProgress};
pub use client::admin::{AdminError, AdminReply};
pub use client::codec::OnBehalf;
pub use client::connection::connect::ConnectOptions;
pub use client::connection::{CALLS_MAX, ClientConnection, REPLY_BYTES_MAX, ScanError, ScanStream, after};
pub use client::counting::count_transaction_parts;
pub use client::enrolment::{EnrolError, enrol};
pub use client::link_check::check_link;
pub use client::listener::{
    AnswerClosed, ClientLimits, ClientListener, ClientService, Interest, Responder, ScanResponder, SizeLimits,
};
pub use client::renewal::Renewal;
pub use client::requests::{Drain, value_bytes};
pub use client::watch::{EncodedWatchEvent, WatchFrame, WatchResponder};
pub use client::watch_stream::{REVISION_BYTES_MAX, WatchError, WatchStream};
pub use peer::introduction::{FORMAT_MIN, Introductions};
pub use peer::memory::{Link, MemoryHub, MemoryTransport, Pending};
pub use peer::snapshot::fetch::{FetchConfig, FetchError, FetchedSnapshot, SnapshotClient};
pub use peer::snapshot::{
    FILE_NAME_BYTES_MAX, OpenSnapshot, SNAPSHOT_FILES_MAX, SnapshotFile, SnapshotSource, describe_directory,
};
pub use peer::{Inbound, InboundHandler, PeerConfig, PeerCounts, PeerLimits, PeerLinks, PeerTransport, SendError};
pub use quic::error::{ConnectError, RefusalCode, StartError};
pub use quic::frame::{ENVELOPE_BYTES, FRAME_VERSION};
pub use quic::https::{HttpsOptions, https_client, https_config, is_unnamed_https_client};
pub use quic::log_limit::LogLimit;
pub use quic::lookup::look_up;
pub use quic::path::tcp_entrance::TcpEntrance;
pub use quic::path::{PathOrder, end_tunnels};
pub use quic::tls::{CredentialPaths, Credentials, Negotiated, Protocol};
pub use quic::{HANDSHAKE_TIMEOUT, HANDSHAKES_MAX, IDLE_TIMEOUT};
pub use revocations::Revocations;
pub use trust::Trust;
