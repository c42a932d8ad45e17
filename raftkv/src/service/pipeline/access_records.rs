//! Describes requests for the access log.
//!
//! A request is logged by the node to which the client is connected, because only that node always
//! knows the client's name.

use super::Sender;
use crate::node::access_log::AccessLog;
use crate::service::pipeline::request_times::name_of;
use crate::service::sharing::accounts::note_refusal;
use crate::service::sharing::load::Tally;
use protocol::internal::Source;
use protocol::internal::formats::key_field;
use replica::internal::access::Requester;
use replica::internal::service::{Answer, Interest};
use serde_json::{Value, json};
use std::net::SocketAddr;
use std::sync::Arc;
use storage::state::OWN_KEYS;
use transport::proto::client as wire;
use transport::{Request, Response};
use wire::ErrorCode;
use wire::access_change_request::Change;

/// The maximum number of writes that are listed for one branch of a transaction.
const WRITES_MAX: usize = 128;

/// A request whose outcome may have to be logged.
pub(crate) struct PendingRecord {
    log: Arc<AccessLog>,
    user: Option<String>,
    address: Option<SocketAddr>,
    action: &'static str,
    /// `None` if only a denial is logged.
    details: Option<Value>,
}

impl PendingRecord {
    /// Returns `None` if no outcome of this request is logged.
    pub(crate) fn of(
        log: &Arc<AccessLog>,
        is_guarded: bool,
        sender: Sender<'_>,
        request: &Request,
    ) -> Option<Box<PendingRecord>> {
        let (action, details) = describe(request, log.has_writes);
        PendingRecord::new(log, is_guarded, sender, action, details)
    }

    pub(crate) fn new(
        log: &Arc<AccessLog>,
        is_guarded: bool,
        sender: Sender<'_>,
        action: &'static str,
        details: Option<Value>,
    ) -> Option<Box<PendingRecord>> {
        let user = match sender.requester {
            Requester::User(name) => Some(name),
            Requester::Unnamed => None,
            Requester::Node => return None,
        };
        let record = |details| PendingRecord {
            log: log.clone(),
            user: user.map(str::to_owned),
            address: sender.address(),
            action,
            details,
        };
        (is_guarded || details.is_some()).then(|| Box::new(record(details)))
    }

    pub(crate) fn finish(&self, response: &Response) {
        #[expect(clippy::wildcard_enum_match_arm, reason = "every other response reports a success")]
        let outcome = match response {
            Response::Error(error) => return self.fail(error),
            Response::Put(reply) if !reply.succeeded => "condition_failed",
            Response::Transaction(reply) if reply.outcome.as_ref().is_some_and(|it| !it.succeeded) => {
                "condition_failed"
            }
            Response::MemberChange(reply) if reply.unsafe_reason.is_some() => "refused",
            Response::AccessChange(reply) if reply.refusal() != wire::AccessRefusal::None => "refused",
            _ => "ok",
        };
        self.record(outcome);
    }

    pub(crate) fn finish_with<T>(&self, result: &Result<T, Box<wire::Error>>) {
        match result {
            Ok(_) => self.record("ok"),
            Err(error) => self.fail(error),
        }
    }

    fn fail(&self, error: &wire::Error) {
        if error.code() == ErrorCode::Permission {
            self.log.denied(self.user.as_deref(), self.address, self.action, &error.message);
        // The client sends the request to the leader next.
        } else if error.code() != ErrorCode::NotLeader {
            self.record(&name_of(error.code()));
        }
    }

    fn record(&self, outcome: &str) {
        if let Some(details) = &self.details {
            self.log.record(self.user.as_deref(), self.address, self.action, outcome, details);
        }
    }
}

/// Logs and counts the outcome of a request when its response is sent.
pub(super) struct Logged<A>(pub(super) A, pub(super) Option<Box<PendingRecord>>, pub(super) Option<Box<Tally>>);

impl<A: Answer> Logged<A> {
    fn record(self, response: &Response) -> A {
        if let Some(record) = self.1 {
            record.finish(response);
        }
        if let Some(tally) = self.2 {
            tally.add_response(response);
        }
        if let Response::Error(error) = response {
            note_refusal(self.0.source().as_ref(), error);
        }
        self.0
    }
}

impl<A: Answer> Answer for Logged<A> {
    fn send(self, response: Response) {
        self.record(&response).send(response);
    }

    fn send_holding(self, response: Response, until_encoded: Box<dyn Send>, until_sent: Box<dyn Send>) {
        self.record(&response).send_holding(response, until_encoded, until_sent);
    }

    fn interest(&self) -> Interest {
        self.0.interest()
    }

    fn source(&self) -> Option<Arc<Source>> {
        self.0.source()
    }
}

