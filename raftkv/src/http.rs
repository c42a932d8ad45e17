//! The status page: read-only HTTP on loopback.
//!
//! `GET /status` returns [`NodeStatus`] as JSON. `GET /health` returns 200 while the node is a
//! member, knows a leader and has valid certificates, else 503. `GET /metrics` is that of the HTTPS
//! port, for a collector on this machine. Without TLS the page must not write, return values, or
//! leave the machine, so the configuration accepts loopback addresses only.

use crate::doors::http::{MetricsPage, Shown, metrics_page};
use crate::service::ServerHost;
use crate::status::NodeStatus;
use axum::extract::State;
use axum::http::StatusCode;
use axum::routing::get;
use axum::{Json, Router};
use std::future::Future;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};

/// The total timeout of [`fetch_status`].
const FETCH_TIMEOUT: Duration = Duration::from_secs(2);
/// The most bytes that [`fetch_status`] reads.
const ANSWER_BYTES_MAX: u64 = 64 << 10;

/// Why there is nothing to show.
type Refusal = (StatusCode, &'static str);

const STOPPING: Refusal = (StatusCode::SERVICE_UNAVAILABLE, "the node is stopping\n");

/// The sources of the page.
#[derive(Clone)]
pub(crate) struct StatusPage {
    pub(crate) host: Arc<ServerHost>,
    pub(crate) shown: Arc<Shown>,
}

/// Serves the page on `listener` until `stopped` resolves.
pub(crate) async fn serve(listener: TcpListener, page: StatusPage, stopped: impl Future<Output = ()> + Send + 'static) {
    let router = Router::new()
        .route("/status", get(status))
        .route("/health", get(health))
        .route("/metrics", get(metrics))
        .with_state(page);
    if let Err(error) = axum::serve(listener, router).with_graceful_shutdown(stopped).await {
        tracing::warn!("the status page failed: {error}");
    }
}

async fn status(State(page): State<StatusPage>) -> Result<Json<NodeStatus>, Refusal> {
    page.host.reporter.ask().await.map(Json).ok_or(STOPPING)
}

async fn health(State(page): State<StatusPage>) -> Result<&'static str, Refusal> {
    let refused = |why| Err((StatusCode::SERVICE_UNAVAILABLE, why));
    match page.host.reporter.ask().await {
        Some(status) if status.is_removed() => refused("this node was removed from the cluster\n"),
        Some(_) if page.host.draining.has_begun() => Err(STOPPING),
        Some(_) if page.host.certificates.in_use().has_expired() => refused(crate::certificates::EXPIRED),
        Some(status) if status.leader.is_some() => Ok("ok\n"),
        Some(_) => refused("no leader is known\n"),
        None => Err(STOPPING),
    }
}

async fn metrics(State(page): State<StatusPage>) -> Result<MetricsPage, Refusal> {
    metrics_page(&page.host, &page.shown).await.ok_or(STOPPING)
}

/// Reads the status of the node whose page is at `address`; `None` if it does not answer.
pub async fn fetch_status(address: SocketAddr) -> Option<NodeStatus> {
    let fetch = async {
        let mut stream = TcpStream::connect(address).await.ok()?;
        stream.write_all(b"GET /status HTTP/1.0\r\nHost: localhost\r\n\r\n").await.ok()?;
        let mut answer = Vec::new();
        stream.take(ANSWER_BYTES_MAX).read_to_end(&mut answer).await.ok()?;
        let body_at = answer.windows(4).position(|window| window == b"\r\n\r\n")? + 4;
        serde_json::from_slice(&answer[body_at..]).ok()
    };
    tokio::time::timeout(FETCH_TIMEOUT, fetch).await.ok().flatten()
}
