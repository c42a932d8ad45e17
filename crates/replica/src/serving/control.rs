//! Executes the requests about alarms, settings, quotas and the migration from etcd (`crates/protocol/proto/control.proto`).
//! The gate has checked the sender's permission on a current state, and the state machine checks it again, except for
//! a change of the settings.

use super::access::Permissions;
use super::access_change::copy_password;
use super::records;
use super::requests::{Asked, control_reply, outcome_refused};
use super::runtime::Runtime;
use super::service::{Service, ServiceHost, write_refused};
use crate::consensus::driver::{Input, SettingsEdit, SettingsRefusal, WriteOutcome, WriteRefusal, WriteRequest};
use crate::serving::refusal::Refusal;
use bytes::Bytes;
use futures_channel::oneshot;
use protocol::proto::client::ErrorCode;
use protocol::proto::control as wire;
use protocol::proto::control::request::Kind;
use protocol::settings::{PRIORITY_MAX, QUOTA_SUBJECT_BYTES_MAX, Setting};
use raft::NodeId;
use storage::payload::{EncodedCommand, QuotaKind, password_id};
use storage::state::{Engine, OWN_KEYS, Outcome, StateReader};

const _: () = assert!(
    QuotaKind::BYTES.0 == wire::QuotaKind::Bytes as u8
        && QuotaKind::KEYS.0 == wire::QuotaKind::Keys as u8
        && QuotaKind::LEASES.0 == wire::QuotaKind::Leases as u8
);

/// Executes a request on this node, which must be the leader unless the request only reads.
///
/// # Errors
/// When the request is invalid, or was not applied.
pub async fn execute(
    service: &Service<impl ServiceHost + Runtime>,
    sender: &Permissions,
    request: &Kind,
) -> Result<wire::Reply, Refusal> {
    let host = &**service.host();
    let reply = |succeeded, index| control_reply(&host.state().reader(), succeeded, index);
    if let Some(edit) = settings_edit(request)? {
        return change_settings(host, edit).await;
    } else if let Kind::CopyPassword(password) = request {
        return copy_password(host, sender, password).await;
    } else if let Kind::ChangeRecord(change) = request {
        return Ok(reply(records::change(host, sender, change).await?, 0));
    } else if let Kind::ListRecords(prefix) = request {
        return Ok(wire::Reply { records: records::list(host, prefix).await?.into_iter().collect(), ..reply(true, 0) });
    }
    let reader = host.state().reader();
    let Some(command) = service.limits().control(request)? else {
        return Ok(if matches!(request, Kind::ShowNotes(_)) {
            with_notes(reply(true, 0), &reader)
        } else {
            reply(true, 0)
        });
    };
    // Whoever can write such a key in etcd could otherwise create a token for any user.
    if reader.access().reserves_own_keys() && copied_pairs(request).iter().any(|pair| OWN_KEYS.contains(&pair.key)) {
        let cause =
            "keys under .raftkv/ can be migrated only in format 9; upgrade all members, or delete the keys in etcd";
        return Err(Refusal::new(ErrorCode::Invalid, cause));
    }
    // A member's own request has no user.
    let command = if sender.user().is_some() { sender.sign(&reader, command)? } else { command };
    let WriteOutcome { index, outcome, .. } = submit(host, command).await?;
    let succeeded = matches!(
        outcome,
        Outcome::AlarmSet | Outcome::CertificatesRevoked | Outcome::Migrated | Outcome::HistoryMaintained
    );
    Ok(reply(succeeded, index.0))
}

fn copied_pairs(request: &Kind) -> &[wire::Pair] {
    use wire::step::Kind::{Copy, CopyChanges, Finish, Replay, ReplayInCopy, StartCopy, UpdateLeases};
    let Kind::Step(wire::Step { kind: Some(step), .. }) = request else { return &[] };
    match step {
        Copy(copy) => &copy.pairs,
        Replay(replay) | ReplayInCopy(replay) | CopyChanges(replay) => &replay.changes,
        StartCopy(_) | UpdateLeases(_) | Finish(_) => &[],
    }
}

/// Proposes a command without a session, and fails if the state machine does not accept its sender or is restricted.
pub(super) async fn submit(host: &impl ServiceHost, command: EncodedCommand) -> Result<WriteOutcome, Refusal> {
    let applied = write(host, command).await.map_err(|refusal| refused(host, &refusal))?;
    let is_refused = matches!(
        applied.outcome,
        Outcome::Revoked(_)
            | Outcome::Denied(_)
            | Outcome::UserMissing
            | Outcome::Restricted(_)
            | Outcome::LeasesFull { .. }
    );
    if is_refused { Err(outcome_refused(&applied.outcome, Asked::Access).into()) } else { Ok(applied) }
}

