//! `[network]`: how a node reaches the other members.

use serde::{Deserialize, Serialize};
use transport::PathOrder;

/// The section `[network]`.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub(crate) struct NetworkConfig {
    peer_transport: Transport,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
enum Transport {
    #[default]
    Udp,
    Tcp,
}

impl NetworkConfig {
    pub(crate) fn peer_paths(&self) -> PathOrder {
        match self.peer_transport {
            Transport::Udp => PathOrder::UdpFirst,
            Transport::Tcp => PathOrder::TcpFirst,
        }
    }

    /// A generated file has the section only if it is needed.
    pub(super) fn is_default(&self) -> bool {
        *self == NetworkConfig::default()
    }
}
