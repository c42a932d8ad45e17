//! The table of everything that a client or a member can ask of a node.

/// Who may perform an operation.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Permission {
    /// No credential is needed.
    Anybody,
    /// Every client, and also a client that may connect but has yet to log in.
    Connected,
    /// Every client, and also a token for metrics.
    Monitor,
    /// Every client with a valid credential.
    Client,
    /// Clients whose roles cover the keys, leases or users in the request. The service checks a read
    /// against the state that it reads, and the state machine checks a write when it applies it.
    Roles,
    /// Users with the role `root`, and the maintenance tasks of members.
    Root,
    /// Members of the cluster.
    Member,
    /// Members, and nodes that may have joined after the membership that this node knows.
    Peer,
}

/// How current the state must be before the permission is checked.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Currency {
    /// The operation describes the node, and must work in every condition.
    Any,
    /// The state is not empty and has not gone back.
    Recovered,
    /// Current if there is a leader, and otherwise recovered, so that an operator can examine an outage.
    Recent,
    /// The state has every write that was acknowledged before the request.
    Current,
}

/// How an operation counts against the rate quota of its user.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RateClass {
    /// It counts as one request.
    Counted,
    /// It counts, but may overdraw the rate, because it may release a lock.
    Release,
    /// It appears in the load, but is never refused for its rate.
    Free,
    /// The operations of which it consists are counted instead.
    Parts,
}

/// The shared limit of which an operation holds a slot (`docs/limits.md`). A scan takes its slot later,
/// when its size is known.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[expect(missing_docs, reason = "the names are those of the limits")]
pub enum Slot {
    Nothing,
    Watches,
    Observations,
    Streams,
    DeniedStreams,
    EventStreams,
    HealthChecks,
    Logins,
    Inspections,
}

/// Whether an operation may be repeated after an attempt whose outcome is unknown.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Repeat {
    /// It may, because it changes nothing.
    Read,
    /// It may, but a later refusal does not mean that nothing has happened.
    Idempotent,
    /// It may if a session recognizes the repetition.
    InSession,
    /// It may not.
    Never,
}

/// Which outcomes the access log records.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Logged {
    /// Only denials.
    Denials,
    /// All outcomes of some requests, such as the deletes of ranges, and denials of the others.
    Notable,
    /// All outcomes.
    Always,
}

/// The rules for one operation. `action` is its name in the access log.
#[derive(Debug, Clone, Copy)]
#[expect(missing_docs, reason = "the types describe the fields")]
pub struct Row {
    pub permission: Permission,
    pub state: Currency,
    pub rate: RateClass,
    pub slot: Slot,
    pub repeat: Repeat,
    pub logged: Logged,
    pub action: &'static str,
}

macro_rules! operations {
    ($($name:ident $permission:ident $state:ident $rate:ident $slot:ident $repeat:ident $logged:ident $action:literal;)*) => {
        /// Something that can be asked of a node, through whichever API.
        #[derive(Debug, Clone, Copy, PartialEq, Eq)]
        #[expect(missing_docs, reason = "the table describes the variants")]
        pub enum Operation { $($name),* }

        impl Operation {
            /// All operations.
            pub const ALL: &[Operation] = &[$(Operation::$name),*];

            /// Returns the rules for this operation.
            #[must_use]
            pub const fn row(self) -> Row {
                match self {
                    $(Operation::$name => Row {
                        permission: Permission::$permission, state: Currency::$state, rate: RateClass::$rate,
                        slot: Slot::$slot, repeat: Repeat::$repeat, logged: Logged::$logged, action: $action,
                    }),*
                }
            }
        }
    };
}

