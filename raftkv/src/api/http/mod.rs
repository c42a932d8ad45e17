//! The HTTPS API: REST for `curl` and for programs without a client library
//! (`docs/decisions/0011-http-api.md`).
//!
//! | module | contents |
//! |---|---|
//! | this module | the router and the shared state |
//! | `connection`, `limits` | accepting connections, and the limits on them |
//! | `access`, `health_checks` | authentication, and the limit on requests that need none |
//! | `parameters`, `body`, `stream` | query parameters, and request and response bodies |
//! | `routes::keys` | `/v1/kv/KEY` |
//! | `routes::{ranges, watches, transactions, sessions, leases, times}` | the other routes under `/v1/` |
//! | `routes::{node, cluster, health}` | `/raft/…`, `/livez`, `/readyz` |
//! | `routes::usage` | `/raft/top`, `/v1/folders` |
//! | `routes::{metrics, etcd_json}` | `/metrics`; etcd's JSON gateway under `/v3/` |
//! | `dashboard` | the dashboard at `/` |
//! | `problem` | errors |

mod access;
mod body;
pub(crate) mod connection;
mod dashboard;
mod health_checks;
mod limits;
mod parameters;
mod problem;
pub(crate) mod routes;
mod stream;

use crate::api::diagnostics::Diagnostics;
use crate::api::etcd::{
    EtcdApi, JsonCalls, health_service, is_call, unknown_service, with_current_prefix, with_deadline,
};
use crate::config::{ApiConfig, Configuration};
use crate::maintenance::Downloads;
use crate::service::caller::Caller;
use crate::service::pipeline::Pipeline;
use access::{Connection, Refusal};
use axum::Router;
use axum::extract::Request;
use axum::http::{HeaderMap, HeaderName, Method, StatusCode, Uri, header};
use axum::middleware::from_fn_with_state;
use axum::response::{IntoResponse, Response};
use axum::routing::{get, post};
use connection::listener::Handler;
use connection::refusals::RefusalLog;
use connection::unread;
use futures_util::future::{BoxFuture, FutureExt};
use problem::Problem;
use raft::Changed;
use routes::cluster;
use routes::etcd_json;
use routes::health;
use routes::keys;
use routes::leases;
use routes::metrics;
use routes::node;
use routes::ranges;
use routes::sessions;
use routes::times;
use routes::transactions;
use routes::usage;
use routes::watches;
use std::sync::Arc;
use tokio::sync::watch;
use tower::Service as _;
use transport::Credentials;

pub(crate) use connection::listener::{ApiListener, ClientRules};
pub(crate) use routes::metrics::{MetricsPage, metrics_page};

/// State that the routes share.
pub(crate) struct HttpApi {
    caller: Arc<Caller>,
    settings: ApiConfig,
    refusals: RefusalLog,
    /// Role, term and leader of this node.
    role: watch::Receiver<Option<Changed>>,
    diagnostics: Arc<Diagnostics>,
    for_etcd: EtcdApi,
    etcd_json: JsonCalls,
}

impl HttpApi {
    pub(crate) fn new(
        config: &Configuration,
        settings: ApiConfig,
        pipeline: Pipeline,
        credentials: Credentials,
        role: watch::Receiver<Option<Changed>>,
        downloads: Arc<Downloads>,
        diagnostics: Arc<Diagnostics>,
    ) -> HttpApi {
        let caller = Arc::new(Caller::new(pipeline, credentials, role.clone()));
        let for_etcd = EtcdApi::new(config, settings.clone(), caller.clone(), role.clone(), downloads, &diagnostics);
        HttpApi {
            diagnostics,
            caller,
            settings,
            refusals: RefusalLog::default(),
            etcd_json: JsonCalls::new(for_etcd.clone()),
            for_etcd,
            role,
        }
    }

    /// Returns the handler for all requests. gRPC calls to etcd's services bypass the router,
    /// because its layers would cost more than the calls themselves.
    pub(crate) fn handler(self) -> Handler {
        let api = Arc::new(self);
        let router = HttpApi::router(api.clone());
        Arc::new(move |connection, request| {
            with_deadline(with_current_prefix(unread::read_unread(request)), |request| {
                if is_call(&request) {
                    Box::pin(api.clone().serve_call(connection, request))
                } else {
                    route(&router, connection, request)
                }
            })
        })
    }

    async fn serve_call(self: Arc<Self>, connection: Arc<Connection>, request: Request) -> Response {
        let (head, body) = request.into_parts();
        match self.admit(&connection, &head).await {
            Ok(client) => {
                self.for_etcd.serve(client, connection.priority.clone(), Request::from_parts(head, body)).await
            }
            Err(Refusal::Etcd(why)) => {
                let source = connection.client.source.clone();
                Box::pin(self.for_etcd.refuse(why, source, Request::from_parts(head, body))).await
            }
            Err(refusal @ Refusal::Problem(_)) => refusal.answer(&head),
        }
    }

    fn router(api: Arc<HttpApi>) -> Router {
        let health_service = health_service().route_layer(from_fn_with_state(api.clone(), health_checks::limit));
        let for_all = api.for_etcd.open_routes().merge(health_service);
        let for_clients = Router::new()
            .route("/raft/status", get(node::status))
            .route("/raft/members", get(cluster::members))
            .route("/raft/health", get(health::verdict))
            .route("/raft/history", get(health::history))
            .route("/raft/settings", get(cluster::settings))
            .route("/raft/top", get(usage::top))
            .route("/v1/folders", get(usage::folders))
            .route("/raft/log", get(cluster::log))
            .route("/raft/events", get(node::events))
            .route("/raft/propose", post(transactions::propose))
            .route("/metrics", get(metrics::metrics))
            .route("/v1/kv/{*key}", get(keys::get).put(keys::put).delete(keys::delete))
            .route("/v1/range", get(ranges::range))
            .route("/v1/times", get(times::times))
            .route("/v1/txn", post(transactions::transact))
            .route("/v1/watch", get(watches::watch))
            .route("/v1/leases", get(leases::list))
            .route("/v1/leases/{id}", get(leases::show))
            .route("/v1/sessions", post(sessions::open))
            .route("/v3/{*path}", post(etcd_json::call))
            .layer(from_fn_with_state(api.clone(), access::for_clients_only));
        Router::new()
            .route("/livez", get(node::is_alive))
            .route("/readyz", get(node::is_ready))
            .route("/", get(dashboard::page))
            .route("/assets/{version}/{name}", get(dashboard::file))
            .route("/openapi.json", get(openapi))
            .merge(for_all.with_state(()))
            .merge(for_clients)
            .fallback(no_such_route)
            .method_not_allowed_fallback(wrong_method)
            .with_state(api)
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
    if let Some(answer) = unknown_service(uri.path(), &headers) {
        return answer;
    }
    let detail = format!("there is nothing at {}; docs/http.md lists the routes", uri.path());
    Problem::new(StatusCode::NOT_FOUND, "no_such_route", detail).into_response()
}

async fn wrong_method(method: Method, uri: Uri) -> Problem {
    let detail = format!("{} does not support {method}; docs/http.md lists the routes", uri.path());
    Problem::new(StatusCode::METHOD_NOT_ALLOWED, "wrong_method", detail)
}
