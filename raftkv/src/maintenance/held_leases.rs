//! Releases the leases that a cut-over holds, once etcd has stopped (`docs/decisions/0022-migration.md`).
//!
//! This task probes etcd's peer ports, because nodes may have taken over its client ports. Every node
//! probes, so that a new leader also knows which ports were open.

use crate::service::executor::Executor;
use futures_util::future::join_all;
use protocol::proto::control::{CutOver, Empty, SourceMember, cut_over, request};
use replica::cluster::migration::{EtcdLiveness, Liveness, Probe, source};
use replica::consensus::shared_state::SharedState;
use replica::serving::access::Permissions;
use replica::serving::control::execute;
use std::io::ErrorKind;
use std::sync::Arc;
use std::time::Duration;
use storage::state::{CutOver as CutOverState, CutOverStage};
use tokio::net::TcpStream;
use tokio::sync::Notify;
use tokio::time::{Instant, timeout};

const PROBE_INTERVAL: Duration = Duration::from_secs(1);
/// How long after the release the leases are held again if etcd is restarted, for example by a reboot.
const RESTART_TIME_MAX: Duration = Duration::from_secs(600);

/// `has_changed` wakes the task early, so that the leader sees etcd running before a cut-over stops it.
pub(super) async fn release_when_etcd_stops(
    executor: Arc<Executor>,
    state: Arc<SharedState>,
    has_changed: Arc<Notify>,
) {
    let began = Instant::now();
    let mut liveness = EtcdLiveness::default();
    let mut last_held: Option<Instant> = None;
    loop {
        let _ = timeout(PROBE_INTERVAL, has_changed.notified()).await;
        let restrictions = state.reader().restrictions();
        let CutOverState { stage, attempt, .. } = restrictions.cut_over;
        if restrictions.is_cutting_over() || restrictions.holds_leases() {
            last_held = Some(Instant::now());
        }
        let is_needed = last_held.is_some_and(|at| at.elapsed() < RESTART_TIME_MAX) && stage != CutOverStage::Abandoned;
        let Some(source) = is_needed.then(|| source(&restrictions)).flatten() else { continue };
        let probes = join_all(source.members.iter().map(async |member| (member, probe(member).await))).await;
        // A member whose client port was taken over opens its peer port only for the moment before it exits.
        let may_restart = source.members.iter().any(|member| member.successor.is_none());
        let (kind, text) = match (liveness.assess(&probes, began.elapsed()), stage) {
            (Liveness::Stopped, CutOverStage::Opened) => {
                (cut_over::Kind::ReleaseLeases(Empty {}), "etcd has stopped, so the leases can expire from now on")
            }
            (Liveness::Restarted, CutOverStage::Complete) if may_restart => {
                (cut_over::Kind::HoldLeases(Empty {}), "etcd is running again, so leases do not expire until it stops")
            }
            _ => continue,
        };
        // After a failure, the next round tries again.
        let request = request::Kind::CutOver(CutOver { attempt, kind: Some(kind) });
        if executor.leads()
            && execute(&executor.service, &Permissions::of_node(), &request).await.is_ok_and(|reply| reply.succeeded)
        {
            tracing::info!("{text}");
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
