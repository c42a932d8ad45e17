//! Describes requests for the access log.

use pki::token::TokenRow;
use protocol::Request;
use protocol::formats::key_field;
use protocol::proto::client as wire;
use protocol::proto::control::request::Kind as Control;
use protocol::proto::control::{Quota, cut_over};
use protocol::proto::operations::request::Kind as Operate;
use protocol::settings::Setting;
use replica::gate::Intent;
use serde_json::{Value, json};
use wire::access_change_request::Change;

/// The maximum number of writes that are listed for one branch of a transaction.
const WRITES_MAX: usize = 128;

/// Returns the details of a request, if it has any that are notable. `has_writes` makes every write notable.
#[expect(clippy::wildcard_enum_match_arm, reason = "the table of operations decides what is logged")]
pub(super) fn describe(intent: Intent<'_>, has_writes: bool) -> Option<Value> {
    Some(match intent {
        Intent::Request(Request::Put(put)) if has_writes => key(&put.key),
        Intent::Request(Request::Delete(it)) => range(it.range.as_ref().filter(|it| has_writes || is_notable(it))?),
        Intent::Request(Request::Transaction(it)) => {
            transaction(it.transaction.as_ref().filter(|it| has_writes || has_notable_write(it))?)
        }
        Intent::Request(Request::LeaseRevoke(lease)) if has_writes => json!({ "lease": lease.id.to_string() }),
        Intent::Request(Request::Compact(compact)) => json!({ "revision": compact.revision }),
        Intent::Request(Request::LeaderTransfer(transfer)) => json!({ "member": transfer.target }),
        Intent::Request(Request::MemberChange(change)) if !change.dry_run => {
            json!({ "edits": change.edits.iter().filter_map(|it| it.kind.as_ref()).map(member_edit).collect::<Value>() })
        }
        Intent::Request(Request::AccessChange(request)) => access_change(request.change.as_ref()?),
        Intent::Control(Control::RaiseAlarm(alarm) | Control::DisarmAlarm(alarm)) => json!({ "alarm": alarm.kind }),
        Intent::Control(Control::CopyPassword(password)) => json!({ "name": password.user }),
        Intent::Control(Control::ChangeRecord(change)) => {
            let token = change.value.as_ref().and_then(|value| serde_json::from_slice::<TokenRow>(value).ok());
            json!({ "record": change.name, "name": token.map(|token| token.name) })
        }
        Intent::Control(Control::Revoke(revocation)) => json!({ "subject": revocation.subject }),
        Intent::Control(Control::ChangeSetting(change)) => {
            let setting = Setting::from_id(change.id);
            let value = setting.zip(change.value).map(|(setting, value)| setting.show(value));
            json!({ "setting": setting.map(Setting::name), "value": value })
        }
        Intent::Control(Control::ChangePriority(it)) => json!({ "member": it.member, "priority": it.priority }),
        Intent::Control(Control::ChangeQuotas(it)) => {
            json!({ "quotas": Value::from_iter(it.quotas.iter().map(quota)) })
        }
        Intent::Control(Control::CutOver(request)) => match request.kind {
            Some(cut_over::Kind::Open(accepts)) => json!({ "attempt": request.attempt, "accepts_data_loss": accepts }),
            _ => json!({ "attempt": request.attempt }),
        },
        Intent::Operate(Operate::LogLevel(it)) => {
            json!({ "level": it.filter.as_ref()?, "duration_ms": it.duration_ms })
        }
        _ => return None,
    })
}

fn quota(quota: &Quota) -> Value {
    json!({ "subject": String::from_utf8_lossy(&quota.subject), "limit": quota.kind().name(), "max": quota.max })
}

/// The delete of a range is always logged, so that an operator can see who has made a large mistake.
fn is_notable(deleted: &wire::KeyRange) -> bool {
    storage::payload::KeyRange { start: &deleted.start, end: deleted.end.as_deref() }.single_key().is_none()
}

fn has_notable_write(transaction: &wire::Transaction) -> bool {
    use wire::operation::Kind;
    let operations = transaction.success.iter().chain(&transaction.failure);
    operations.filter_map(|operation| operation.kind.as_ref()).any(|kind| match kind {
        Kind::Delete(delete) => delete.range.as_ref().is_some_and(is_notable),
        Kind::Transaction(inner) => has_notable_write(inner),
        Kind::Put(_) | Kind::Range(_) => false,
    })
}

fn key(key: &[u8]) -> Value {
    let (name, text) = key_field(key);
    json!({ name: text })
}

fn range(range: &wire::KeyRange) -> Value {
    let bounds = storage::payload::KeyRange { start: &range.start, end: range.end.as_deref() };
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

fn access_change(change: &Change) -> Value {
    match change {
        Change::AddUser(user) => json!({ "name": user.name, "roles": user.roles }),
        Change::DeleteUser(name) | Change::SetPassword(wire::Password { user: name, .. }) => json!({ "name": name }),
        Change::GrantRole(grant) | Change::RevokeRole(grant) => json!({ "name": grant.user, "role": grant.role }),
        Change::AddRole(role) | Change::DeleteRole(role) => json!({ "role": role }),
        Change::GrantPermission(granted) | Change::RevokePermission(granted) => {
            let wire::Permission { range: keys, read, write } = granted.permission.clone().unwrap_or_default();
            json!({ "role": granted.role, "keys": keys.as_ref().map(range), "read": read, "write": write })
        }
        Change::Enable(_) | Change::Disable(_) => json!({}),
    }
}
