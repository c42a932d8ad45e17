//! Finds the row of a request. The matches have no wildcard, so a request without a row does not compile.

use super::operations::{Currency, Operation, Permission, RateClass, Row, Slot};
use pki::{invitation, token};
use protocol::Request;
use protocol::proto::admin::{audit_request::Kind as Audit, request::Kind as Admin};
use protocol::proto::client::{self as wire, access_change_request::Change};
use protocol::proto::control::request::Kind as Control;
use protocol::proto::control::{cut_over, step};
use protocol::proto::operations::request::Kind as Operate;

/// What a caller asks for.
#[derive(Clone, Copy)]
#[expect(missing_docs, reason = "the variants are named after their requests")]
pub enum Intent<'a> {
    /// An HTTP route or an etcd call, before its request has been read.
    Route(Operation),
    Request(&'a Request),
    Get(&'a wire::GetRequest),
    Scan(&'a wire::ScanRequest),
    Watch(&'a wire::WatchRequest),
    Admin(&'a Admin),
    Control(&'a Control),
    Operate(&'a Operate),
}

impl Intent<'_> {
    /// Returns the rules for this request.
    #[must_use]
    pub fn row(self) -> Row {
        let Intent::Route(operation) = self else { return self.operation().row() };
        match operation.row() {
            // The rate and the slot wait until the request has been read, and its keys are known.
            row if row.permission == Permission::Roles && row.rate != RateClass::Parts => {
                Row { rate: RateClass::Parts, slot: Slot::Nothing, ..row }
            }
            // A follower forwards this call, and the leader does not see its credential.
            row if operation == Operation::ChangeMembers => Row { state: Currency::Current, ..row },
            row => row,
        }
    }

    pub(super) fn operation(self) -> Operation {
        match self {
            Intent::Route(operation) => operation,
            Intent::Request(request) => of_request(request),
            Intent::Get(_) => Operation::Get,
            Intent::Scan(_) => Operation::Scan,
            Intent::Watch(_) => Operation::Watch,
            Intent::Admin(request) => of_admin(request),
            Intent::Control(request) => of_control(request),
            Intent::Operate(request) => of_operation(request),
        }
    }

    /// Whether the request is a read that would not need a leader on a node that has recovered.
    pub(super) fn is_stale_read(self) -> bool {
        let level = match self {
            Intent::Get(get) | Intent::Request(Request::Get(get)) => get.level(),
            Intent::Request(Request::Transaction(transaction)) => transaction.level(),
            Intent::Scan(scan) => scan.level(),
            Intent::Watch(watch) => return watch.from_revision.is_some(),
            Intent::Operate(Operate::Times(times)) => return times.is_stale,
            Intent::Operate(request) => return matches!(request, Operate::Settings(_)),
            Intent::Route(_) | Intent::Request(_) | Intent::Admin(_) | Intent::Control(_) => return false,
        };
        level == wire::ReadLevel::Stale
    }
}

fn of_request(request: &Request) -> Operation {
    match request {
        Request::Get(_) => Operation::Get,
        Request::Put(_) => Operation::Put,
        Request::Delete(_) => Operation::Delete,
        Request::Transaction(_) if !request.is_write() => Operation::ReadTransaction,
        Request::Transaction(it) if it.transaction.as_ref().is_some_and(only_deletes) => Operation::ConditionalDelete,
        Request::Transaction(_) => Operation::Transaction,
        Request::LeaseGrant(_) => Operation::GrantLease,
        Request::LeaseKeepAlive(_) => Operation::RenewLease,
        Request::LeaseRevoke(_) => Operation::RevokeLease,
        Request::LeaseShow(_) => Operation::ShowLease,
        Request::LeaseList(_) => Operation::ListLeases,
        Request::SessionOpen(_) => Operation::OpenSession,
        Request::SessionClose(_) => Operation::CloseSession,
        Request::Compact(_) => Operation::Compact,
        Request::Status(_) => Operation::Status,
        Request::MemberChange(_) => Operation::ChangeMembers,
        Request::NodeConfig(_) => Operation::NodeConfig,
        Request::LeaderTransfer(_) => Operation::TransferLeader,
        Request::AccessShow(_) => Operation::ShowAccess,
        Request::AccessChange(request) => match request.change {
            Some(Change::AddUser(_)) => Operation::AddUser,
            Some(Change::DeleteUser(_)) => Operation::DeleteUser,
            Some(Change::SetPassword(_)) => Operation::SetPassword,
            Some(Change::GrantRole(_)) => Operation::GrantRole,
            Some(Change::RevokeRole(_)) => Operation::RevokeRole,
            Some(Change::AddRole(_)) => Operation::AddRole,
            Some(Change::DeleteRole(_)) => Operation::DeleteRole,
            Some(Change::GrantPermission(_)) => Operation::GrantPermission,
            Some(Change::RevokePermission(_)) => Operation::RevokePermission,
            Some(Change::Enable(_)) => Operation::EnableAccess,
            Some(Change::Disable(_)) => Operation::DisableAccess,
            // The service refuses a change that it does not know.
            None => Operation::ShowAccess,
        },
    }
}

/// Whether a transaction deletes one range if its comparisons hold.
fn only_deletes(transaction: &wire::Transaction) -> bool {
    transaction.failure.is_empty()
        && matches!(transaction.success[..], [wire::Operation { kind: Some(wire::operation::Kind::Delete(_)) }])
}

fn of_admin(request: &Admin) -> Operation {
    match request {
        Admin::Certificates(_) => Operation::ShowCertificates,
        Admin::Order(_) => Operation::OrderCertificates,
        Admin::Renew(_) => Operation::RenewCertificates,
        Admin::Issuer(_) => Operation::FetchIssuer,
        Admin::OpenSnapshot(options) if options.stale => Operation::OpenStaleSnapshot,
        Admin::OpenSnapshot(_) => Operation::OpenSnapshot,
        Admin::ReadSnapshot(_) => Operation::ReadSnapshot,
        Admin::CloseSnapshot(_) => Operation::CloseSnapshot,
        Admin::Hash(_) => Operation::CompareState,
        Admin::LogEnd(_) => Operation::LogEnd,
        Admin::Audit(request) => match request.kind {
            Some(Audit::KeySets(_) | Audit::Report(_) | Audit::Consistency(_)) | None => Operation::ReadAudit,
            Some(Audit::Attest(_)) => Operation::Attest,
            Some(Audit::Enable(_)) => Operation::EnableAudit,
            Some(Audit::Disable(_)) => Operation::DisableAudit,
            Some(Audit::PublicKey(_) | Audit::Cosign(_) | Audit::Endorse(_)) => Operation::SignAudit,
        },
    }
}

fn of_control(request: &Control) -> Operation {
    use cut_over::Kind as CutOver;
    match request {
        Control::Settings(_) | Control::Show(_) | Control::ShowNotes(_) | Control::ListRecords(_) => {
            Operation::ShowControl
        }
        Control::ChangeRecord(change) => match change.value {
            _ if ![token::RECORDS, invitation::RECORDS].iter().any(|it| change.name.starts_with(it)) => {
                Operation::RecordMemberChange
            }
            Some(_) => Operation::CreateToken,
            None => Operation::RevokeToken,
        },
        Control::RaiseAlarm(_) => Operation::RaiseAlarm,
        Control::DisarmAlarm(_) => Operation::DisarmAlarm,
        Control::Revoke(_) => Operation::RevokeCertificates,
        Control::ChangeSetting(change) if change.value.is_some() => Operation::SetSetting,
        Control::ChangeSetting(_) => Operation::UnsetSetting,
        Control::ChangePriority(_) => Operation::SetPriority,
        Control::ChangeQuotas(_) => Operation::ChangeQuotas,
        Control::ForgetResponses(_) => Operation::ForgetResponses,
        Control::CopyPassword(_) => Operation::SetPassword,
        Control::Claim(_) => Operation::StartMigration,
        Control::Step(step) if matches!(step.kind, Some(step::Kind::Finish(_))) => Operation::FinishMigration,
        Control::Step(_) | Control::ChangeNotes(_) => Operation::Migrate,
        Control::CutOver(request) => match request.kind {
            Some(CutOver::Begin(_)) => Operation::BeginCutOver,
            Some(CutOver::Abandon(_)) => Operation::AbandonCutOver,
            Some(CutOver::Open(_)) => Operation::FinishMigration,
            Some(CutOver::Seal(_) | CutOver::ReleaseLeases(_) | CutOver::HoldLeases(_)) | None => Operation::Migrate,
        },
    }
}

fn of_operation(request: &Operate) -> Operation {
    match request {
        Operate::Report(_) => Operation::Report,
        Operate::Share(_) => Operation::ShareObservations,
        Operate::LostLog(_) => Operation::ReportLostLog,
        Operate::Enrol(_) => Operation::ForwardEnrolment,
        Operate::Diagnose(_) => Operation::Diagnose,
        Operate::BackupStored(_) | Operate::ChangesStored(_) | Operate::BackupTrouble(_) => Operation::RecordBackup,
        Operate::ClientCertificates(_) => Operation::ListClientCertificates,
        Operate::Settings(_) => Operation::ShowSettings,
        Operate::LogLevel(_) => Operation::LogLevel,
        Operate::Quotas(_) => Operation::ListQuotas,
        Operate::Load(_) => Operation::MeasureLoad,
        Operate::Folders(_) => Operation::Folders,
        Operate::Times(_) => Operation::Times,
        Operate::Log(_) => Operation::FollowLog,
        Operate::Hold(_) | Operate::CheckWrites(_) => Operation::PrepareUndo,
        Operate::Purge(_) => Operation::Purge,
    }
}
