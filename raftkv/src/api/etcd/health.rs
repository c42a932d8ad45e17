//! Endpoints that load balancers and etcd clients use without a certificate: `/health`, `/version`
//! and the gRPC health service.

use super::{API_VERSION, EtcdService, STORAGE_VERSION};
use crate::service::gate::{CALL_TIMEOUT, ProbeTicket};
use axum::extract::{Extension, State};
use axum::http::{StatusCode, Uri};
use axum::{Json, Router};
use serde::Serialize;
use std::sync::Arc;
use storage::payload::AlarmKind;
use tokio::time::timeout;
use tonic::service::Routes;
use tonic_health::server::health_reporter;

/// A request of the health service contains only the name of a service.
const REQUEST_BYTES_MAX: usize = 1024;

/// Returns the gRPC health service. As in etcd, it reports "serving" as long as the process responds.
pub(crate) fn service() -> Router {
    let (_, service) = health_reporter();
    Routes::new(service.max_decoding_message_size(REQUEST_BYTES_MAX)).into_axum_router().reset_fallback()
}

#[derive(Serialize)]
pub(crate) struct Health {
    /// "true" or "false", as text.
    health: &'static str,
    reason: String,
}

/// Reports whether the cluster can serve clients through this member. With `serializable=true`,
/// only this member is checked. With `exclude=NOSPACE`, a full cluster counts as healthy.
pub(crate) async fn health(
    api: State<Arc<EtcdService>>,
    Extension(ticket): Extension<ProbeTicket>,
    uri: Uri,
) -> (StatusCode, Json<Health>) {
    let has_parameter = |parameter: &str| uri.query().unwrap_or_default().split('&').any(|each| each == parameter);
    match api.unhealthy_reason(&ticket, has_parameter("serializable=true"), has_parameter("exclude=NOSPACE")).await {
        None => (StatusCode::OK, Json(Health { health: "true", reason: String::new() })),
        Some(reason) => (StatusCode::SERVICE_UNAVAILABLE, Json(Health { health: "false", reason })),
    }
}

impl EtcdService {
    /// Returns the reason why clients cannot be served, in etcd's wording.
    async fn unhealthy_reason(&self, ticket: &ProbeTicket, stale: bool, full: bool) -> Option<String> {
        // Liveness probes use the serializable check, and a restart would not help.
        if !stale && let Some(reason) = self.diagnostics.health.unfitness() {
            return Some(format!("RANGE ERROR:{}", reason.trim_end()));
        }
        let Some(status) = ticket.status().await.ok().filter(|_| !self.gate.draining.has_begun()) else {
            return Some("RANGE ERROR:etcdserver: server stopped".to_owned());
        };
        if let Some(fault) = self.diagnostics.certificates.in_use().fault() {
            return Some(fault.trim_end().to_owned());
        }
        let restrictions = ticket.restrictions();
        if restrictions.has_alarm(AlarmKind::Corrupt) {
            return Some("ALARM CORRUPT".to_owned());
        }
        let is_full = async || if stale { status.full } else { ticket.is_full(&status).await };
        if !full && (restrictions.has_alarm(AlarmKind::NoSpace) || is_full().await) {
            return Some("ALARM NOSPACE".to_owned());
        }
        if stale {
            return None;
        }
        if restrictions.is_migrating() {
            return Some("RANGE ERROR:a migration from etcd is in progress".to_owned());
        }
        if status.leader.is_none() {
            return Some("RAFT NO LEADER".to_owned());
        }
        if let Some(obstacle) = self.diagnostics.health.obstacle(status.node) {
            return Some(format!("RANGE ERROR:{obstacle}"));
        }
        match timeout(CALL_TIMEOUT, ticket.readable()).await {
            Ok(Ok(())) => None,
            Ok(Err(error)) => Some(format!("RANGE ERROR:{error}")),
            Err(_) => Some("RANGE ERROR:etcdserver: request timed out".to_owned()),
        }
    }
}

#[derive(Serialize)]
pub(crate) struct Versions {
    etcdserver: &'static str,
    etcdcluster: &'static str,
    storage: &'static str,
}

/// The version of the API, not that of raftkv.
pub(crate) async fn version() -> Json<Versions> {
    Json(Versions { etcdserver: API_VERSION, etcdcluster: STORAGE_VERSION, storage: STORAGE_VERSION })
}
