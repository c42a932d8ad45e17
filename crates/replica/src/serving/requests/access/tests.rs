//! Tests which changes of users and roles are accepted, and their results.

use super::*;
use crate::serving::access::Sender;
use raft::{Entry, EntryKind, LogIndex, Membership, Term};
use storage::payload::{BatchEncoder, Command, EncodedCommand, Put};
use storage::state::{Bootstrap, Denied, MemoryEngine, Outcome, Right, StateMachine};

const LIMITS: RequestLimits = RequestLimits {
    key_bytes_max: 64,
    value_bytes_max: 64,
    transaction_operations_max: 9,
    leases_max: 9,
    lease_keys_max: 9,
    sessions_max: 9,
    session_answers_max: 9,
};

/// A cluster's state, which the user `admin` changes.
struct Rig(StateMachine<MemoryEngine>);

impl Rig {
    fn new() -> Rig {
        let bootstrap = Bootstrap { cluster: "test".to_owned(), membership: Membership::default() };
        Rig(StateMachine::open(MemoryEngine::new(), &bootstrap).unwrap())
    }

    fn apply(&mut self, command: &EncodedCommand) -> Outcome {
        let mut batch = BatchEncoder::new();
        batch.append_encoded(command);
        let index = LogIndex(self.0.applied().index.0 + 1);
        let entry = Entry { term: Term(1), index, kind: EntryKind::Command, payload: batch.take(None) };
        let mut outcomes = Vec::new();
        self.0.apply_all(&[entry], &mut outcomes).unwrap();
        outcomes.remove(0).results.remove(0)
    }

    /// Makes a change, or returns why it is not made.
    fn change(&mut self, change: Change) -> AccessRefusal {
        let sender = Permissions::of_user("admin");
        let request = wire::AccessChangeRequest { change: Some(change), session: None };
        match LIMITS.access_change(self.0.access(), &sender, &request) {
            Ok(change) => {
                let command = EncodedCommand::of(&Command::ChangeAccess(change), None).as_user("admin");
                let outcome = self.apply(&command);
                assert!(matches!(outcome, Outcome::AccessChanged { .. }), "{outcome:?}");
                AccessRefusal::None
            }
            Err(Unchanged::AlreadyDone) => AccessRefusal::None,
            Err(Unchanged::Conflict(refusal, message)) => {
                assert!(!message.is_empty());
                refusal
            }
            Err(Unchanged::Refused(refused)) => panic!("{refused:?}"),
        }
    }

    fn show(&self, user: &str, what: Option<What>) -> Result<wire::AccessShowReply, ErrorCode> {
        let request = wire::AccessShowRequest { what };
        match show(&self.0.reader(), &Permissions::of_user(user), &request) {
            Ok(Response::AccessShow(reply)) => Ok(reply),
            Err(QueryError::Refused(refused)) => Err(refused.code()),
            other => panic!("{other:?}"),
        }
    }
}

fn add(name: &str, roles: &[&str]) -> Change {
    let roles = roles.iter().map(|role| (*role).to_owned()).collect();
    Change::AddUser(wire::NewUser { name: name.into(), password: None, roles })
}

fn of(user: &str, role: &str) -> wire::UserRole {
    wire::UserRole { user: user.into(), role: role.into() }
}

fn permission(role: &str, start: &'static str, end: &'static str, rights: &str) -> wire::RolePermission {
    let range = Some(wire::KeyRange { start: start.into(), end: Some(end.into()) });
    let permission = wire::Permission { range, read: rights.contains('r'), write: rights.contains('w') };
    wire::RolePermission { role: role.into(), permission: Some(permission) }
}

fn enable(become_root: bool, by_password: bool) -> Change {
    Change::Enable(wire::AccessEnable { become_root, by_password })
}

