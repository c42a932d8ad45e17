//! The steps through which the requests of all APIs pass (`docs/decisions/0029-request-path.md`).
//!
//! | step | where it happens |
//! |---|---|
//! | identify the caller | The API turns a certificate or a token into a [`Requester`]. The request's [`Answer`] knows its connection. |
//! | check permissions | The service checks reads, and the state machine checks writes when it applies them. |
//! | admit | The driver admits writes, and `scans` admits scans. |
//! | execute | The service does this. `service/caller` first forwards a write that needs the leader. |
//! | record | `access_records` writes the access log, and `request_times` keeps the metrics. |
//!
//! The steps that affect a guarantee are in `replica`, so that the simulator runs them.

pub(crate) mod access_records;
pub(crate) mod request_times;
pub(crate) mod scans;
mod watches;

use super::host::ServerHost;
use super::local_node::LocalNode;
use crate::node::access_log::AccessLog;
use access_records::{Logged, PendingRecord};
use replica::internal::access::Requester;
use replica::internal::requests::Refused;
use replica::internal::service::{Answer, Service};
use request_times::RequestTimes;
use scans::ScanSlots;
use std::sync::Arc;
use storage::state::{Access, Denied};
use transport::proto::client as wire;
use transport::{Request, Response};
use wire::ErrorCode;

/// How a request has reached this node.
#[derive(Debug, Clone, Copy)]
pub(crate) enum Origin {
    /// Its client is connected to this node.
    Client,
    /// A member has forwarded it. That member writes the access log.
    Member,
}

/// The entrance for requests. Clones share the limits and the records.
#[derive(Clone)]
pub(crate) struct Pipeline {
    service: Arc<Service<ServerHost>>,
    node: Arc<LocalNode>,
    access_log: Arc<AccessLog>,
    times: Arc<RequestTimes>,
    scans: Arc<ScanSlots>,
}

impl Pipeline {
    pub(crate) fn new(service: Service<ServerHost>, node: Arc<LocalNode>, access_log: Arc<AccessLog>) -> Pipeline {
        Pipeline {
            service: Arc::new(service),
            node,
            access_log,
            times: Arc::new(RequestTimes::new()),
            scans: Arc::default(),
        }
    }

    /// Returns an entrance to the same node, at which one request may delete this many keys.
    pub(crate) fn with_delete_keys_max(&self, delete_keys_max: u32) -> Pipeline {
        Pipeline { service: Arc::new(self.service.with_delete_keys_max(delete_keys_max)), ..self.clone() }
    }

    pub(crate) fn service(&self) -> &Arc<Service<ServerHost>> {
        &self.service
    }

    pub(crate) fn node(&self) -> &Arc<LocalNode> {
        &self.node
    }

    pub(crate) fn access_log(&self) -> &Arc<AccessLog> {
        &self.access_log
    }

    pub(crate) fn times(&self) -> &RequestTimes {
        &self.times
    }

    /// Executes a request on this node, and records its outcome.
    pub(crate) fn submit(&self, origin: Origin, requester: Requester<'_>, request: Request, answer: impl Answer) {
        let record = match origin {
            Origin::Client => PendingRecord::of(&self.access_log, self.node.shared.is_guarded(), requester, &request),
            Origin::Member => None,
        };
        let answer = Logged(answer, record);
        if is_timed(&request) {
            let answer = self.times.measure(answer, request.is_write(), true);
            self.service.call(requester, request, answer);
        } else {
            self.service.call(requester, request, answer);
        }
    }

    /// Like [`submit`](Pipeline::submit), for gets that have arrived together.
    pub(crate) fn submit_gets(
        &self,
        origin: Origin,
        requester: Requester<'_>,
        gets: impl Iterator<Item = (wire::GetRequest, impl Answer)>,
    ) {
        let may_be_denied = matches!(origin, Origin::Client) && self.node.shared.is_guarded();
        let record = || PendingRecord::new(&self.access_log, may_be_denied, requester, "get", None);
        let recorded = |answer| self.times.measure(Logged(answer, record()), false, true);
        self.service.gets(requester, gets.map(|(request, answer)| (request, recorded(answer))));
    }

    /// Records the final outcome of a request that `execute` may [attempt](Pipeline::attempt) several
    /// times, or forward to the leader.
    pub(super) async fn record<F: Future<Output = Response>>(
        &self,
        requester: Requester<'_>,
        request: Request,
        execute: impl FnOnce(Request) -> F,
    ) -> Response {
        let record = PendingRecord::of(&self.access_log, self.node.shared.is_guarded(), requester, &request);
        let response = execute(request).await;
        if let Some(record) = record {
            record.finish(&response);
        }
        if let Response::Error(error) = &response {
            self.times.count(error);
        }
        response
    }

    /// Executes a request on this node, and records only the time that a success took. If `may_forward`
    /// is set, the driver of a follower may forward a write.
    pub(super) fn attempt(&self, requester: Requester<'_>, request: Request, answer: impl Answer, may_forward: bool) {
        if is_timed(&request) {
            let answer = self.times.measure(answer, request.is_write(), false);
            self.execute(requester, request, answer, may_forward);
        } else {
            self.execute(requester, request, answer, may_forward);
        }
    }

    fn execute(&self, requester: Requester<'_>, request: Request, answer: impl Answer, may_forward: bool) {
        if may_forward {
            self.service.call_or_forward(requester, request, answer);
        } else {
            self.service.call(requester, request, answer);
        }
    }

    /// Refuses a transaction with too many parts, before its API decodes them.
    pub(crate) fn check_transaction_parts(&self, parts: usize) -> Result<(), Refused> {
        self.service.limits().check_transaction_parts(parts).inspect_err(|error| self.times.count(error))
    }

    /// Checks the permissions for a request that its API executes itself.
    pub(crate) fn permit(
        &self,
        requester: Requester<'_>,
        may: impl FnOnce(&Access, &str) -> Result<(), Denied>,
    ) -> Result<(), Refused> {
        let sender = self.service.permissions(requester);
        sender
            .check(&self.node.shared.reader(), may)
            .inspect_err(|error| self.log_if_denied(sender.user(), "call", error))
    }

    /// Records an error in the access log if it is a denial.
    pub(crate) fn log_if_denied(&self, user: Option<&str>, action: &str, error: &wire::Error) {
        if error.code() == ErrorCode::Permission {
            self.access_log.denied(user, action, &error.message);
        }
    }
}

/// Whether the time of a request is recorded.
fn is_timed(request: &Request) -> bool {
    matches!(request, Request::Get(_) | Request::Transaction(_)) || request.is_write()
}
