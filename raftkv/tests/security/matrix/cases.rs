//! The requests of each operation.
//!
//! Root's requests are executed. So each request is harmless and can be repeated, or fails because of
//! its arguments, or is reverted by [`Fixture::undo`](super::Fixture::undo).

use super::fixture::{ALARM, ELECTION, KEY, LEADER_ID, LEASE, LEASE_TTL_MS, PASSWORD, SPARE, SPARE_LEASE, USER};
use super::{Operation, native, web};
use base64::prelude::{BASE64_STANDARD, Engine};
use protocol::Request;
use protocol::proto::admin::audit_request::Kind as Audit;
use protocol::proto::admin::request::Kind as Admin;
use protocol::proto::client::access_change_request::Change;
use protocol::proto::client::access_show_request::What;
use protocol::proto::control::RecordChange;
use protocol::proto::control::cut_over::Kind as CutOver;
use protocol::proto::control::request::Kind as Control;
use protocol::proto::control::step::Kind as Step;
use protocol::proto::operations::request::Kind as Operations;
use protocol::proto::{admin, client as wire, control, operations};
use protocol::settings::{PRIORITY_MAX, Setting};
use serde_json::{Value, json};
use std::fmt;

/// The name of a key, user or role that does not exist.
const ABSENT: &str = "absent";
/// The ID of a member, session or snapshot that does not exist, and a revision in the future.
const ABSENT_ID: u64 = 999_999;

/// One request for an operation.
pub(super) struct Case {
    pub(super) operation: Operation,
    /// The words by which `expected.txt` selects this request.
    pub(super) label: String,
    pub(super) message: Message,
}

pub(super) enum Message {
    Native(Box<native::Message>),
    Enrol,
    Web(web::Message),
}

impl fmt::Display for Case {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:?} {}", self.operation, self.label)
    }
}

/// Returns the requests of all operations, in an order that does not depend on the server's table.
pub(super) fn all() -> Vec<Case> {
    let mut cases: Vec<_> = Operation::ALL.iter().flat_map(|operation| requests(*operation).cases).collect();
    cases.sort_by_cached_key(Case::to_string);
    cases
}

