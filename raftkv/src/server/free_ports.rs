//! Finds out whether the ports of a node are free, before it starts and after it has stopped.

use crate::config::Configuration;
use crate::config::listeners::api_listeners;
use replica::errors::error::StartError;
use std::io::{self, ErrorKind};
use std::net::{TcpListener, UdpSocket};
use std::time::Duration;
use storage::identity::DataDirectory;
use tokio::time::{Instant, sleep};

/// A port that is still in use after this time probably belongs to another process already.
const CLOSING_TIME_MAX: Duration = Duration::from_secs(2);
const POLL_INTERVAL: Duration = Duration::from_millis(2);

/// Detects a port that is in use before any data is read or written. The ports are bound later,
/// when the node is ready to serve them.
pub(super) fn check(config: &Configuration) -> Result<(), StartError> {
    let Some(error) = first_in_use(config) else { return Ok(()) };
    // If the same node is already running, report that as the cause.
    DataDirectory::check_unused(&config.node.data_dir)?;
    Err(error)
}

/// Waits until a node that has stopped has released its ports. Its cancelled tasks hold them until the
/// runtime drops those tasks, and Quinn does not report when it has closed a socket.
pub(super) async fn wait_for(config: &Configuration) {
    let deadline = Instant::now() + CLOSING_TIME_MAX;
    while first_in_use(config).is_some() && Instant::now() < deadline {
        sleep(POLL_INTERVAL).await;
    }
}

fn first_in_use(config: &Configuration) -> Option<StartError> {
    let in_use = |bound: io::Result<()>, address, what| {
        // The real bind deals with other errors, such as a machine without IPv6.
        let cause = bound.err().filter(|error| error.kind() == ErrorKind::AddrInUse)?;
        Some(StartError::Listen { address, what, cause })
    };
    let udp = |address, what| in_use(UdpSocket::bind(address).map(drop), address, what);
    let tcp = |address, what| in_use(TcpListener::bind(address).map(drop), address, what);
    udp(config.listen_client(), "node.listen_client, UDP")
        .or_else(|| udp(config.listen_peer(), "node.listen_peer, UDP"))
        .or_else(|| tcp(config.node.listen_http?, "node.listen_http, TCP"))
        .or_else(|| {
            api_listeners(config).iter().filter(|it| !it.is_after_migration).find_map(|it| tcp(it.address, it.origin))
        })
}
