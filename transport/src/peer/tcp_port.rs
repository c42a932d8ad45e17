//! Accepts the tunnels of peers whose datagrams do not get through.

use crate::quic::path::tcp_entrance::TcpEntrance;
use std::sync::Arc;
use std::time::Duration;
use tokio::net::TcpListener;
use tokio::task::JoinSet;

/// Anybody can connect, and each tunnel needs a file descriptor. A peer has at most four tunnels.
const TUNNELS_MAX: usize = 64;
/// `accept` fails at once while the process has no free file descriptor.
const RETRY_INTERVAL: Duration = Duration::from_millis(100);

/// Runs until the future is dropped.
pub(super) async fn accept_tunnels(listener: TcpListener, entrance: Arc<TcpEntrance>) {
    let mut tunnels = JoinSet::new();
    loop {
        let Ok((stream, remote)) = listener.accept().await else {
            tokio::time::sleep(RETRY_INTERVAL).await;
            continue;
        };
        while tunnels.try_join_next().is_some() {}
        if tunnels.len() < TUNNELS_MAX && stream.set_nodelay(true).is_ok() {
            tunnels.spawn(entrance.clone().serve(stream, remote));
        }
    }
}
