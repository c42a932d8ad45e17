//! Why a connection failed, in a form that programs can act on and people can read.
//!
//! A connection can be refused in three places: by our own checks; by the other side's TLS, with an
//! alert; and by the other side's identity check, which closes the connection with a
//! [`RefusalCode`] and a reason. In TLS 1.3 the dialling side completes its handshake before the
//! other side has checked its certificate. So both kinds of refusal by the other side arrive during
//! the exchange of Hello messages that follows the handshake, and [`ConnectError`] covers handshake
//! and Hello together.

use crate::quic::alert::{self, alert_of};
use pki::{Identity, IdentityError};
use quinn::{ConnectionError, VarInt};
use std::io;
use std::net::SocketAddr;
use std::time::Duration;

/// Why one side closed a connection that TLS had accepted, or reset a stream. These are the QUIC
/// application codes of both protocols.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum RefusalCode {
    /// A normal close: the process is shutting down, or the connection is no longer needed.
    Done,
    /// The certificate belongs to another cluster.
    WrongCluster,
    /// The certificate's role is not allowed on this port.
    WrongRole,
    /// The node is not the node that was dialled, or it is not a member.
    WrongNode,
    /// The certificate has no readable identity, or was revoked.
    NoIdentity,
    /// Cluster-wide settings differ.
    SettingsDiffer,
    /// A frame violated the protocol.
    Protocol,
    /// The Hello took too long.
    HelloTimeout,
    /// For streams: the receiver read nothing for too long. For connections: the node cannot accept
    /// another connection.
    NotTaken,
    /// A code that this version does not know.
    Unknown(u32),
}

impl RefusalCode {
    const ALL: [RefusalCode; 9] = [
        RefusalCode::Done,
        RefusalCode::WrongCluster,
        RefusalCode::WrongRole,
        RefusalCode::WrongNode,
        RefusalCode::NoIdentity,
        RefusalCode::SettingsDiffer,
        RefusalCode::Protocol,
        RefusalCode::HelloTimeout,
        RefusalCode::NotTaken,
    ];

    /// Returns the numeric code that is sent on the wire.
    #[must_use]
    pub fn code(self) -> u32 {
        match self {
            RefusalCode::Done => 0,
            RefusalCode::WrongCluster => 1,
            RefusalCode::WrongRole => 2,
            RefusalCode::WrongNode => 3,
            RefusalCode::NoIdentity => 4,
            RefusalCode::SettingsDiffer => 5,
            RefusalCode::Protocol => 6,
            RefusalCode::HelloTimeout => 7,
            RefusalCode::NotTaken => 8,
            RefusalCode::Unknown(code) => code,
        }
    }

    pub(crate) fn from_wire(code: VarInt) -> RefusalCode {
        let number = u32::try_from(code.into_inner()).unwrap_or(u32::MAX);
        RefusalCode::ALL.into_iter().find(|known| known.code() == number).unwrap_or(RefusalCode::Unknown(number))
    }

    /// Returns whether the other side's identity or settings were refused. In that case, retrying
    /// does not help.
    #[must_use]
    pub fn is_permission(self) -> bool {
        match self {
            RefusalCode::WrongCluster
            | RefusalCode::WrongRole
            | RefusalCode::WrongNode
            | RefusalCode::NoIdentity
            | RefusalCode::SettingsDiffer => true,
            RefusalCode::Done
            | RefusalCode::Protocol
            | RefusalCode::HelloTimeout
            | RefusalCode::NotTaken
            | RefusalCode::Unknown(_) => false,
        }
    }
}

/// A refusal that is sent or was received: a code and a human-readable reason.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{reason}")]
pub(crate) struct Refusal {
    /// The machine-readable code.
    pub(crate) code: RefusalCode,
    /// The human-readable reason.
    pub(crate) reason: String,
}

impl Refusal {
    pub(crate) fn new(code: RefusalCode, reason: impl Into<String>) -> Refusal {
        Refusal { code, reason: reason.into() }
    }

    pub(crate) fn close(&self, connection: &quinn::Connection) {
        connection.close(VarInt::from_u32(self.code.code()), self.reason.as_bytes());
    }
}

