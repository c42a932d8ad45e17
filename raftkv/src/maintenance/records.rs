//! Describes maintenance requests for the access log.

use protocol::internal::control::request::Kind as Control;
use protocol::internal::control::{Quota, cut_over, step};
use protocol::internal::settings::Setting;
use serde_json::{Value, json};
use transport::proto::admin::{audit_request, request::Kind};

/// Returns the name of the action, and its details if it is logged whatever its outcome is.
pub(super) fn of_admin(request: Option<&Kind>) -> (&'static str, Option<Value>) {
    let audit = if let Some(Kind::Audit(audit)) = request { audit.kind.as_ref() } else { None };
    let action = match (request, audit) {
        (Some(Kind::Order(_)), _) => "change_node_certificates",
        (Some(Kind::OpenSnapshot(_)), _) => "save_snapshot",
        (_, Some(audit_request::Kind::Enable(_))) => "enable_audit",
        (_, Some(audit_request::Kind::Disable(_))) => "disable_audit",
        _ => return ("maintain", None),
    };
    (action, Some(json!({})))
}

/// Like [`of_admin`], for a request of `control.proto`.
pub(super) fn of_control(request: &Control) -> (&'static str, Option<Value>) {
    match request {
        Control::RaiseAlarm(alarm) => ("raise_alarm", Some(json!({ "alarm": alarm.kind }))),
        Control::DisarmAlarm(alarm) => ("disarm_alarm", Some(json!({ "alarm": alarm.kind }))),
        Control::Revoke(revocation) => ("revoke_certificates", Some(json!({ "subject": revocation.subject }))),
        Control::ChangeSetting(change) => {
            let setting = Setting::from_id(change.id);
            let value = setting.zip(change.value).map(|(setting, value)| setting.show(value));
            let action = if change.value.is_some() { "set_setting" } else { "unset_setting" };
            (action, Some(json!({ "setting": setting.map(Setting::name), "value": value })))
        }
        Control::ChangePriority(change) => {
            ("set_priority", Some(json!({ "member": change.member, "priority": change.priority })))
        }
        Control::ChangeQuotas(change) => {
            let describe = |quota: &Quota| json!({ "subject": String::from_utf8_lossy(&quota.subject), "limit": quota.kind().name(), "max": quota.max });
            ("change_quotas", Some(json!({ "quotas": change.quotas.iter().map(describe).collect::<Value>() })))
        }
        Control::ForgetResponses(_) => ("purge", Some(json!({}))),
        Control::Claim(_) => ("start_migration", Some(json!({}))),
        Control::Step(it) if matches!(it.kind, Some(step::Kind::Finish(_))) => ("finish_migration", Some(json!({}))),
        Control::CutOver(request) => {
            let mut details = json!({ "attempt": request.attempt });
            let action = match request.kind {
                Some(cut_over::Kind::Begin(_)) => "begin_cut_over",
                Some(cut_over::Kind::Abandon(_)) => "abandon_cut_over",
                Some(cut_over::Kind::Open(accepts_loss)) => {
                    details["accepts_data_loss"] = accepts_loss.into();
                    "finish_migration"
                }
                Some(cut_over::Kind::Seal(_) | cut_over::Kind::ReleaseLeases(_) | cut_over::Kind::HoldLeases(_))
                | None => return ("maintain", None),
            };
            (action, Some(details))
        }
        Control::Step(_)
        | Control::Settings(_)
        | Control::Show(_)
        | Control::ChangeNotes(_)
        | Control::ShowNotes(_) => ("maintain", None),
    }
}