/// Returns the change that a request asks for, if the request is about the settings.
fn settings_edit(request: &Kind) -> Result<Option<SettingsEdit>, Refusal> {
    let invalid = |cause: String| Refusal::new(ErrorCode::Invalid, cause);
    if let Kind::ChangePriority(wire::PriorityChange { member, priority }) = *request {
        if priority > PRIORITY_MAX {
            return Err(invalid(format!("the priority {priority} is out of range; use 0 to {PRIORITY_MAX}")));
        }
        return Ok(Some(SettingsEdit::Priority(NodeId(member), priority)));
    }
    if let Kind::ChangeQuotas(wire::Quotas { quotas }) = request {
        return Ok(Some(SettingsEdit::Quotas(quotas.iter().map(quota_edit).collect::<Result<_, _>>()?)));
    }
    let Kind::ChangeSetting(wire::SettingChange { id, value }) = *request else { return Ok(None) };
    let unknown = || Refusal::new(ErrorCode::Unsupported, "the leader's version does not have this setting");
    let setting = Setting::from_id(id).ok_or_else(unknown)?;
    setting.check(value.unwrap_or(setting.default_value())).map_err(invalid)?;
    Ok(Some(value.map_or(SettingsEdit::Unset(setting), |value| SettingsEdit::Set(setting, value))))
}

fn quota_edit(quota: &wire::Quota) -> Result<(QuotaKind, Bytes, Option<u64>), Refusal> {
    let invalid = |cause: String| Err(Refusal::new(ErrorCode::Invalid, cause));
    let (kind, subject) = (quota.kind(), &quota.subject);
    if kind == wire::QuotaKind::Unknown {
        return Err(Refusal::new(ErrorCode::Unsupported, "the leader's version does not have this kind of quota"));
    }
    if subject.len() > QUOTA_SUBJECT_BYTES_MAX {
        return invalid(format!("the prefix or the name of a quota can have at most {QUOTA_SUBJECT_BYTES_MAX} bytes"));
    }
    if !kind.is_of_prefix() && !str::from_utf8(subject).is_ok_and(|name| !name.is_empty()) {
        return invalid("the name of the user is empty or not UTF-8".to_owned());
    }
    // Such a user could not even remove the quota.
    if quota.max == Some(0) && matches!(kind, wire::QuotaKind::Rate | wire::QuotaKind::Connections) {
        return invalid(format!("a quota on {} must be at least 1; to lock a user out, delete the user", kind.name()));
    }
    Ok((QuotaKind(kind as u8), subject.clone(), quota.max))
}

async fn change_settings(host: &impl ServiceHost, edit: SettingsEdit) -> Result<wire::Reply, Refusal> {
    let (sender, result) = oneshot::channel();
    // The client may have disconnected.
    host.submit(Input::ChangeSettings { edit, waiter: Box::new(|result| drop(sender.send(result))) });
    match result.await.unwrap_or(Err(SettingsRefusal::Write(WriteRefusal::Stopping))) {
        Ok(index) => Ok(control_reply(&host.state().reader(), true, index.0)),
        Err(SettingsRefusal::Invalid(cause)) => Err(Refusal::new(ErrorCode::Invalid, cause)),
        Err(busy @ SettingsRefusal::Busy) => Err(Refusal::new(ErrorCode::Unavailable, busy.to_string())),
        Err(SettingsRefusal::Write(refusal)) => Err(refused(host, &refusal)),
    }
}

/// Proposes a command that has no session.
pub(super) async fn write(host: &impl ServiceHost, command: EncodedCommand) -> Result<WriteOutcome, WriteRefusal> {
    let (sender, result) = oneshot::channel();
    // The client may have disconnected.
    host.submit(Input::Write(WriteRequest {
        command,
        source: None,
        waiter: Box::new(|result| drop(sender.send(result))),
    }));
    result.await.unwrap_or(Err(WriteRefusal::Stopping))
}

pub(super) fn refused(host: &impl ServiceHost, refusal: &WriteRefusal) -> Refusal {
    // The commands are idempotent, so the client can retry in these cases.
    if matches!(refusal, WriteRefusal::OutcomeUnknown | WriteRefusal::NotLeader { .. }) {
        return Refusal::new(ErrorCode::Unavailable, refusal.to_string());
    }
    write_refused(host, refusal)
}

fn with_notes(mut reply: wire::Reply, reader: &StateReader<impl Engine>) -> wire::Reply {
    for (name, value) in reader.restrictions().notes.iter() {
        reply.notes.insert(String::from_utf8_lossy(name).into_owned(), value.clone());
    }
    for (name, user) in reader.access().users() {
        reply.password_ids.extend(user.password.as_ref().map(|hash| (name.to_owned(), password_id(hash).get())));
    }
    reply
}
