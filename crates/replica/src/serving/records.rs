//! Reads and changes the records: tokens, invitations and pending changes of the membership
//! (`docs/decisions/0048-credentials.md`).

use super::access::{Permissions, unnamed};
use super::control::submit;
use super::refusal::Refusal;
use super::runtime::Runtime;
use super::service::{ServiceHost, read_failed};
use bytes::Bytes;
use protocol::proto::client::ErrorCode;
use protocol::proto::control as wire;
use std::collections::BTreeMap;
use storage::payload::RecordChange;
use storage::state::Outcome;

/// Returns the values of the records whose names begin with `prefix`, as far as this node knows them.
///
/// # Errors
/// When the state cannot be read.
pub async fn list(host: &(impl ServiceHost + Runtime), prefix: &str) -> Result<BTreeMap<String, Bytes>, Refusal> {
    let reader = host.state().reader();
    let found = if reader.access().reserves_own_keys() {
        let prefix = prefix.to_owned();
        host.blocking(move || reader.records(&prefix)).await
    } else {
        reader.records(prefix)
    };
    Ok(found.map_err(|cause| read_failed(host, cause))?)
}

/// Writes or removes a record, and returns whether it had the expected value. This node must be the leader.
///
/// # Errors
/// When the sender lacks the role `root`, or when the change was not applied.
pub async fn change(
    host: &impl ServiceHost,
    sender: &Permissions,
    change: &wire::RecordChange,
) -> Result<bool, Refusal> {
    let wire::RecordChange { name, value, expected, ttl_ms } = change;
    if name.is_empty() || [value, expected].into_iter().flatten().any(Bytes::is_empty) || *ttl_ms == Some(0) {
        return Err(Refusal::new(ErrorCode::Invalid, "the name, a value or the time to live of a record is empty"));
    }
    let change = RecordChange { name, value: value.as_deref(), expected: expected.as_deref(), ttl_ms: *ttl_ms };
    let user = sender.user().ok_or_else(unnamed)?;
    let command = host.state().reader().access().change_record(change, user, sender.credential());
    let outcome = submit(host, command).await?.outcome;
    if outcome == Outcome::RecordsFull {
        let message = "the cluster has reached its limit on tokens; revoke some with `raftkv-cli token revoke`";
        return Err(Refusal::new(ErrorCode::TooMany, message));
    }
    Ok(!matches!(outcome, Outcome::ConditionFailed { .. }))
}
