//! The HTTPS API: REST for `curl` and for programs without a client library
//! (`docs/decisions/0011-http-api.md`).
//!
//! | module | contents |
//! |---|---|
//! | this module | the router and the shared state |
//! | `connection`, `limits` | accepting connections, and the limits on them |
//! | `access` | authentication |
//! | `parameters`, `body`, `stream` | query parameters, and request and response bodies |
//! | `routes::keys` | `/v1/kv/KEY` |
//! | `routes::{ranges, watches, transactions, sessions, leases, times}` | the other routes under `/v1/` |
//! | `routes::{node, cluster, health}` | `/raft/…`, `/livez`, `/readyz`, `/metrics` |
//! | `routes::usage` | `/raft/top`, `/v1/folders` |
//! | `routes::etcd_json` | etcd's JSON gateway under `/v3/` |
//! | `dashboard` | the dashboard at `/` |
//! | `problem` | errors |

pub(super) mod access;
mod body;
pub(crate) mod connection;
mod dashboard;
mod limits;
mod parameters;
mod problem;
pub(crate) mod routes;
mod stream;

use crate::api::etcd::{self, EtcdService, GrpcMetrics, JsonCalls, hold_slot, with_current_prefix, with_deadline};
use crate::config::{ApiConfig, Configuration};
use crate::maintenance::Maintenance;
use crate::maintenance::diagnostics::Diagnostics;
use crate::service::gate::{Api, Gate, Operation, ProbeTicket, Ticket};
use access::Connection;
use axum::Router;
use axum::extract::{Extension, FromRequestParts, Request, State};
use axum::http::request::Parts;
use axum::http::{HeaderMap, HeaderName, Method, StatusCode, Uri, header};
use axum::middleware::{Next, from_fn_with_state};
use axum::response::{IntoResponse, Response};
use axum::routing::{MethodRouter, delete, get, post, put};
use connection::listener::Handler;
use connection::refusals::RefusalLog;
use connection::unread;
use futures_util::future::{BoxFuture, FutureExt};
use problem::Problem;
use routes::{cluster, etcd_json, health, keys, leases, node, ranges, sessions, times, transactions, usage, watches};
use std::convert::Infallible;
use std::sync::Arc;
use tower::Service as _;

pub(crate) use connection::listener::{ApiListener, ClientRules};

/// State that the routes share.
pub(crate) struct HttpApi {
    gate: Arc<Gate>,
    settings: ApiConfig,
    refusals: RefusalLog,
    diagnostics: Arc<Diagnostics>,
    etcd: Arc<EtcdService>,
    etcd_json: JsonCalls,
}

impl HttpApi {
    pub(crate) fn new(
        config: &Configuration,
        gate: Arc<Gate>,
        tasks: &Maintenance,
        grpc: Option<Arc<GrpcMetrics>>,
    ) -> HttpApi {
        let etcd = Arc::new(EtcdService::new(config, gate.clone(), tasks, grpc));
        let etcd_json = JsonCalls::new(etcd.clone());
        let diagnostics = tasks.diagnostics.clone();
        HttpApi { gate, settings: config.api.clone(), refusals: RefusalLog::default(), diagnostics, etcd, etcd_json }
    }

    /// Returns the handler for all requests. gRPC calls to etcd's services bypass the router,
    /// because its layers would cost more than the calls themselves.
    pub(crate) fn handler(self) -> Handler {
        let api = Arc::new(self);
        let router = HttpApi::router(api.clone());
        Arc::new(move |connection, request| {
            with_deadline(with_current_prefix(unread::read_unread(request)), |request| {
                if let Some(method) = etcd::Method::of_call(&request) {
                    Box::pin(api.clone().serve_call(method, connection, request))
                } else {
                    route(&router, connection, request)
                }
            })
        })
    }

    async fn serve_call(self: Arc<Self>, method: &etcd::Method, on: Arc<Connection>, request: Request) -> Response {
        let (head, body) = request.into_parts();
        let admit = || self.admit(&on, &head, Api::Grpc, method.operation);
        let token = self.lasting_token(&on, &head, method.operation);
        self.while_valid(token, self.etcd.serve(method, &on.link, &head, body, admit).await)
    }