fn requests(operation: Operation) -> Requests {
    let send = Requests { operation, variant: None, cases: Vec::new() };
    let key = base64(KEY);
    let stale = wire::ReadLevel::Stale.into();
    match operation {
        Operation::Get => send
            .call(Request::Get(wire::GetRequest { key: KEY.into(), ..default() }))
            .get("/v1/kv/key")
            .etcd("Range", &["kv/range"], json!({ "key": key }))
            .variant("stale")
            .call(Request::Get(wire::GetRequest { key: KEY.into(), level: stale, ..default() }))
            .get("/v1/kv/key?level=stale")
            .etcd("Range", &["kv/range"], json!({ "key": key, "serializable": true })),
        Operation::Scan => send
            .native("Scan", native::Message::Scan(wire::ScanRequest { range: range(KEY), ..default() }))
            .get("/v1/range?prefix=key")
            .etcd("Range", &["kv/range"], json!({ "key": key, "range_end": base64("l") }))
            .etcd("RangeStream", &[], json!({ "key": key, "range_end": base64("l") }))
            .variant("stale")
            .native("Scan", native::Message::Scan(wire::ScanRequest { range: range(KEY), level: stale, ..default() }))
            .get("/v1/range?prefix=key&level=stale")
            .etcd("Range", &["kv/range"], json!({ "key": key, "range_end": base64("l"), "serializable": true })),
        Operation::Watch => {
            let watch = |from_revision| wire::WatchRequest { range: range(KEY), from_revision, ..default() };
            send.native("Watch", native::Message::Watch(watch(None)))
                .get("/v1/watch?key=key")
                .variant("replay")
                .native("Watch", native::Message::Watch(watch(Some(1))))
                .get("/v1/watch?key=key&rev=1")
        }
        Operation::Put => send
            .call(Request::Put(put()))
            .http("PUT /v1/kv/key", "value")
            .etcd("Put", &["kv/put"], json!({ "key": key }))
            .json("Put", "/v3beta/kv/put", json!({ "key": key })),
        Operation::Delete => send
            .call(Request::Delete(wire::DeleteRequest { range: range(ABSENT), ..default() }))
            .http("DELETE /v1/kv/absent", "")
            .etcd("DeleteRange", &["kv/deleterange"], json!({ "key": base64(ABSENT) })),
        Operation::Transaction => send
            .call(transaction(wire::operation::Kind::Put(put())))
            .http("POST /v1/txn", r#"{"then": [{"put": {"key": "key", "value": "value"}}]}"#)
            .http("POST /raft/propose", r#"{"put": {"key": "key", "value": "value"}}"#)
            .etcd("Txn", &["kv/txn"], json!({ "success": [{ "request_put": { "key": key } }] })),
        Operation::ConditionalDelete => send
            .call(transaction(wire::operation::Kind::Delete(wire::DeleteRequest {
                range: range("absent"),
                ..default()
            })))
            .http("POST /v1/txn", r#"{"then": [{"del": {"key": "absent"}}]}"#)
            .etcd("Txn", &["kv/txn"], json!({ "success": [{ "request_delete_range": { "key": "YWJzZW50" } }] })),
        Operation::ReadTransaction => send
            .call(transaction(wire::operation::Kind::Range(wire::ScanRequest { range: range(KEY), ..default() })))
            .http("POST /v1/txn", r#"{"then": [{"get": {"key": "key"}}]}"#)
            .etcd("Txn", &["kv/txn"], json!({ "success": [{ "request_range": { "key": key } }] })),
        Operation::GrantLease => send
            .call(Request::LeaseGrant(wire::LeaseGrantRequest { ttl_ms: LEASE_TTL_MS, ..default() }))
            .etcd("LeaseGrant", &["lease/grant"], json!({ "TTL": LEASE_TTL_MS / 1000 })),
        Operation::RenewLease => send.call(Request::LeaseKeepAlive(wire::LeaseKeepAliveRequest { id: LEASE })),
        Operation::RevokeLease => send
            .call(Request::LeaseRevoke(wire::LeaseRevokeRequest { id: SPARE_LEASE, session: None }))
            .etcd("LeaseRevoke", &["lease/revoke", "kv/lease/revoke"], json!({ "ID": SPARE_LEASE })),
        Operation::ShowLease => {
            send.call(Request::LeaseShow(wire::LeaseShowRequest { id: LEASE, keys: true })).get("/v1/leases/7").etcd(
                "LeaseTimeToLive",
                &["lease/timetolive", "kv/lease/timetolive"],
                json!({ "ID": LEASE, "keys": true }),
            )
        }
        Operation::ListLeases => send.call(Request::LeaseList(default())).get("/v1/leases").etcd(
            "LeaseLeases",
            &["lease/leases", "kv/lease/leases"],
            json!({}),
        ),
        Operation::OpenSession => send.call(Request::SessionOpen(default())).http("POST /v1/sessions", ""),
        Operation::CloseSession => send.call(Request::SessionClose(wire::SessionCloseRequest { session: ABSENT_ID })),
        Operation::Compact => send.call(Request::Compact(wire::CompactRequest { revision: ABSENT_ID })).etcd(
            "Compact",
            &["kv/compaction"],
            json!({ "revision": ABSENT_ID }),
        ),
        Operation::Status => {
            send.call(Request::Status(default())).get("/raft/status").get("/raft/members").page("/status")
        }
        Operation::ChangeMembers => {
            let edits = vec![wire::MemberEdit { kind: Some(wire::member_edit::Kind::Remove(ABSENT_ID)) }];
            send.call(Request::MemberChange(wire::MemberChangeRequest { edits, dry_run: false }))
                .etcd("MemberRemove", &["cluster/member/remove"], json!({ "ID": ABSENT_ID }))
                .etcd("MemberPromote", &["cluster/member/promote"], json!({ "ID": ABSENT_ID }))
        }
        Operation::NodeConfig => {
            send.call(Request::NodeConfig(wire::NodeConfigRequest { node: LEADER_ID, https: true }))
        }
        Operation::TransferLeader => send
            .call(Request::LeaderTransfer(wire::LeaderTransferRequest { target: LEADER_ID }))
            .etcd("MoveLeader", &["maintenance/transfer-leadership"], json!({ "targetID": LEADER_ID })),

        Operation::ShowAccess => send
            .call(Request::AccessShow(wire::AccessShowRequest { what: Some(What::Users(true)) }))
            .etcd("UserGet", &["auth/user/get"], json!({ "name": SPARE }))
            .etcd("UserList", &["auth/user/list"], json!({}))
            .etcd("RoleGet", &["auth/role/get"], json!({ "role": SPARE }))
            .etcd("RoleList", &["auth/role/list"], json!({}))
            .variant("own")
            .call(Request::AccessShow(default()))
            .etcd("UserGet", &["auth/user/get"], json!({ "name": USER })),
        Operation::AddUser => send.access(Change::AddUser(wire::NewUser { name: SPARE.into(), ..default() })).etcd(
            "UserAdd",
            &["auth/user/add"],
            json!({ "name": SPARE }),
        ),
        Operation::DeleteUser => send.access(Change::DeleteUser(ABSENT.into())).etcd(
            "UserDelete",
            &["auth/user/delete"],
            json!({ "name": ABSENT }),
        ),
        Operation::SetPassword => send
            .access(Change::SetPassword(wire::Password { user: SPARE.into(), password: Some(PASSWORD.into()) }))
            .etcd("UserChangePassword", &["auth/user/changepw"], json!({ "name": SPARE })),
        Operation::GrantRole => send
            .access(Change::GrantRole(wire::UserRole { user: SPARE.into(), role: SPARE.into() }))
            .etcd("UserGrantRole", &["auth/user/grant"], json!({ "user": SPARE, "role": SPARE })),
        Operation::RevokeRole => send
            .access(Change::RevokeRole(wire::UserRole { user: ABSENT.into(), role: SPARE.into() }))
            .etcd("UserRevokeRole", &["auth/user/revoke"], json!({ "name": ABSENT, "role": SPARE })),
        Operation::AddRole => {
            send.access(Change::AddRole(SPARE.into())).etcd("RoleAdd", &["auth/role/add"], json!({ "name": SPARE }))
        }
        Operation::DeleteRole => send.access(Change::DeleteRole(ABSENT.into())).etcd(
            "RoleDelete",
            &["auth/role/delete"],
            json!({ "role": ABSENT }),
        ),
        Operation::GrantPermission => send.access(Change::GrantPermission(permission(SPARE))).etcd(
            "RoleGrantPermission",
            &["auth/role/grant"],
            json!({ "name": SPARE, "perm": { "key": key } }),
        ),
        Operation::RevokePermission => send.access(Change::RevokePermission(permission(ABSENT))).etcd(
            "RoleRevokePermission",
            &["auth/role/revoke"],
            json!({ "role": ABSENT, "key": key }),
        ),
        Operation::EnableAccess => {
            send.access(Change::Enable(default())).etcd("AuthEnable", &["auth/enable"], json!({}))
        }
        Operation::DisableAccess => {
            send.access(Change::Disable(true)).etcd("AuthDisable", &["auth/disable"], json!({}))
        }

        Operation::ShowCertificates => send.admin(Admin::Certificates(default())),
        Operation::OrderCertificates => {
            send.native("Order", native::Message::SignedOrder).variant("unsigned").admin(Admin::Order(default()))
        }
        Operation::RenewCertificates => send.admin(Admin::Renew(default())),
        Operation::FetchIssuer => send.admin(Admin::Issuer(default())),
        Operation::OpenSnapshot => {
            send.admin(Admin::OpenSnapshot(default())).etcd("Snapshot", &["maintenance/snapshot"], json!({}))
        }
        Operation::OpenStaleSnapshot => {
            send.admin(Admin::OpenSnapshot(admin::SnapshotOptions { stale: true, check: false }))
        }
        Operation::ReadSnapshot => send.admin(Admin::ReadSnapshot(admin::SnapshotBlock { id: ABSENT_ID, number: 0 })),
        Operation::CloseSnapshot => send.admin(Admin::CloseSnapshot(ABSENT_ID)),
        Operation::CompareState => send.admin(Admin::Hash(default())),
        Operation::LogEnd => send.admin(Admin::LogEnd(default())),
        Operation::ReadAudit => {
            send.audit(Audit::KeySets(0)).audit(Audit::Report(default())).audit(Audit::Consistency(default()))
        }
        Operation::Attest => send.audit(Audit::Attest(admin::Attest { key: KEY.into(), revision: None })),
        Operation::EnableAudit => send.audit(Audit::Enable(60_000)),
        Operation::DisableAudit => send.audit(Audit::Disable(default())),
        Operation::SignAudit => {
            send.audit(Audit::PublicKey(default())).audit(Audit::Cosign(default())).audit(Audit::Endorse(default()))
        }
        Operation::Enrol => send.with("enrolment", Message::Enrol),

        Operation::ShowControl => send
            .control(Control::Settings(default()))
            .control(Control::Show(default()))
            .control(Control::ListRecords(String::new()))
            .control(Control::ShowNotes(default())),
        Operation::RaiseAlarm => send.control(Control::RaiseAlarm(ALARM)).alarm("ACTIVATE"),
        Operation::DisarmAlarm => send.control(Control::DisarmAlarm(ALARM)).alarm("DEACTIVATE"),
        Operation::RevokeCertificates => {
            send.control(Control::Revoke(control::Revocation { subject: format!("user/{ABSENT}"), time: 1 }))
        }
        Operation::CreateToken => send.record(RecordChange::write(format!("tokens/{ABSENT}"), "{}", None)),
        Operation::RevokeToken => send.record(RecordChange::removal(format!("tokens/{ABSENT}"))),
        Operation::RecordMemberChange => send.record(RecordChange::removal(format!("promotions/{ABSENT}"))),
        Operation::SetSetting => send.control(change_setting(Some(Setting::LeasesMax.default_value()))),
        Operation::UnsetSetting => send.control(change_setting(None)),
        Operation::SetPriority => {
            send.control(Control::ChangePriority(control::PriorityChange { member: LEADER_ID, priority: PRIORITY_MAX }))
        }
        Operation::ChangeQuotas => {
            let kind = control::QuotaKind::Keys.into();
            let quotas = vec![control::Quota { kind, subject: ABSENT.into(), max: Some(1000), used: None }];
            send.control(Control::ChangeQuotas(control::Quotas { quotas }))
        }
        Operation::ForgetResponses => send.control(Control::ForgetResponses(default())),
        // A migration cannot start in a cluster that has keys, so its commands have no effect.
        Operation::StartMigration => send.control(Control::Claim(control::Claim { source: 1, owner: 1 })),
        Operation::Migrate => send
            .step(Step::StartCopy(1))
            .step(Step::Copy(default()))
            .step(Step::Replay(default()))
            .step(Step::UpdateLeases(default()))
            .step(Step::ReplayInCopy(default()))
            .step(Step::CopyChanges(default()))
            .control(Control::ChangeNotes(default()))
            .cut_over(CutOver::Seal(1))
            .cut_over(CutOver::HoldLeases(default()))
            .cut_over(CutOver::ReleaseLeases(default())),
        Operation::BeginCutOver => send.cut_over(CutOver::Begin(1)),
        Operation::AbandonCutOver => send.cut_over(CutOver::Abandon(false)),
        Operation::FinishMigration => send.step(Step::Finish(default())).cut_over(CutOver::Open(false)),

        Operation::Report => send.operations(Operations::Report(default())).get("/raft/health").get("/raft/history"),
        Operation::ShareObservations => send.operations(Operations::Share(default())),
        Operation::ReportLostLog => send.operations(Operations::LostLog(0)),
        Operation::ForwardEnrolment => send.operations(Operations::Enrol(default())),
        Operation::Diagnose => send.operations(Operations::Diagnose(default())),
        Operation::RecordBackup => send
            .operations(Operations::BackupStored(default()))
            .operations(Operations::ChangesStored(u64::MAX))
            .operations(Operations::BackupTrouble(default())),
        Operation::ListClientCertificates => send.operations(Operations::ClientCertificates(default())),
        Operation::ShowSettings => send.operations(Operations::Settings(default())).get("/raft/settings"),
        Operation::LogLevel => {
            let change = operations::LogLevelChange { filter: Some("info".into()), duration_ms: 1000 };
            send.operations(Operations::LogLevel(change)).variant("read").operations(Operations::LogLevel(default()))
        }
        Operation::ListQuotas => send.operations(Operations::Quotas(default())),
        Operation::MeasureLoad => send.operations(Operations::Load(default())).get("/raft/top"),
        Operation::Folders => send.operations(Operations::Folders(default())).get("/v1/folders"),
        Operation::Times => send
            .operations(Operations::Times(default()))
            .get("/v1/times?revisions=1")
            .variant("stale")
            .operations(Operations::Times(operations::TimesRequest { is_stale: true, ..default() })),
        Operation::PrepareUndo => send
            .operations(Operations::CheckWrites(default()))
            .operations(Operations::Hold(operations::HoldRequest { revision: u64::MAX, ..default() })),
        Operation::FollowLog => send.operations(Operations::Log(default())),
        Operation::Purge => send.operations(Operations::Purge(0)),

        Operation::Probe => send
            .get("/livez")
            .get("/version")
            .get("/health?serializable=true")
            .get("/openapi.json")
            .get("/")
            .with("http GET /assets", Message::Web(web::Message::DashboardFile))
            .get("/readyz")
            .get("/health")
            .page("/health"),
        Operation::HealthCheck => send
            .with("grpc Check", Message::Web(web::Message::Health("Check")))
            .with("grpc Watch", Message::Web(web::Message::Health("Watch"))),
        Operation::Metrics => send.get("/metrics").page("/metrics"),
        Operation::Events => send.get("/raft/events"),
        Operation::ShowLog => send.get("/raft/log"),

        Operation::LogIn => {
            send.etcd("Authenticate", &["auth/authenticate"], json!({ "name": USER, "password": PASSWORD }))
        }
        Operation::AuthStatus => send.etcd("AuthStatus", &["auth/status"], json!({})),
        Operation::EtcdStatus => send.etcd("Status", &["maintenance/status"], json!({})),
        Operation::ListMembers => send
            .etcd("MemberList", &["cluster/member/list"], json!({ "linearizable": true }))
            .variant("stale")
            .etcd("MemberList", &["cluster/member/list"], json!({})),
        Operation::ListAlarms => send.alarm("GET"),
        Operation::Inspect => send
            .etcd("Hash", &["maintenance/hash"], json!({}))
            .etcd("HashKV", &["maintenance/hashkv"], json!({}))
            .etcd("Defragment", &["maintenance/defragment"], json!({}))
            .etcd("Downgrade", &["maintenance/downgrade"], json!({ "action": "CANCEL" }))
            .etcd("MemberAdd", &["cluster/member/add"], json!({}))
            .etcd("MemberUpdate", &["cluster/member/update"], json!({})),
        Operation::Coordinate => {
            let former = json!({ "leader": { "name": base64(ELECTION), "key": base64(ABSENT), "rev": 1 } });
            send.etcd("Lock", &["lock/lock"], json!({ "name": base64("lock"), "lease": LEASE }))
                .etcd("Unlock", &["lock/unlock"], json!({ "key": base64(ABSENT) }))
                .etcd("Campaign", &["election/campaign"], json!({ "name": base64(ELECTION), "lease": LEASE }))
                .etcd("Proclaim", &["election/proclaim"], former.clone())
                .etcd("Leader", &["election/leader"], json!({ "name": base64(ELECTION) }))
                .etcd("Resign", &["election/resign"], former)
        }
        Operation::Observe => send.etcd("Observe", &["election/observe"], json!({ "name": base64(ELECTION) })),
        Operation::EtcdStream => send
            .etcd("LeaseKeepAlive", &["lease/keepalive"], json!({ "ID": LEASE }))
            .etcd("Watch", &["watch"], json!({ "create_request": { "key": key } }))
            .variant("replay")
            .etcd("Watch", &["watch"], json!({ "create_request": { "key": key, "start_revision": 1 } })),

        // These are steps of `Diagnose`, of locks and elections, and of a stranger's etcd watch.
        Operation::CheckLinks | Operation::AwaitChange | Operation::DeniedStream => send,
    }
}

/// Collects the requests of one operation.
struct Requests {
    operation: Operation,
    variant: Option<&'static str>,
    cases: Vec<Case>,
}

impl Requests {
    /// Adds a word to the labels of the following requests.
    fn variant(self, word: &'static str) -> Self {
        Requests { variant: Some(word), ..self }
    }

    fn with(mut self, label: &str, message: Message) -> Self {
        let label = self.variant.map_or_else(|| label.to_owned(), |variant| format!("{variant} {label}"));
        self.cases.push(Case { operation: self.operation, label, message });
        self
    }

    fn native(self, name: &str, message: native::Message) -> Self {
        self.with(&format!("native {name}"), Message::Native(Box::new(message)))
    }

    fn call(self, request: Request) -> Self {
        self.native(&name_of(&request), native::Message::Call(request))
    }

    fn access(self, change: Change) -> Self {
        self.call(Request::AccessChange(wire::AccessChangeRequest { change: Some(change), session: None }))
    }

    fn admin(self, kind: Admin) -> Self {
        self.native(&name_of(&kind), native::Message::Admin(kind))
    }

    fn audit(self, kind: Audit) -> Self {
        self.native(&name_of(&kind), native::Message::Admin(Admin::Audit(admin::AuditRequest { kind: Some(kind) })))
    }

    fn control(self, kind: Control) -> Self {
        self.native(&name_of(&kind), native::Message::Control(kind))
    }

    fn record(self, change: RecordChange) -> Self {
        self.control(Control::ChangeRecord(change))
    }

    fn step(self, kind: Step) -> Self {
        let name = name_of(&kind);
        self.native(&name, native::Message::Control(Control::Step(control::Step { kind: Some(kind), ..default() })))
    }

    fn cut_over(self, kind: CutOver) -> Self {
        let request = Control::CutOver(control::CutOver { attempt: 1, kind: Some(kind) });
        self.native(&name_of(&kind), native::Message::Control(request))
    }

    fn operations(self, kind: Operations) -> Self {
        self.native(&name_of(&kind), native::Message::Operations(kind))
    }

    fn get(self, path: &str) -> Self {
        self.http(&format!("GET {path}"), "")
    }

    fn http(self, line: &str, body: &'static str) -> Self {
        self.with(&format!("http {line}"), Message::Web(web::Message::Http(line.to_owned(), body)))
    }

    fn page(self, path: &'static str) -> Self {
        self.with(&format!("page {path}"), Message::Web(web::Message::StatusPage(path)))
    }

    /// Adds a gRPC call, and the same call at each of these paths of the JSON gateway.
    fn etcd(mut self, name: &str, paths: &[&str], request: Value) -> Self {
        for path in paths {
            self = self.json(name, &format!("/v3/{path}"), request.clone());
        }
        let method = web::etcd_methods().find(|method| method.name() == name).unwrap();
        self.with(&format!("etcd {name} grpc"), Message::Web(web::Message::Grpc(method, request)))
    }

    fn json(self, name: &str, path: &str, request: Value) -> Self {
        self.with(&format!("etcd {name} json {path}"), Message::Web(web::Message::Json(path.to_owned(), request)))
    }

    fn alarm(self, action: &str) -> Self {
        let request = json!({ "action": action, "memberID": ALARM.member, "alarm": ALARM.kind });
        self.etcd("Alarm", &["maintenance/alarm"], request)
    }
}

fn name_of(variant: &impl fmt::Debug) -> String {
    format!("{variant:?}").chars().take_while(char::is_ascii_alphabetic).collect()
}

fn default<T: Default>() -> T {
    T::default()
}

fn base64(text: &str) -> String {
    BASE64_STANDARD.encode(text)
}

fn range(key: &'static str) -> Option<wire::KeyRange> {
    Some(wire::KeyRange { start: key.into(), end: Some(format!("{key}~").into()) })
}

fn put() -> wire::PutRequest {
    wire::PutRequest { key: KEY.into(), ..default() }
}

fn transaction(kind: wire::operation::Kind) -> Request {
    let transaction = wire::Transaction { success: vec![wire::Operation { kind: Some(kind) }], ..default() };
    Request::Transaction(wire::TransactionRequest { transaction: Some(transaction), ..default() })
}

fn permission(role: &str) -> wire::RolePermission {
    let permission = wire::Permission { range: range(KEY), read: true, write: false };
    wire::RolePermission { role: role.into(), permission: Some(permission) }
}

fn change_setting(value: Option<u64>) -> Control {
    Control::ChangeSetting(control::SettingChange { id: Setting::LeasesMax.id(), value })
}
