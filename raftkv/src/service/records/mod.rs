//! Records each request in the load, the metrics and the access log.
//!
//! A request is logged by the node to which the client is connected, because only that node always
//! knows the client's name.

mod details;
mod request_times;

pub(crate) use request_times::{RequestTimes, name_of};

use super::local_node::LocalNode;
use super::sharing::load::Tally;
use protocol::proto::client::{AccessRefusal, ErrorCode};
use protocol::sharing::Source;
use protocol::{Request, Response};
use replica::gate::Operation::{Delete, Get, Put, Transaction};
use replica::gate::{Api, Caller, Intent, Logged, Principal, RateClass, Record, Row};
use replica::serving::refusal::Refusal;
use request_times::Timing;
use serde_json::{Value, json};
use std::sync::Arc;

/// A request whose outcome is not known yet.
pub(crate) struct RequestRecord {
    node: Arc<LocalNode>,
    /// `None` unless the request comes from a client of this node.
    client: Option<Arc<Source>>,
    action: &'static str,
    /// `None` if only a denial is logged.
    details: Option<Box<Value>>,
    pub(super) tally: Option<Box<Tally>>,
    timing: Option<Timing>,
    /// Whether an error counts as that of a read or a write.
    is_measured: bool,
}

impl RequestRecord {
    pub(super) fn begin(node: &Arc<LocalNode>, caller: &Caller, intent: Intent<'_>, row: &Row) -> RequestRecord {
        let is_client = caller.api != Api::Forwarded && !matches!(caller.principal, Principal::Member(_));
        let client = caller.source.clone().filter(|_| is_client);
        let describe = || details::describe(intent, node.access_log.has_writes);
        let details = match row.logged {
            Logged::Denials => None,
            Logged::Notable => describe(),
            Logged::Always => describe().or(Some(json!({}))),
        };
        let is_write = matches!(intent, Intent::Request(request) if request.is_write());
        let is_timed =
            is_write || matches!(intent, Intent::Get(_) | Intent::Request(Request::Get(_) | Request::Transaction(_)));
        let payer = client.as_deref().filter(|_| row.rate != RateClass::Parts);
        RequestRecord {
            node: node.clone(),
            action: row.action,
            details: details.map(Box::new),
            tally: node.load.count(|| node.client_account(payer), intent),
            timing: is_timed.then(|| node.times.begin(is_write)).flatten(),
            is_measured: is_timed
                || matches!(intent, Intent::Request(_) | Intent::Route(Get | Put | Delete | Transaction)),
            client,
        }
    }

    fn fail(&self, refusal: &Refusal) {
        let code = refusal.code();
        if self.is_measured {
            self.node.times.count(code);
        }
        let Some(client) = &self.client else { return };
        let is_limit = matches!(refusal, Refusal::Overloaded | Refusal::Quota(_) | Refusal::Busy(_));
        if is_limit || matches!(code, ErrorCode::TooMany | ErrorCode::NoSpace) {
            self.node.load.note_limit(self.node.ledger.account(Some(client)), &refusal.to_string());
        }
        if code == ErrorCode::Permission {
            let (action, reason) = match (refusal, client.address()) {
                (Refusal::Coded(_), _) | (_, None) => (self.action, refusal.to_string()),
                (_, Some(address)) => ("authenticate", format!("{refusal} (from {address})")),
            };
            self.node.access_log.denied(client.name().map(Arc::as_ref), client.address(), action, &reason);
        // The client sends the request to the leader next.
        } else if code != ErrorCode::NotLeader {
            self.log(&name_of(code));
        }
    }

    fn log(&self, outcome: &str) {
        if let Some((client, details)) = self.client.as_ref().zip(self.details.as_ref()) {
            let user = client.name().map(Arc::as_ref);
            self.node.access_log.record(user, client.address(), self.action, outcome, details);
        }
    }
}

impl Record for RequestRecord {
    fn finish(&self, outcome: Result<Option<&Response>, &Refusal>) {
        let Ok(response) = outcome.inspect_err(|refusal| self.fail(refusal)) else { return };
        self.timing.iter().for_each(|timing| self.node.times.observe(timing));
        self.tally.iter().zip(response).for_each(|(tally, response)| tally.add_response(response));
        self.log(match response {
            Some(Response::Put(reply)) if !reply.succeeded => "condition_failed",
            Some(Response::Transaction(it)) if it.outcome.as_ref().is_some_and(|it| !it.succeeded) => {
                "condition_failed"
            }
            Some(Response::MemberChange(reply)) if reply.unsafe_reason.is_some() => "refused",
            Some(Response::AccessChange(reply)) if reply.refusal() != AccessRefusal::None => "refused",
            Some(_) | None => "ok",
        });
    }
}
