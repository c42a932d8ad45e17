//! Releases the leases that a cut-over holds, once etcd has stopped (`docs/decisions/0022-migration.md`).
//!
//! This task probes etcd's peer ports, because nodes may have taken over its client ports. Every node
//! probes, so that a new leader also knows which ports were open.

use crate::service::caller::Caller;
use crate::service::control::execute;
use futures_util::future::join_all;
use replica::migration::{EtcdLiveness, Probe, source};
use std::io::ErrorKind;
use std::sync::Arc;
use std::time::Duration;
use tokio::net::TcpStream;
use tokio::sync::Notify;
use tokio::time::{Instant, timeout};
use transport::proto::control::{CutOver, Empty, SourceMember, cut_over, request};

const PROBE_INTERVAL: Duration = Duration::from_secs(1);

/// `has_changed` wakes the task early, so that the leader sees etcd running before a cut-over stops it.
pub(super) async fn release_when_etcd_stops(caller: Arc<Caller>, has_changed: Arc<Notify>) {
    let began = Instant::now();
    let mut liveness = EtcdLiveness::default();
    loop {
        let _ = timeout(PROBE_INTERVAL, has_changed.notified()).await;
        let restrictions = caller.service().host().shared.reader().restrictions();
        let is_needed = restrictions.is_cutting_over() || restrictions.holds_leases();
        let Some(source) = is_needed.then(|| source(&restrictions)).flatten() else { continue };
        let probes = join_all(source.members.iter().map(async |member| (member, probe(member).await))).await;
        if liveness.has_stopped(&probes, began.elapsed()) && restrictions.holds_leases() && caller.leads() {
            let kind = Some(cut_over::Kind::ReleaseLeases(Empty {}));
            let release = request::Kind::CutOver(CutOver { attempt: restrictions.cut_over.attempt, kind });
            // After a failure, the next round tries again.
            if execute(caller.service(), &release).await.is_ok_and(|reply| reply.succeeded) {
                tracing::info!("etcd has stopped, so the leases that were migrated can expire from now on");
            }
        }
    }
}

async fn probe(member: &SourceMember) -> Probe {
    let connect = async |address: &String| match timeout(PROBE_INTERVAL, TcpStream::connect(address)).await {
        Ok(Ok(_)) => Probe::Open,
        Ok(Err(error)) if error.kind() == ErrorKind::ConnectionRefused => Probe::Refused,
        Ok(Err(_)) | Err(_) => Probe::Unknown,
    };
    let probes = join_all(member.peer_addresses.iter().map(connect)).await;
    [Probe::Open, Probe::Unknown].into_iter().find(|it| probes.contains(it)).unwrap_or(Probe::Refused)
}
