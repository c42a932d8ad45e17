//! etcd's v3 API over gRPC, served on the HTTPS port.
//!
//! Clients expect exactly the responses that etcd gives, and even match on error messages. This
//! front end therefore translates between etcd's messages and those of the
//! [service](replica::serving::service), and performs the same checks as etcd's own front end
//! (`docs/decisions/0012-etcd-api.md`).
//!
//! | module | contents |
//! |---|---|
//! | this module | the state that the services share, and the response header |
//! | `methods`, `grpc` | the table of methods; the limits on calls, and their messages |
//! | `errors` | etcd's error codes and messages |
//! | `call` | executing one request, and the deadline of a call; calls that require a leader |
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
pub(super) mod health;
mod json;
mod kv;

mod lease;
mod maintenance;
mod methods;
mod metrics;
mod watch;

use crate::service::gate::{Gate, Ticket};
pub(super) use call::deadline::with_deadline;
pub(super) use errors::status_of;
use futures_util::stream::BoxStream;
pub(super) use grpc::{has_request_stream, hold_slot, is_grpc, keep, may_stay_unread, unknown_method};
pub(super) use json::{JsonAnswer, JsonCalls, refused, with_current_prefix};
pub(super) use methods::Method;
pub(crate) use metrics::GrpcMetrics;
use protocol::sharing::Source;

use crate::config::Configuration;
use crate::maintenance::diagnostics::Diagnostics;
use crate::maintenance::{Downloads, Maintenance};
use axum::http::{HeaderMap, header};
use etcd_api::etcdserverpb::ResponseHeader;
use kv::page_counts::PageCounts;
use std::ops::Deref;
use std::sync::Arc;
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
pub(crate) struct EtcdService {
    gate: Arc<Gate>,
    cluster_id: u64,
    member_id: u64,
    /// The port for native clients.
    native_port: u16,
    downloads: Arc<Downloads>,
    diagnostics: Arc<Diagnostics>,
    metrics: Option<Arc<GrpcMetrics>>,
    request_bytes_max: usize,
    /// The maximum number of comparisons in a transaction, and of operations in each branch. A
    /// nested transaction shares this limit with the transactions that enclose it.
    operations_max: usize,
    progress_interval_ms: u64,
    page_counts: PageCounts,
}

/// What the calls on one connection have in common.
pub(crate) struct ClientLink {
    pub(super) source: Arc<Source>,
    pub(super) is_plaintext: bool,
}

/// The services, for one call that has passed the gate.
#[derive(Clone)]
pub(crate) struct EtcdApi {
    shared: Arc<EtcdService>,
    ticket: Ticket,
    is_plaintext: bool,
    /// Whether the client wants an error while this member has no leader.
    needs_leader: bool,
}

/// The responses of a streaming method.
type Messages<M> = BoxStream<'static, Result<M, tonic::Status>>;

impl Deref for EtcdApi {
    type Target = EtcdService;

    fn deref(&self) -> &EtcdService {
        &self.shared
    }
}

impl EtcdService {
    pub(crate) fn new(
        config: &Configuration,
        gate: Arc<Gate>,
        tasks: &Maintenance,
        grpc: Option<Arc<GrpcMetrics>>,
    ) -> Self {
        let Configuration { node, api, .. } = config;
        EtcdService {
            // Zero would mean that there is no cluster.
            cluster_id: xxh3_64(config.cluster.id.as_bytes()).max(1),
            member_id: node.id,
            native_port: config.listen_client().port(),
            downloads: tasks.downloads.clone(),
            diagnostics: tasks.diagnostics.clone(),
            metrics: grpc,
            request_bytes_max: usize::try_from(config.etcd_request_bytes_max()).expect("it is at most 32 MiB, checked"),
            operations_max: api.etcd_operations_max() as usize,
            progress_interval_ms: node.etcd_progress_interval_ms.unwrap_or(PROGRESS_INTERVAL_MS),
            page_counts: PageCounts::default(),
            gate,
        }
    }
}

impl EtcdApi {
    /// Returns the response header for this revision.
    fn header(&self, revision: u64) -> ResponseHeader {
        ResponseHeader {
            cluster_id: self.cluster_id,
            member_id: self.member_id,
            revision: signed(revision),
            raft_term: self.gate.role.borrow().map_or(0, |changed| changed.term.0),
        }
    }

    /// Returns the header for a response that does not depend on a revision.
    fn newest_header(&self) -> ResponseHeader {
        self.header(self.ticket.state().reader().revision())
    }
}

/// The token of a client that has logged in with a password. Libraries send it under either name,
/// with or without a scheme.
pub(super) fn login_token(headers: &HeaderMap) -> Option<&str> {
    let value = headers.get("token").or_else(|| headers.get(header::AUTHORIZATION))?.to_str().ok()?;
    let token = value.split_once(' ').map_or(value, |(_scheme, token)| token.trim());
    // The value may instead be a bearer token from `raftkv-cli token create`.
    pki::token::parse(token).is_none().then_some(token)
}

/// Converts a number to etcd's signed type. raftkv's numbers stay below 2^63.
fn signed(number: u64) -> i64 {
    i64::try_from(number).unwrap_or(i64::MAX)
}
