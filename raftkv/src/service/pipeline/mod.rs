//! The steps through which the requests of all APIs pass (`docs/decisions/0029-request-path.md`).
//!
//! | step | where it happens |
//! |---|---|
//! | identify the caller | The API turns a certificate or a token into a [`Requester`]. The request's [`Answer`] knows its connection. |
//! | check permissions | The service checks reads, and the state machine checks writes when it applies them. |
//! | admit | The caller's account checks its rate, the driver admits writes, and `scans` admits scans. |
//! | execute | The service does this. `service/caller` first forwards a write that needs the leader. |
//! | record | `access_records` writes the access log, and `request_times` keeps the metrics. |
//!
//! The steps that affect a guarantee are in `replica`, so that the simulator runs them.

pub(crate) mod access_records;
pub(crate) mod request_times;
pub(crate) mod scans;
pub(crate) mod watches;

use super::host::ServerHost;
use super::local_node::LocalNode;
use super::sharing::accounts::note_refusal;
use super::sharing::load::{Tally, Traffic};
use crate::node::access_log::AccessLog;
use access_records::{Logged, PendingRecord};
use protocol::internal::Source;
use replica::internal::access::Requester;
use replica::internal::requests::Refused;
use replica::internal::service::{Answer, Service};
use replica::internal::shares::Holder;
use request_times::RequestTimes;
use std::net::SocketAddr;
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

/// The identity whose permissions a request has, and the connection on which it has arrived.
#[derive(Clone, Copy)]
pub(crate) struct Sender<'a> {
    pub(crate) requester: Requester<'a>,
    pub(crate) source: Option<&'a Arc<Source>>,
}

impl Sender<'_> {
    /// This node itself.
    pub(crate) const NODE: Sender<'static> = Sender { requester: Requester::Node, source: None };

    pub(crate) fn address(self) -> Option<SocketAddr> {
        self.source?.address()
    }

    /// Returns the caller that a shared limit counts.
    pub(crate) fn holder(self) -> Holder {
        Holder::of(self.source.map(Arc::as_ref))
    }
}

/// The entrance for requests. Clones share the limits and the records.
#[derive(Clone)]
pub(crate) struct Pipeline {
    service: Arc<Service<ServerHost>>,
    node: Arc<LocalNode>,
    access_log: Arc<AccessLog>,
    times: Arc<RequestTimes>,
}

impl Pipeline {
    pub(crate) fn new(service: Service<ServerHost>, node: Arc<LocalNode>, access_log: Arc<AccessLog>) -> Pipeline {
        Pipeline { service: Arc::new(service), node, access_log, times: Arc::new(RequestTimes::new()) }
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
    pub(crate) fn submit(&self, origin: Origin, sender: Sender<'_>, request: Request, answer: impl Answer) {
        let record = match origin {
            Origin::Client => PendingRecord::of(&self.access_log, self.node.shared.is_guarded(), sender, &request),
            Origin::Member => None,
        };
        let (tally, admitted) = self.admit(sender, &request);
        let answer = Logged(answer, record, tally);
        if let Err(refused) = admitted {
            self.times.count(&refused);
            answer.send(Response::Error(*refused));
        } else if is_timed(&request) {
            let answer = self.times.measure(answer, request.is_write(), true);
            self.service.call(sender.requester, request, answer);
        } else {
            self.service.call(sender.requester, request, answer);
        }
    }

    /// Like [`submit`](Pipeline::submit), for gets that have arrived together.
    pub(crate) fn submit_gets(
        &self,
        origin: Origin,
        sender: Sender<'_>,
        gets: impl Iterator<Item = (wire::GetRequest, impl Answer)>,
    ) {
        let may_be_denied = matches!(origin, Origin::Client) && self.node.shared.is_guarded();
        let rate = self.node.accounts.rate_of(sender.source);
        let admitted = gets.filter_map(|(request, answer)| {
            let record = PendingRecord::new(&self.access_log, may_be_denied, sender, "get", None);
            let tally = self.node.load.count(sender.source, || Traffic::of_read(&request.key));
            let answer = self.times.measure(Logged(answer, record, tally), false, true);
            if let Some(Err(refused)) = rate.map(|rate| rate.charge(|| false)) {
                answer.send(Response::Error(*refused));
                return None;
            }
            Some((request, answer))
        });
        self.service.gets(sender.requester, admitted);
    }

    /// Counts a request, and checks the rate of its user. Requests that keep or release a lease or a
    /// session, or that find the leader, are free.
    fn admit(&self, sender: Sender<'_>, request: &Request) -> (Option<Box<Tally>>, Result<(), Refused>) {
        let is_free = matches!(
            request,
            Request::LeaseKeepAlive(_) | Request::LeaseRevoke(_) | Request::SessionClose(_) | Request::Status(_)
        );
        let tally = self.node.load.count(sender.source, || Traffic::of(request));
        (tally, if is_free { Ok(()) } else { self.node.accounts.charge(sender.source, || only_deletes(request)) })
    }

    /// Records the final outcome of a request that `execute` may [attempt](Pipeline::attempt) several
    /// times, or forward to the leader.
    pub(super) async fn record<F: Future<Output = Response>>(
        &self,
        sender: Sender<'_>,
        request: Request,
        execute: impl FnOnce(Request) -> F,
    ) -> Response {
        let record = PendingRecord::of(&self.access_log, self.node.shared.is_guarded(), sender, &request);
        let (tally, admitted) = self.admit(sender, &request);
        let response = match admitted {
            Ok(()) => execute(request).await,
            Err(refused) => Response::Error(*refused),
        };
        if let Some(record) = record {
            record.finish(&response);
        }
        if let Some(tally) = tally {
            tally.add_response(&response);
        }
        if let Response::Error(error) = &response {
            self.times.count(error);
            note_refusal(sender.source, error);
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
        sender: Sender<'_>,
        may: impl FnOnce(&Access, &str) -> Result<(), Denied>,
    ) -> Result<(), Refused> {
        self.service.check_recovered()?;
        let permissions = self.service.permissions(sender.requester);
        permissions
            .check(&self.node.shared.reader(), may)
            .inspect_err(|error| self.log_if_denied(permissions.user(), sender.address(), "call", error))
    }

    /// Records an error in the access log if it is a denial.
    pub(crate) fn log_if_denied(
        &self,
        user: Option<&str>,
        address: Option<SocketAddr>,
        action: &str,
        error: &wire::Error,
    ) {
        if error.code() == ErrorCode::Permission {
            self.access_log.denied(user, address, action, &error.message);
        }
    }
}

/// Whether the time of a request is recorded.
fn is_timed(request: &Request) -> bool {
    matches!(request, Request::Get(_) | Request::Transaction(_)) || request.is_write()
}

/// Whether a request is a delete, or a transaction that deletes one range if its comparisons hold.
fn only_deletes(request: &Request) -> bool {
    let Request::Transaction(wire::TransactionRequest { transaction: Some(transaction), .. }) = request else {
        return matches!(request, Request::Delete(_));
    };
    transaction.failure.is_empty()
        && matches!(transaction.success[..], [wire::Operation { kind: Some(wire::operation::Kind::Delete(_)) }])
}
