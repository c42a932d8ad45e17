//! Executes the requests about alarms, settings, quotas and the migration from etcd (`crates/protocol/proto/control.proto`).
//! The gate has checked the sender's permission on a current state.

pub use super::access_change::copy_password;

use super::requests::control_reply;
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
use storage::payload::{EncodedCommand, QuotaKind};
use storage::state::{Engine, Outcome, StateReader};
use xxhash_rust::xxh3::xxh3_64;

const _: () = assert!(
    QuotaKind::BYTES.0 == wire::QuotaKind::Bytes as u8
        && QuotaKind::KEYS.0 == wire::QuotaKind::Keys as u8
        && QuotaKind::LEASES.0 == wire::QuotaKind::Leases as u8
);

/// Executes a request on this node, which must be the leader unless the request only reads.
///
/// # Errors
/// When the request is invalid, or was not applied.
pub async fn execute(service: &Service<impl ServiceHost>, request: &Kind) -> Result<wire::Reply, Refusal> {
    let host = service.host();
    if let Some(edit) = settings_edit(request)? {
        return change_settings(&**host, edit).await;
    }
    let Some(command) = service.limits().control(request)? else {
        let reader = host.state().reader();
        let reply = control_reply(&reader, true, 0);
        return Ok(if matches!(request, Kind::ShowNotes(_)) { with_notes(reply, &reader) } else { reply });
    };
    match write(&**host, command).await {
        Ok(WriteOutcome { index, outcome, .. }) => {
            let succeeded = matches!(
                outcome,
                Outcome::AlarmSet | Outcome::CertificatesRevoked | Outcome::Migrated | Outcome::HistoryMaintained
            );
            Ok(control_reply(&host.state().reader(), succeeded, index.0))
        }
        Err(refusal) => Err(refused(&**host, &refusal)),
    }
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

/// Proposes a command that has neither a session nor a user.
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
    // Each stored hash has a random salt, which the ID does not reveal.
    for (name, user) in reader.access().users() {
        reply.password_ids.extend(user.password.as_ref().map(|hash| (name.to_owned(), xxh3_64(hash.as_bytes()))));
    }
    reply
}