/// Returns the name of the action, and its details if it is logged whatever its outcome is.
fn describe(request: &Request, has_writes: bool) -> (&'static str, Option<Value>) {
    match request {
        Request::Put(put) => ("put", (has_writes || is_own(&put.key)).then(|| key(&put.key))),
        Request::Delete(delete) => {
            ("delete", delete.range.as_ref().filter(|it| has_writes || is_notable(it)).map(range))
        }
        Request::Transaction(txn) => {
            let is_logged =
                |it: &&wire::Transaction| if has_writes { request.is_write() } else { has_notable_write(it) };
            ("transaction", txn.transaction.as_ref().filter(is_logged).map(transaction))
        }
        Request::LeaseRevoke(lease) => ("revoke_lease", has_writes.then(|| json!({ "lease": lease.id.to_string() }))),
        Request::Compact(compact) => ("compact", Some(json!({ "revision": compact.revision }))),
        Request::LeaderTransfer(transfer) => ("transfer_leader", Some(json!({ "member": transfer.target }))),
        Request::MemberChange(change) => {
            let edits = || change.edits.iter().filter_map(|edit| edit.kind.as_ref()).map(member_edit);
            ("change_members", (!change.dry_run).then(|| json!({ "edits": edits().collect::<Value>() })))
        }
        Request::AccessChange(request) => match request.change.as_ref().map(access_change) {
            Some((action, details)) => (action, Some(details)),
            None => ("change_access", None),
        },
        Request::Get(_) => ("get", None),
        Request::LeaseGrant(_) | Request::LeaseKeepAlive(_) | Request::LeaseShow(_) | Request::LeaseList(_) => {
            ("lease", None)
        }
        Request::SessionOpen(_) | Request::SessionClose(_) => ("session", None),
        Request::Status(_) | Request::NodeConfig(_) | Request::AccessShow(_) => ("show", None),
    }
}

/// The cluster's own keys hold tokens and invitations, so their changes are always logged.
fn is_own(key: &[u8]) -> bool {
    key.starts_with(OWN_KEYS.start)
}

/// The delete of a range is always logged too, so that an operator can see who has made a large mistake.
fn is_notable(deleted: &wire::KeyRange) -> bool {
    storage::internal::KeyRange { start: &deleted.start, end: deleted.end.as_deref() }.single_key().is_none_or(is_own)
}

fn has_notable_write(transaction: &wire::Transaction) -> bool {
    use wire::operation::Kind;
    let operations = transaction.success.iter().chain(&transaction.failure);
    operations.filter_map(|operation| operation.kind.as_ref()).any(|kind| match kind {
        Kind::Put(put) => is_own(&put.key),
        Kind::Delete(delete) => delete.range.as_ref().is_some_and(is_notable),
        Kind::Transaction(inner) => has_notable_write(inner),
        Kind::Range(_) => false,
    })
}

fn key(key: &[u8]) -> Value {
    let (name, text) = key_field(key);
    json!({ name: text })
}

fn range(range: &wire::KeyRange) -> Value {
    let bounds = storage::internal::KeyRange { start: &range.start, end: range.end.as_deref() };
    bounds.single_key().map_or_else(|| json!({ "from": key(bounds.start), "to": bounds.end.map(key) }), key)
}

fn transaction(transaction: &wire::Transaction) -> Value {
    use wire::operation::Kind;
    let write = |operation: &wire::Operation| match operation.kind.as_ref()? {
        Kind::Put(put) => Some(json!({ "put": key(&put.key) })),
        Kind::Delete(delete) => Some(json!({ "delete": delete.range.as_ref().map(range) })),
        Kind::Transaction(inner) => Some(json!({ "transaction": self::transaction(inner) })),
        Kind::Range(_) => None,
    };
    let writes = |branch: &[wire::Operation]| branch.iter().filter_map(write).take(WRITES_MAX).collect::<Value>();
    json!({ "success": writes(&transaction.success), "failure": writes(&transaction.failure) })
}

fn member_edit(edit: &wire::member_edit::Kind) -> Value {
    use wire::member_edit::Kind;
    match edit {
        Kind::Add(new) => json!({ "add": new.name, "peer": new.peer_address, "client": new.client_address }),
        Kind::Update(new) => json!({ "update": new.id, "peer": new.peer_address, "client": new.client_address }),
        Kind::Promote(id) => json!({ "promote": id }),
        Kind::Demote(id) => json!({ "demote": id }),
        Kind::Remove(id) => json!({ "remove": id }),
    }
}

fn access_change(change: &Change) -> (&'static str, Value) {
    let permission = |granted: &wire::RolePermission| {
        let wire::Permission { range: keys, read, write } = granted.permission.clone().unwrap_or_default();
        json!({ "role": granted.role, "keys": keys.as_ref().map(range), "read": read, "write": write })
    };
    match change {
        Change::AddUser(user) => ("add_user", json!({ "name": user.name, "roles": user.roles })),
        Change::DeleteUser(name) => ("delete_user", json!({ "name": name })),
        Change::SetPassword(password) => ("set_password", json!({ "name": password.user })),
        Change::GrantRole(grant) => ("grant_role", json!({ "name": grant.user, "role": grant.role })),
        Change::RevokeRole(grant) => ("revoke_role", json!({ "name": grant.user, "role": grant.role })),
        Change::AddRole(role) => ("add_role", json!({ "role": role })),
        Change::DeleteRole(role) => ("delete_role", json!({ "role": role })),
        Change::GrantPermission(granted) => ("grant_permission", permission(granted)),
        Change::RevokePermission(granted) => ("revoke_permission", permission(granted)),
        Change::Enable(_) => ("enable_access_control", json!({})),
        Change::Disable(_) => ("disable_access_control", json!({})),
    }
}