operations! {
    // The requests of the service, which all APIs offer.
    Get                    Roles     Recovered Counted Nothing       Read       Denials "get";
    Scan                   Roles     Recovered Counted Nothing       Read       Denials "scan";
    Watch                  Roles     Recovered Counted Watches       Read       Denials "watch";
    Put                    Roles     Recovered Counted Nothing       InSession  Notable "put";
    Delete                 Roles     Recovered Release Nothing       InSession  Notable "delete";
    Transaction            Roles     Recovered Counted Nothing       InSession  Notable "transaction";
    ReadTransaction        Roles     Recovered Counted Nothing       Read       Denials "transaction";
    ConditionalDelete      Roles     Recovered Release Nothing       InSession  Notable "transaction";
    GrantLease             Roles     Recovered Counted Nothing       InSession  Denials "lease";
    RenewLease             Roles     Recovered Free    Nothing       Idempotent Denials "lease";
    RevokeLease            Roles     Recovered Free    Nothing       InSession  Notable "revoke_lease";
    ShowLease              Roles     Recovered Counted Nothing       Read       Denials "lease";
    ListLeases             Roles     Recovered Counted Nothing       Read       Denials "lease";
    OpenSession            Roles     Recovered Counted Nothing       Idempotent Denials "session";
    CloseSession           Roles     Recovered Free    Nothing       Idempotent Denials "session";
    Compact                Root      Current   Counted Nothing       Idempotent Always  "compact";
    Status                 Monitor   Any       Free    Nothing       Read       Denials "show";
    NodeConfig             Root      Current   Counted Nothing       Read       Denials "show";
    // These are remedies for a leader that cannot catch up. The service checks the role again on a current state.
    ChangeMembers          Root      Recovered Counted Nothing       Never      Notable "change_members";
    TransferLeader         Root      Recovered Counted Nothing       Idempotent Always  "transfer_leader";
    // The service checks these, because a retry must get its response even if it has removed the caller's role.
    ShowAccess             Roles     Recovered Counted Nothing       Read       Denials "show";
    AddUser                Roles     Current   Counted Nothing       InSession  Always  "add_user";
    DeleteUser             Roles     Current   Counted Nothing       InSession  Always  "delete_user";
    SetPassword            Roles     Current   Counted Nothing       InSession  Always  "set_password";
    GrantRole              Roles     Current   Counted Nothing       InSession  Always  "grant_role";
    RevokeRole             Roles     Current   Counted Nothing       InSession  Always  "revoke_role";
    AddRole                Roles     Current   Counted Nothing       InSession  Always  "add_role";
    DeleteRole             Roles     Current   Counted Nothing       InSession  Always  "delete_role";
    GrantPermission        Roles     Current   Counted Nothing       InSession  Always  "grant_permission";
    RevokePermission       Roles     Current   Counted Nothing       InSession  Always  "revoke_permission";
    EnableAccess           Roles     Current   Counted Nothing       InSession  Always  "enable_access_control";
    DisableAccess          Roles     Current   Counted Nothing       InSession  Always  "disable_access_control";
    // admin.proto. An order is signed with the key of the CA, and an enrolment contains a token.
    ShowCertificates       Client    Any       Free    Nothing       Read       Denials "maintain";
    OrderCertificates      Client    Any       Counted Nothing       Never      Always  "change_node_certificates";
    RenewCertificates      Member    Recovered Free    Nothing       Read       Denials "maintain";
    FetchIssuer            Member    Recovered Free    Nothing       Read       Denials "maintain";
    OpenSnapshot           Root      Current   Counted Nothing       Read       Always  "save_snapshot";
    OpenStaleSnapshot      Root      Recent    Counted Nothing       Read       Always  "save_snapshot";
    ReadSnapshot           Root      Recovered Free    Nothing       Read       Denials "maintain";
    CloseSnapshot          Root      Recovered Free    Nothing       Read       Denials "maintain";
    CompareState           Member    Any       Free    Nothing       Read       Denials "maintain";
    LogEnd                 Client    Any       Counted Inspections   Read       Denials "maintain";
    ReadAudit              Client    Any       Counted Inspections   Read       Denials "maintain";
    Attest                 Roles     Recovered Counted Nothing       Idempotent Denials "maintain";
    EnableAudit            Root      Current   Counted Nothing       Idempotent Always  "enable_audit";
    DisableAudit           Root      Current   Counted Nothing       Idempotent Always  "disable_audit";
    SignAudit              Member    Any       Free    Nothing       Read       Denials "maintain";
    Enrol                  Anybody   Any       Free    Nothing       Idempotent Denials "use_token";
    // control.proto
    ShowControl            Root      Current   Counted Nothing       Read       Denials "maintain";
    RaiseAlarm             Root      Current   Counted Nothing       Idempotent Always  "raise_alarm";
    DisarmAlarm            Root      Current   Counted Nothing       Idempotent Always  "disarm_alarm";
    RevokeCertificates     Root      Current   Counted Nothing       Idempotent Always  "revoke_certificates";
    CreateToken            Root      Current   Counted Nothing       Idempotent Always  "create_token";
    RevokeToken            Root      Current   Counted Nothing       Idempotent Always  "revoke_token";
    RecordMemberChange     Root      Current   Counted Nothing       Idempotent Denials "change_members";
    SetSetting             Root      Current   Counted Nothing       Idempotent Always  "set_setting";
    UnsetSetting           Root      Current   Counted Nothing       Idempotent Always  "unset_setting";
    SetPriority            Root      Current   Counted Nothing       Idempotent Always  "set_priority";
    ChangeQuotas           Root      Current   Free    Nothing       Idempotent Always  "change_quotas";
    ForgetResponses        Root      Current   Counted Nothing       Idempotent Always  "purge";
    StartMigration         Root      Current   Counted Nothing       Idempotent Always  "start_migration";
    Migrate                Root      Current   Counted Nothing       Idempotent Denials "maintain";
    BeginCutOver           Root      Current   Counted Nothing       Idempotent Always  "begin_cut_over";
    AbandonCutOver         Root      Current   Counted Nothing       Idempotent Always  "abandon_cut_over";
    FinishMigration        Root      Current   Counted Nothing       Idempotent Always  "finish_migration";
    // operations.proto. A diagnosis only checks the links if the node cannot tell who has the role root.
    Report                 Monitor   Any       Free    Nothing       Read       Denials "maintain";
    ShareObservations      Member    Any       Free    Nothing       Idempotent Denials "maintain";
    ReportLostLog          Peer      Any       Free    Nothing       Idempotent Denials "maintain";
    ForwardEnrolment       Member    Any       Free    Nothing       Idempotent Denials "maintain";
    Diagnose               Root      Recent    Counted Inspections   Read       Denials "maintain";
    CheckLinks             Client    Any       Counted Inspections   Read       Denials "maintain";
    RecordBackup           Root      Recent    Counted Nothing       Idempotent Denials "maintain";
    ListClientCertificates Root      Recent    Counted Nothing       Read       Denials "maintain";
    ShowSettings           Client    Recovered Free    Nothing       Read       Denials "maintain";
    LogLevel               Root      Recent    Counted Nothing       Idempotent Notable "change_log_level";
    ListQuotas             Root      Recent    Free    Nothing       Read       Denials "maintain";
    MeasureLoad            Root      Recent    Counted Nothing       Read       Denials "maintain";
    Folders                Roles     Recovered Parts   Nothing       Read       Denials "scan";
    Times                  Client    Recovered Counted Nothing       Read       Denials "maintain";
    PrepareUndo            Roles     Current   Counted Nothing       Idempotent Denials "maintain";
    FollowLog              Root      Current   Counted Inspections   Read       Denials "maintain";
    Purge                  Root      Current   Counted Nothing       Idempotent Denials "maintain";
    // The other HTTP routes.
    Probe                  Anybody   Any       Free    Nothing       Read       Denials "show";
    HealthCheck            Anybody   Any       Free    HealthChecks  Read       Denials "show";
    Metrics                Monitor   Any       Counted Inspections   Read       Denials "show";
    Events                 Monitor   Any       Counted EventStreams  Read       Denials "show";
    ShowLog                Client    Any       Counted Inspections   Read       Denials "show";
    // The other calls of etcd's API.
    LogIn                  Anybody   Current   Free    Logins        Read       Denials "log_in";
    AuthStatus             Connected Current   Free    Nothing       Read       Denials "show";
    EtcdStatus             Client    Recovered Free    Nothing       Read       Denials "show";
    ListMembers            Client    Recovered Free    Nothing       Read       Denials "show";
    ListAlarms             Client    Recent    Counted Nothing       Read       Denials "show";
    Inspect                Root      Recent    Counted Nothing       Read       Denials "call";
    Coordinate             Roles     Recovered Parts   Nothing       Never      Denials "call";
    Observe                Roles     Recovered Parts   Observations  Read       Denials "call";
    AwaitChange            Roles     Recovered Parts   Nothing       Read       Denials "watch";
    EtcdStream             Roles     Any       Parts   Streams       Read       Denials "call";
    DeniedStream           Anybody   Any       Free    DeniedStreams Read       Denials "call";
}
