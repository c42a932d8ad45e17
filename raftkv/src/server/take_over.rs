//! Takes over etcd's port after a migration (`api.listeners_after_migration`, `api.listen_after_migration`).

use crate::service::listeners::bind;
use crate::service::local_node::LocalNode;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;
use storage::state::{CutOver, CutOverStage, MigrationPhase};
use tokio::net::TcpListener;
use tokio::time::{Instant, sleep};

/// How often the state is checked during a migration.
const POLL_INTERVAL: Duration = Duration::from_millis(20);
/// The same while etcd is about to stop. Its port refuses connections for up to this long.
const QUICK_POLL_INTERVAL: Duration = Duration::from_millis(2);
/// How long the port is kept for a cut-over that does not open the cluster.
const RESERVED_TIME_MAX: Duration = Duration::from_secs(3);

/// Returns a listener once a migration has finished and the address is free. Holding the address
/// earlier could keep etcd from restarting while it is still in use.
///
/// The exception is the moment between stopping etcd and opening the cluster. The address is then
/// bound as soon as it is free, so that connections wait in the backlog. After a refused connection,
/// gRPC clients pause for a second, and Patroni demotes its primary.
pub(super) async fn bind_after_migration(node: Arc<LocalNode>, address: SocketAddr) -> TcpListener {
    let mut reserved: Option<(TcpListener, Instant)> = None;
    let mut reserved_attempt = 0;
    let mut reported = None;
    loop {
        let restrictions = node.shared.reader().restrictions();
        let CutOver { stage, attempt, .. } = restrictions.cut_over;
        let may_reserve = stage == CutOverStage::Sealed && attempt != reserved_attempt;
        if restrictions.phase() == Some(MigrationPhase::Finished) {
            let bound = if let Some((listener, _)) = reserved.take() { Ok(listener) } else { bind(address) };
            node.listeners.record_attempt(address, bound.as_ref().map(drop).map_err(ToString::to_string));
            match bound {
                Ok(listener) => {
                    tracing::info!(%address, "the migration has finished, so this node also serves etcd's address");
                    return listener;
                }
                Err(error) if reported.replace(error.kind()) != Some(error.kind()) => {
                    tracing::warn!(%address, %error, "cannot take over etcd's address yet; stop etcd if it is still running");
                }
                Err(_) => {}
            }
        } else if may_reserve && let Ok(listener) = bind(address) {
            reserved = Some((listener, Instant::now()));
            reserved_attempt = attempt;
        } else {
            reserved.take_if(|(_, since)| stage != CutOverStage::Sealed || since.elapsed() > RESERVED_TIME_MAX);
        }
        let is_urgent =
            stage == CutOverStage::Begun || may_reserve || reserved.is_some() || restrictions.holds_leases();
        sleep(if is_urgent { QUICK_POLL_INTERVAL } else { POLL_INTERVAL }).await;
    }
}
