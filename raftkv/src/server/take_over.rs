//! Takes over etcd's port after a migration (`api.listen_after_migration`).

use crate::service::ServerHost;
use rustix::io::Errno;
use std::io;
use std::net::{Ipv4Addr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;
use storage::state::MigrationPhase;
use tokio::net::TcpListener;
use tokio::time::sleep;

/// Writes pause for up to this long after etcd has released its port.
const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// Binds the address once a migration has finished and the address is free. Binding it earlier could
/// keep etcd from restarting while it is still in use.
pub(super) async fn bind_after_migration(host: Arc<ServerHost>, address: SocketAddr) -> TcpListener {
    while host.shared.reader().restrictions().phase() != Some(MigrationPhase::Finished) {
        sleep(POLL_INTERVAL).await;
    }
    let mut reported = None;
    loop {
        match bind(address).await {
            Ok(listener) => {
                tracing::info!(%address, "the migration has finished, so this node also serves etcd's address");
                return listener;
            }
            Err(error) if reported.replace(error.kind()) != Some(error.kind()) => {
                tracing::warn!(%address, %error, "cannot bind api.listen_after_migration yet; stop etcd if it is still running");
            }
            Err(_) => {}
        }
        sleep(POLL_INTERVAL).await;
    }
}

/// Binds an address of the HTTPS port. As on the other ports, `[::]` falls back to IPv4 on a machine
/// without IPv6.
pub(super) async fn bind(address: SocketAddr) -> io::Result<TcpListener> {
    match TcpListener::bind(address).await {
        Err(error) if address.ip().is_unspecified() && Errno::from_io_error(&error) == Some(Errno::AFNOSUPPORT) => {
            TcpListener::bind((Ipv4Addr::UNSPECIFIED, address.port())).await
        }
        bound => bound,
    }
}