#[test]
fn changes_that_contradict_the_users_and_roles_say_why() {
    use AccessRefusal as Is;
    let mut rig = Rig::new();
    let password = |password: Option<&str>| {
        Change::SetPassword(wire::Password { user: "ann".into(), password: password.map(Into::into) })
    };
    let steps = [
        (add("ann", &["reader"]), Is::RoleUnknown),
        (Change::AddRole("reader".into()), Is::None),
        (Change::AddRole("reader".into()), Is::RoleExists),
        (add("ann", &["reader", "root"]), Is::None),
        (add("ann", &[]), Is::UserExists),
        (Change::GrantRole(of("ann", "reader")), Is::None),
        (Change::GrantRole(of("ann", "writer")), Is::RoleUnknown),
        (Change::GrantRole(of("bob", "reader")), Is::UserUnknown),
        (Change::RevokeRole(of("ann", "root")), Is::None),
        (Change::RevokeRole(of("ann", "root")), Is::RoleNotGranted),
        (password(Some("hash")), Is::None),
        (password(None), Is::None),
        (Change::GrantPermission(permission("writer", "a", "b", "r")), Is::RoleUnknown),
        (Change::GrantPermission(permission("reader", "a", "b", "r")), Is::None),
        (Change::GrantPermission(permission("reader", "a", "b", "rw")), Is::None),
        (Change::RevokePermission(permission("reader", "a", "c", "")), Is::PermissionNotGranted),
        (Change::RevokePermission(permission("reader", "a", "b", "")), Is::None),
        (Change::DeleteRole("writer".into()), Is::RoleUnknown),
        (Change::DeleteRole("reader".into()), Is::None),
        (Change::DeleteUser("bob".into()), Is::UserUnknown),
        (Change::Disable(true), Is::None),
    ];
    for (change, expected) in steps {
        assert_eq!(rig.change(change.clone()), expected, "{change:?}");
    }
    let ann = rig.0.access().user("ann").unwrap().clone();
    assert!(ann.roles.is_empty(), "a role that is deleted is taken from everybody: {ann:?}");
    assert_eq!(rig.change(Change::DeleteUser("ann".into())), Is::None);
}

#[test]
fn nobody_is_locked_out() {
    use AccessRefusal as Is;
    let mut rig = Rig::new();
    assert_eq!(rig.change(enable(false, false)), Is::NoRoot);
    assert_eq!(rig.change(add("root", &[ROOT])), Is::None);
    assert_eq!(rig.change(enable(true, true)), Is::NoRoot, "another user has the role, and no password");
    let password = wire::Password { user: "root".into(), password: Some("hash".into()) };
    assert_eq!(rig.change(Change::SetPassword(password)), Is::None);
    assert_eq!(rig.change(enable(true, false)), Is::NoRoot);
    assert_eq!(rig.change(enable(false, true)), Is::None, "root can log in");
    assert!(rig.0.access().is_on());

    let mut rig = Rig::new();
    assert_eq!(rig.change(enable(true, false)), Is::None);
    assert!(rig.0.access().is_on() && rig.0.access().is_root("admin"));
    for change in [Change::DeleteUser("admin".into()), Change::RevokeRole(of("admin", ROOT))] {
        assert_eq!(rig.change(change), Is::NoRoot);
    }
    assert_eq!(rig.change(Change::AddRole(ROOT.into())), Is::None);
    assert_eq!(rig.change(Change::DeleteRole(ROOT.into())), Is::NoRoot);
    assert_eq!(rig.change(add("second", &[ROOT])), Is::None);
    assert_eq!(rig.change(Change::RevokeRole(of("second", ROOT))), Is::None);
    assert_eq!(rig.change(Change::GrantRole(of("second", ROOT))), Is::None);
    assert_eq!(rig.change(Change::RevokeRole(of("admin", ROOT))), Is::None);
}

