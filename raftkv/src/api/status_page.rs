//! The status page: read-only HTTP on loopback.
//!
//! `GET /status` returns [`NodeStatus`] as JSON. `GET /health` returns 200 while a write
//! through this node can succeed, and 503 with the reason otherwise. `GET /metrics` returns the same
//! metrics as the HTTPS port, for a collector on this machine.
//!
//! The status page has no TLS, so it must not accept writes, return stored values, or be reachable
//! from other machines. The configuration therefore accepts only loopback addresses for the page.

use super::http::access::may_be_rebound;
use crate::maintenance::Maintenance;
use crate::maintenance::diagnostics::{MetricsPage, metrics_page};
use crate::node::disk::descriptors::STATUS_CONNECTIONS_MAX;
use crate::node::status::NodeStatus;
use crate::service::gate::{Caller, Intent, Operation, ProbeTicket, Refusal};
use axum::body::{Body, to_bytes};
use axum::extract::State;
use axum::http::{HeaderMap, Request, StatusCode, header};
use axum::middleware::{Next, from_fn};
use axum::response::Response;
use axum::routing::get;
use axum::{Json, Router};
use hyper::client::conn::http1;
use hyper::service::service_fn;
use hyper_util::rt::{TokioExecutor, TokioIo};
use hyper_util::server::conn::auto;
use std::future::Future;
use std::net::SocketAddr;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;
use tokio::net::{TcpListener, TcpStream};
use tokio::task::JoinSet;
use tower::Service;

/// The total timeout of [`fetch_status`].
const FETCH_TIMEOUT: Duration = Duration::from_secs(2);
/// How long a connection may take to begin its request.
const SILENCE_MAX: Duration = Duration::from_secs(3);
/// How long a connection may last.
const CONNECTION_TIME_MAX: Duration = Duration::from_secs(30);
/// The pause after a failed `accept`.
const ACCEPT_PAUSE: Duration = Duration::from_millis(100);
/// The maximum number of bytes that [`fetch_status`] reads.
const RESPONSE_BYTES_MAX: usize = 64 << 10;

/// Serves the page on `listener` until `stopped` resolves.
pub(crate) async fn serve(
    listener: TcpListener,
    node: Arc<Maintenance>,
    stopped: impl Future<Output = ()> + Send + 'static,
) {
    let router = Router::new()
        .route("/status", get(status))
        .route("/metrics", get(metrics))
        .route_layer(from_fn(check_host))
        .route("/health", get(health))
        .with_state(node);
    let (mut connections, mut stopped) = (JoinSet::new(), pin!(stopped));
    loop {
        tokio::select! {
            biased;
            () = &mut stopped => return,
            Some(_) = connections.join_next() => {}
            // Additional clients wait in the kernel's backlog, where they use no file descriptor.
            accepted = listener.accept(), if connections.len() < STATUS_CONNECTIONS_MAX => match accepted {
                Ok((stream, _)) => drop(connections.spawn(serve_connection(stream, router.clone()))),
                Err(error) => {
                    tracing::warn!(%error, "the status page cannot accept a connection");
                    tokio::time::sleep(ACCEPT_PAUSE).await;
                }
            },
        }
    }
}

/// Serves a single request, so that idle connections cannot lock out other clients.
async fn serve_connection(stream: TcpStream, router: Router) {
    if tokio::time::timeout(SILENCE_MAX, stream.peek(&mut [0])).await.is_err() {
        return;
    }
    let service = service_fn(move |request| router.clone().call(request));
    let mut builder = auto::Builder::new(TokioExecutor::new());
    builder.http1().keep_alive(false);
    // A client that is too slow or disconnects needs no response.
    let _ = tokio::time::timeout(CONNECTION_TIME_MAX, builder.serve_connection(TokioIo::new(stream), service)).await;
}

/// A web page can reach loopback through a name of its own site. Probes may use any name, because they learn little.
async fn check_host(request: Request<Body>, next: Next) -> Result<Response, Failure> {
    let (head, body) = request.into_parts();
    if may_be_rebound(&head) {
        return Err((StatusCode::FORBIDDEN, "the host must be localhost or 127.0.0.1\n".to_owned()));
    }
    Ok(next.run(Request::from_parts(head, body)).await)
}

/// The status code and message of an error response.
type Failure = (StatusCode, String);

fn failure(refusal: Refusal) -> Failure {
    (StatusCode::SERVICE_UNAVAILABLE, format!("{refusal}\n"))
}

async fn status(State(node): State<Arc<Maintenance>>) -> Result<Json<NodeStatus>, Failure> {
    let ticket = node.gate.enter(Caller::local(), Intent::Route(Operation::Status)).await.map_err(failure)?;
    ticket.status().await.map(Json).map_err(failure)
}

async fn health(State(node): State<Arc<Maintenance>>) -> Result<&'static str, Failure> {
    let ticket: ProbeTicket =
        node.gate.enter(Caller::local(), Intent::Route(Operation::Probe)).await.map_err(failure)?.into();
    let restrictions = ticket.restrictions();
    if let Some(reason) = node.diagnostics.health.unfitness() {
        return Err((StatusCode::SERVICE_UNAVAILABLE, reason.to_owned()));
    }
    let reason = match ticket.status().await.map_err(failure)? {
        status if status.is_removed() => "this node was removed from the cluster\n".to_owned(),
        _ if node.gate.draining.has_begun() => return Err(failure(Refusal::Stopping)),
        _ if let Some(fault) = node.diagnostics.certificates.in_use().fault() => fault.to_owned(),
        status if status.leader.is_none() => "no leader is known\n".to_owned(),
        status if status.full => "the store is full: writes that add data are refused\n".to_owned(),
        _ if restrictions.is_migrating() || !restrictions.alarms.is_empty() => {
            "an alarm or a migration restricts writes; see raftkv-cli status\n".to_owned()
        }
        status => match node.diagnostics.health.obstacle(status.node) {
            Some(obstacle) => format!("{obstacle}\n"),
            None => return Ok("ok\n"),
        },
    };
    Err((StatusCode::SERVICE_UNAVAILABLE, reason))
}

async fn metrics(State(node): State<Arc<Maintenance>>, headers: HeaderMap) -> Result<MetricsPage, Failure> {
    let ticket = node.gate.enter(Caller::local(), Intent::Route(Operation::Metrics)).await.map_err(failure)?;
    metrics_page(&node.diagnostics, &ticket, headers).await.map_err(failure)
}

/// Fetches the status from the status page at `address`. Returns `None` if the node does not
/// respond.
pub async fn fetch_status(address: SocketAddr) -> Option<NodeStatus> {
    let fetch = async {
        let stream = TokioIo::new(TcpStream::connect(address).await.ok()?);
        let (mut sender, connection) = http1::handshake(stream).await.ok()?;
        let exchange = async move {
            let request = Request::get("/status").header(header::HOST, "localhost").body(Body::empty()).ok()?;
            let body = Body::new(sender.send_request(request).await.ok()?.into_body());
            serde_json::from_slice(&to_bytes(body, RESPONSE_BYTES_MAX).await.ok()?).ok()
        };
        // The connection ends when the exchange has dropped the sender.
        tokio::join!(exchange, connection).0
    };
    tokio::time::timeout(FETCH_TIMEOUT, fetch).await.ok().flatten()
}