    fn router(api: Arc<HttpApi>) -> Router {
        let routes: [(&str, Operation, MethodRouter<Arc<HttpApi>>); _] = [
            ("/livez", Operation::Probe, get(node::is_alive)),
            ("/readyz", Operation::Probe, get(node::is_ready)),
            ("/health", Operation::Probe, get(etcd::health::health).with_state(api.etcd.clone())),
            ("/version", Operation::Probe, get(etcd::health::version)),
            ("/", Operation::Probe, get(dashboard::page)),
            ("/assets/{version}/{name}", Operation::Probe, get(dashboard::file)),
            ("/openapi.json", Operation::Probe, get(openapi)),
            ("/metrics", Operation::Metrics, get(node::metrics)),
            ("/raft/status", Operation::Status, get(node::status)),
            ("/raft/members", Operation::Status, get(cluster::members)),
            ("/raft/health", Operation::Report, get(health::verdict)),
            ("/raft/history", Operation::Report, get(health::history)),
            ("/raft/settings", Operation::ShowSettings, get(cluster::settings)),
            ("/raft/top", Operation::MeasureLoad, get(usage::top)),
            ("/raft/log", Operation::ShowLog, get(cluster::log)),
            ("/raft/events", Operation::Events, get(node::events)),
            ("/raft/propose", Operation::Transaction, post(transactions::propose)),
            ("/v1/folders", Operation::Folders, get(usage::folders)),
            ("/v1/kv/{*key}", Operation::Get, get(keys::get)),
            ("/v1/kv/{*key}", Operation::Put, put(keys::put)),
            ("/v1/kv/{*key}", Operation::Delete, delete(keys::delete)),
            ("/v1/range", Operation::Scan, get(ranges::range)),
            ("/v1/times", Operation::Times, get(times::times)),
            ("/v1/txn", Operation::Transaction, post(transactions::transact)),
            ("/v1/watch", Operation::Watch, get(watches::watch)),
            ("/v1/leases", Operation::ListLeases, get(leases::list)),
            ("/v1/leases/{id}", Operation::ShowLease, get(leases::show)),
            ("/v1/sessions", Operation::OpenSession, post(sessions::open)),
        ];
        let gate = |operation| from_fn_with_state((api.clone(), operation), pass_gate);
        let mut router = etcd::health::service().route_layer(gate(Operation::HealthCheck)).with_state(());
        for (path, operation, route) in routes {
            router = router.route(path, route.route_layer(gate(operation)));
        }
        // The table of etcd's methods has the operations of these paths.
        router = router.route("/v3/{*path}", post(etcd_json::call));
        router.fallback(no_such_route).method_not_allowed_fallback(wrong_method).with_state(api)
    }
}

/// Middleware that gets the ticket of a route, and keeps it until the response ends.
async fn pass_gate(
    State((api, operation)): State<(Arc<HttpApi>, Operation)>,
    Extension(connection): Extension<Arc<Connection>>,
    request: Request,
    next: Next,
) -> Response {
    let (mut head, body) = request.into_parts();
    let token = api.lasting_token(&connection, &head, operation);
    let ticket = match api.admit(&connection, &head, Api::Http, operation).await {
        Ok(ticket) => ticket,
        Err(refusal) if etcd::is_grpc(&head.headers) => return etcd::status_of(refusal).into_http(),
        Err(refusal) => return Problem::from(refusal).into_response(),
    };
    if matches!(operation, Operation::Probe | Operation::HealthCheck) {
        head.extensions.insert(ProbeTicket::from(ticket.clone()));
    } else {
        head.extensions.insert(ticket.clone());
    }
    hold_slot(ticket, api.while_valid(token, next.run(Request::from_parts(head, body)).await))
}

impl<S: Sync> FromRequestParts<S> for Ticket {
    type Rejection = Infallible;

    async fn from_request_parts(head: &mut Parts, _: &S) -> Result<Ticket, Infallible> {
        Ok(head.extensions.remove().expect("every route but a probe gets this ticket at the gate"))
    }
}

fn route(router: &Router, connection: Arc<Connection>, mut request: Request) -> BoxFuture<'static, Response> {
    request.extensions_mut().insert(connection);
    router.clone().call(request).map(|Ok(answer)| answer).boxed()
}

/// Serves the OpenAPI description. `raftkv/tests/api/openapi.rs` checks it against the routes.
async fn openapi() -> ([(HeaderName, &'static str); 1], &'static str) {
    ([(header::CONTENT_TYPE, "application/json")], include_str!("openapi.json"))
}

async fn no_such_route(uri: Uri, headers: HeaderMap) -> Response {
    if let Some(answer) = etcd::unknown_method(uri.path(), &headers) {
        return answer;
    }
    let detail = format!("there is nothing at {}; docs/http.md lists the routes", uri.path());
    Problem::new(StatusCode::NOT_FOUND, "no_such_route", detail).into_response()
}

async fn wrong_method(method: Method, uri: Uri) -> Problem {
    let detail = format!("{} does not support {method}; docs/http.md lists the routes", uri.path());
    Problem::new(StatusCode::METHOD_NOT_ALLOWED, "wrong_method", detail)
}
