//! The connection on which a request has arrived.

use std::net::SocketAddr;

/// Tells clients apart, even if they share a user or have none. All requests of one connection share
/// one value.
#[derive(Debug, Default, PartialEq, Eq)]
#[expect(clippy::exhaustive_structs, reason = "internal")]
pub struct Source {
    /// The name in the client's certificate.
    pub certificate: Option<String>,
    /// The client's end of the connection. It is unknown for a command that a member has forwarded.
    pub address: Option<SocketAddr>,
}