#[test]
fn nonsense_is_refused_before_the_log() {
    let rig = Rig::new();
    let refused = |change: Option<Change>| {
        let request = wire::AccessChangeRequest { change, session: None };
        match LIMITS.access_change(rig.0.access(), &Permissions::of_user("admin"), &request) {
            Err(Unchanged::Refused(refused)) => refused.code(),
            other => panic!("{other:?}"),
        }
    };
    assert_eq!(refused(None), ErrorCode::Unsupported);
    for change in [
        add("", &[]),
        add("a\u{1b}[2J", &[]),
        add(&"a".repeat(257), &[]),
        Change::AddRole(String::new()),
        Change::GrantPermission(permission("r", "b", "a", "r")),
        Change::GrantPermission(permission("r", "a", "b", "")),
        Change::GrantPermission(wire::RolePermission::default()),
    ] {
        assert_eq!(refused(Some(change.clone())), ErrorCode::Invalid, "{change:?}");
    }
}

#[test]
fn users_and_roles_are_bounded() {
    let rows = |count: usize| {
        let user = |number: usize| AccessRow::User(format!("{number}{}", "x".repeat(9_000)), Some(User::default()));
        (0..count).map(user).collect::<Vec<_>>()
    };
    let access = Access::default();
    assert!(check_size(&access, &rows(1_000)).is_ok());
    assert_eq!(check_size(&access, &rows(2_000)).unwrap_err().code(), ErrorCode::TooMany);
}

#[test]
fn everybody_sees_themselves_and_root_sees_all() {
    let mut rig = Rig::new();
    for change in [
        Change::AddRole("reader".into()),
        Change::GrantPermission(permission("reader", "a", "b", "r")),
        add("ann", &["reader"]),
    ] {
        rig.change(change);
    }
    assert_eq!(rig.show("eve", Some(What::Users(true))).unwrap().users.len(), 1, "access control is off");
    assert_eq!(rig.change(enable(true, false)), AccessRefusal::None);
    let status = rig.show("eve", None).unwrap();
    assert_eq!((status.enabled, status.own_name.as_str(), status.users.len()), (true, "eve", 0));
    assert_eq!(rig.show("ann", Some(What::User("ann".into()))).unwrap().users[0].roles, ["reader"]);
    assert_eq!(rig.show("ann", Some(What::Role("reader".into()))).unwrap().roles[0].permissions.len(), 1);
    for what in [What::User("admin".into()), What::Role(ROOT.into()), What::Users(true), What::Roles(true)] {
        assert_eq!(rig.show("ann", Some(what.clone())).unwrap_err(), ErrorCode::Permission, "{what:?}");
        assert!(rig.show("admin", Some(what)).is_ok());
    }
    let missing = rig.show("admin", Some(What::User("eve".into()))).unwrap();
    assert_eq!(missing.refusal(), AccessRefusal::UserUnknown);
}

#[test]
fn a_read_is_checked_against_the_state_that_it_reads() {
    let mut rig = Rig::new();
    rig.change(add("ann", &[]));
    rig.change(enable(true, false));
    let (reader, ann) = (rig.0.reader(), Permissions::of_user("ann"));
    let may = |access: &Access, user: &str| access.may_use(user, Right::Read, b"k");
    let read = |sender: &Permissions| sender.read(&reader, may, || Ok::<_, Refused>(()));
    assert_eq!(read(&ann).unwrap_err().message, Denied::Read { user: "ann".into(), key: "k".into() }.to_string());
    assert_eq!(
        read(&Permissions { sender: Sender::Unnamed, ..Permissions::of_node() }).unwrap_err().code(),
        ErrorCode::Unavailable
    );
    assert!(read(&Permissions::of_node()).is_ok());
    rig.change(Change::GrantRole(of("ann", ROOT)));
    // The permission is revoked, and another user writes, between the check and the end of the
    // read.
    let found = ann.read(&reader, may, || {
        rig.change(Change::RevokeRole(of("ann", ROOT)));
        rig.apply(&EncodedCommand::of(&Command::Put(Put::new(b"k", b"secret")), None).as_user("admin"));
        Ok::<_, Refused>(())
    });
    assert_eq!(found.unwrap_err().code(), ErrorCode::Permission);
}
