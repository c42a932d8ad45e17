//! etcd's v3 API over gRPC, served on the HTTPS port.
//!
//! Clients expect exactly the responses that etcd gives, and even match on error messages. This
//! front end therefore translates between etcd's messages and those of the
//! [service](replica::internal::service), and performs the same checks as etcd's own front end
//! (`docs/decisions/0012-etcd-api.md`).
//!
//! | module | contents |
//! |---|---|
//! | this module | the state that the services share, and the response header |
//! | `grpc` | limits on calls, and routing to the services |
//! | `errors` | etcd's error codes and messages |
//! | `call`, `leader` | executing one request, and the deadline of a call; calls that require a leader |
//! | `kv` | the `KV` service |
//! | `watch` | the `Watch` service |
//! | `lease` | the `Lease` service |
//! | `cluster`, `maintenance` | members and their state |
//! | `auth` | users and roles |
//! | `concurrency` | locks and elections, built on the other services |
//! | `json` | the same calls as JSON |
//! | `metrics` | the metrics of gRPC calls |
//! | `health` | `/health` and `/version` |

mod auth;
mod call;
mod cluster;
pub(crate) mod concurrency;
mod errors;
mod grpc;
mod health;
mod json;
mod kv;
mod leader;
mod lease;
mod maintenance;
mod metrics;
mod watch;

pub(super) use call::deadline::with_deadline;
pub(super) use errors::{invalid_auth_token, user_empty};
pub(super) use grpc::{
    SMALL_BYTES_MAX, has_request_stream, hold_slot, is_call, is_grpc, may_stay_unread, unknown_service,
};
pub(super) use health::health_service;
pub(super) use json::{JSON_PREFIX, JsonAnswer, JsonCalls, refused, with_current_prefix};
pub(crate) use metrics::GrpcMetrics;
pub(super) use watch::priority::WatchPriority;

use crate::api::diagnostics::Diagnostics;
use crate::config::{ApiConfig, Configuration};
use crate::maintenance::Downloads;
use crate::node::certificates::Certificates;
use crate::service::caller::{ApiClient, Caller};
use crate::service::health::Health;
use crate::service::local_node::LocalNode;
use axum::Router;
use axum::http::{HeaderMap, header};
use etcd_api::etcdserverpb::ResponseHeader;
use grpc::CallLimits;
use kv::page_counts::PageCounts;
use raft::Changed;
use std::ops::Deref;
use std::sync::Arc;
use tokio::sync::watch as channel;
use xxhash_rust::xxh3::xxh3_64;

/// The API version, for clients that check it before they use a feature.
const API_VERSION: &str = "3.7.4";
/// The same version in the forms that etcd reports for the cluster and for its storage.
const CLUSTER_VERSION: &str = "3.7";
const STORAGE_VERSION: &str = "3.7.0";
/// The default of `node.etcd_progress_interval_ms`. etcd's is ten minutes, which is too long for
/// the lists of Kubernetes.
const PROGRESS_INTERVAL_MS: u64 = 5_000;

/// State that the services share.
pub(crate) struct Shared {
    caller: Arc<Caller>,
    /// Role, term and leader of this node.
    role: channel::Receiver<Option<Changed>>,
    cluster_id: u64,
    member_id: u64,
    /// The port of this API, if it differs from the port for native clients.
    api_port: Option<u16>,
    /// The port that this node takes over from etcd.
    port_after_migration: Option<u16>,
    downloads: Arc<Downloads>,
    health: Arc<Health>,
    certificates: Arc<Certificates>,
    metrics: Option<Arc<GrpcMetrics>>,
    limits: CallLimits,
    /// The maximum number of comparisons in a transaction, and of operations in each branch. A
    /// nested transaction shares this limit with the transactions that enclose it.
    operations_max: usize,
    progress_interval_ms: u64,
    page_counts: PageCounts,
}

/// The services, for one client.
#[derive(Clone)]
pub(crate) struct EtcdApi {
    shared: Arc<Shared>,
    client: ApiClient,
    /// Shared by all calls on the client's connection.
    priority: Arc<WatchPriority>,
}

impl Deref for EtcdApi {
    type Target = Shared;

    fn deref(&self) -> &Shared {
        &self.shared
    }
}

impl EtcdApi {
    pub(crate) fn new(
        config: &Configuration,
        api: ApiConfig,
        caller: Arc<Caller>,
        role: channel::Receiver<Option<Changed>>,
        downloads: Arc<Downloads>,
        diagnostics: &Diagnostics,
    ) -> EtcdApi {
        let (node, memory) = (&config.node, &diagnostics.pipeline.node().memory);
        let shared = Shared {
            caller,
            role,
            // Zero would mean that there is no cluster.
            cluster_id: xxh3_64(config.cluster.id.as_bytes()).max(1),
            member_id: node.id,
            api_port: node.listen_api.map(|api| api.port()).filter(|port| *port != config.listen_client().port()),
            port_after_migration: api.listen_after_migration.map(|address| address.port()),
            downloads,
            health: diagnostics.health.clone(),
            certificates: diagnostics.certificates.clone(),
            metrics: diagnostics.grpc.clone(),
            limits: CallLimits::new(config.etcd_request_bytes_max(), memory.requests.clone(), memory.responses.clone()),
            operations_max: api.etcd_operations_max() as usize,
            progress_interval_ms: node.etcd_progress_interval_ms.unwrap_or(PROGRESS_INTERVAL_MS),
            page_counts: PageCounts::default(),
        };
        EtcdApi { shared: Arc::new(shared), client: ApiClient::default(), priority: Arc::default() }
    }

    /// The routes that need no certificate.
    pub(crate) fn open_routes(&self) -> Router {
        health::router(Arc::new(self.clone()))
    }

    fn node(&self) -> &Arc<LocalNode> {
        self.caller.node()
    }

    /// Returns the response header for this revision.
    fn header(&self, revision: u64) -> ResponseHeader {
        ResponseHeader {
            cluster_id: self.cluster_id,
            member_id: self.member_id,
            revision: signed(revision),
            raft_term: self.role.borrow().map_or(0, |changed| changed.term.0),
        }
    }

    /// Returns the header for a response that does not depend on a revision.
    fn newest_header(&self) -> ResponseHeader {
        self.header(self.node().shared.reader().revision())
    }
}

/// The paths of logins, which need no certificate.
pub(super) const LOGIN_PATHS: [&str; 2] = ["/etcdserverpb.Auth/Authenticate", "/v3/auth/authenticate"];
/// The paths at which a client asks whether it has to log in.
pub(super) const AUTH_STATUS_PATHS: [&str; 2] = ["/etcdserverpb.Auth/AuthStatus", "/v3/auth/status"];

/// The token of a client that has logged in with a password. Libraries send it under either name,
/// with or without a scheme.
pub(super) fn login_token<'h>(path: &str, headers: &'h HeaderMap) -> Option<&'h str> {
    if !is_grpc(headers) && !path.starts_with(JSON_PREFIX) {
        return None;
    }
    let value = headers.get("token").or_else(|| headers.get(header::AUTHORIZATION))?.to_str().ok()?;
    let token = value.split_once(' ').map_or(value, |(_scheme, token)| token.trim());
    // The value may instead be a bearer token from `raftkv-cli token create`.
    pki::token::parse(token).is_none().then_some(token)
}

/// Converts a number to etcd's signed type. raftkv's numbers stay below 2^63.
fn signed(number: u64) -> i64 {
    i64::try_from(number).unwrap_or(i64::MAX)
}
