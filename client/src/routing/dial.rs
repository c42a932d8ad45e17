//! Connects to a node directly or, if that does not work, through another node
//! (`docs/decisions/0026-one-address.md`).

use crate::routing::endpoint::Connected;
use crate::routing::limits::Limits;
use protocol::Request;
use protocol::proto::client::HelloReply;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{Instant, sleep, timeout};
use transport::{ClientConnection, ConnectError, ConnectOptions, Credentials};

/// How long a direct dial may take before a relay is tried too. It leaves time for TCP in a LAN.
const RELAY_AFTER: Duration = Duration::from_millis(200);
/// How often a dial looks for a connection that can relay, while there is none.
const LOOK_INTERVAL: Duration = Duration::from_millis(50);

/// One attempt to connect to a node.
pub(crate) struct Dial<'a> {
    pub(crate) credentials: &'a Credentials,
    pub(crate) timeout: Duration,
    /// A request that a new connection may send before it is established.
    pub(crate) early: Option<&'a Request>,
    /// Returns an open connection that is not relayed itself.
    pub(crate) find_relay: &'a (dyn Fn() -> Option<Arc<Connected>> + Sync),
}

impl Dial<'_> {
    pub(crate) async fn connect(&self, address: &str) -> Result<Connected, ConnectError> {
        let end = Instant::now() + self.timeout;
        let mut direct = pin!(async {
            let options = ConnectOptions { wants_forwarding: true, early: self.early, ..self.timeout.into() };
            let dialled = ClientConnection::connect(address, self.credentials, options);
            Ok(connected(address, dialled.await?, None))
        });
        let outcome = match timeout(RELAY_AFTER, &mut direct).await {
            Ok(outcome) => outcome,
            Err(_) => tokio::select! {
                biased;
                outcome = direct => outcome,
                Ok(relayed) = Box::pin(self.through_first_relay(address, end)) => return Ok(relayed),
            },
        };
        // The names of the members may exist only inside their network.
        match (outcome, (self.find_relay)()) {
            (Err(ConnectError::Resolve { .. } | ConnectError::Socket { .. }), Some(relay)) if Instant::now() < end => {
                Box::pin(self.through(relay, address, end)).await
            }
            (outcome, _) => outcome,
        }
    }

    async fn through_first_relay(&self, address: &str, end: Instant) -> Result<Connected, ConnectError> {
        loop {
            match (self.find_relay)() {
                Some(relay) => return self.through(relay, address, end).await,
                None => sleep(LOOK_INTERVAL).await,
            }
        }
    }

    async fn through(&self, relay: Arc<Connected>, address: &str, end: Instant) -> Result<Connected, ConnectError> {
        let remaining = end.saturating_duration_since(Instant::now());
        let options = ConnectOptions { relay: Some(&relay.connection), ..remaining.into() };
        let dialled = ClientConnection::connect(address, self.credentials, options).await?;
        Ok(connected(address, dialled, Some(relay)))
    }
}

fn connected(
    endpoint: &str,
    (connection, hello): (ClientConnection, HelloReply),
    relay: Option<Arc<Connected>>,
) -> Connected {
    let path = match (&relay, connection.is_tunnelled()) {
        (Some(_), _) => "relay",
        (None, true) => "tcp",
        (None, false) => "udp",
    };
    tracing::debug!(%endpoint, node = hello.node, name = hello.name, version = hello.version, path, "connected");
    let limits = Limits { key_bytes_max: hello.key_bytes_max, value_bytes_max: hello.value_bytes_max };
    Connected { connection, limits: limits.into(), relay }
}