/// Why a connection could not be established.
#[derive(Debug, Clone, thiserror::Error)]
pub enum ConnectError {
    /// The address is not `host:port`, or its host does not resolve.
    #[error("{address} does not resolve: {detail}")]
    Resolve {
        /// The address.
        address: String,
        /// The resolver's error.
        detail: String,
    },
    /// No local socket could be created.
    #[error("no local socket for {address}: {detail}")]
    Socket {
        /// The address to be dialled.
        address: String,
        /// The operating system's error.
        detail: String,
    },
    /// TLS failed: a certificate is from another authority, expired or missing, or the protocols
    /// differ.
    #[error("{address}: TLS: {reason}")]
    Tls {
        /// The dialled address.
        address: String,
        /// The TLS alert (RFC 8446 §6).
        alert: u8,
        /// Whether the other side refused us. Otherwise we refused it.
        by_peer: bool,
        /// The cause, with advice.
        reason: String,
    },
    /// The other side's certificate is valid but belongs to an unexpected identity.
    #[error("{address} is {found}, but {wanted} was expected")]
    WrongPeer {
        /// The dialled address.
        address: String,
        /// The identity found.
        found: Identity,
        /// The identity expected.
        wanted: String,
    },
    /// The other side's certificate has no readable identity.
    #[error("{address}: {cause}")]
    PeerIdentity {
        /// The dialled address.
        address: String,
        /// The error in its identity.
        cause: IdentityError,
    },
    /// The other side closed the connection with a reason.
    #[error("{address} refused: {reason}")]
    Refused {
        /// The dialled address.
        address: String,
        /// The machine-readable code.
        code: RefusalCode,
        /// The human-readable reason.
        reason: String,
    },
    /// The other side did not respond, or the connection broke before the Hello was complete.
    #[error("{address} is unreachable: {reason}")]
    Unreachable {
        /// The dialled address.
        address: String,
        /// The cause.
        reason: String,
    },
    /// No response arrived within the timeout.
    #[error("{address} did not respond within {} ms", after.as_millis())]
    TimedOut {
        /// The dialled address.
        address: String,
        /// The timeout.
        after: Duration,
    },
    /// The other side responded with another protocol.
    #[error("{address} does not speak this protocol: {reason}")]
    Protocol {
        /// The dialled address.
        address: String,
        /// The part that was wrong.
        reason: String,
    },
}

impl ConnectError {
    /// Returns whether certificates or permissions are the cause. In that case retrying does not
    /// help, and the command-line tools use a dedicated exit code.
    #[must_use]
    pub fn is_permission(&self) -> bool {
        match self {
            ConnectError::Tls { .. } | ConnectError::WrongPeer { .. } | ConnectError::PeerIdentity { .. } => true,
            ConnectError::Refused { code, .. } => code.is_permission(),
            ConnectError::Resolve { .. }
            | ConnectError::Socket { .. }
            | ConnectError::Unreachable { .. }
            | ConnectError::TimedOut { .. }
            | ConnectError::Protocol { .. } => false,
        }
    }

    /// Returns whether either side has found a certificate to be expired or not valid yet.
    #[must_use]
    pub fn is_outside_validity(&self) -> bool {
        matches!(self, ConnectError::Tls { alert: alert::CERTIFICATE_EXPIRED, .. })
    }

    pub(crate) fn socket(address: &str, error: &io::Error) -> ConnectError {
        ConnectError::Socket { address: address.to_owned(), detail: error.to_string() }
    }

    pub(crate) fn from_connection(address: &str, error: &ConnectionError) -> ConnectError {
        let address = address.to_owned();
        match error {
            ConnectionError::TransportError(error) => match alert_of(error.code) {
                Some(alert) => ConnectError::Tls {
                    address,
                    alert,
                    by_peer: false,
                    reason: alert::explain_rejected_peer(alert, &error.reason),
                },
                None => ConnectError::Unreachable { address, reason: error.to_string() },
            },
            ConnectionError::ConnectionClosed(close) => match alert_of(close.error_code) {
                Some(alert) => {
                    let detail = String::from_utf8_lossy(&close.reason);
                    ConnectError::Tls {
                        address,
                        alert,
                        by_peer: true,
                        reason: alert::explain_rejected_us(alert, &detail),
                    }
                }
                None => ConnectError::Unreachable { address, reason: close.to_string() },
            },
            ConnectionError::ApplicationClosed(close) => ConnectError::Refused {
                address,
                code: RefusalCode::from_wire(close.error_code),
                reason: String::from_utf8_lossy(&close.reason).into_owned(),
            },
            ConnectionError::VersionMismatch
            | ConnectionError::Reset
            | ConnectionError::TimedOut
            | ConnectionError::LocallyClosed
            | ConnectionError::CidsExhausted => ConnectError::Unreachable { address, reason: error.to_string() },
        }
    }
}

/// Why links or a listener could not be started.
#[derive(Debug, thiserror::Error)]
pub enum StartError {
    /// The certificate is not a node certificate.
    #[error("the certificate {identity} is not a node certificate: use the node's own certificate")]
    NotANode {
        /// The certificate's identity.
        identity: String,
    },
    /// The port cannot be bound.
    #[error("cannot listen on {address}: {cause}; is another process using the port?")]
    Bind {
        /// The requested address.
        address: SocketAddr,
        /// The operating system's error.
        cause: io::Error,
    },
}
