//! Users and roles: permissions are checked when a command is applied, regardless of what was
//! allowed when it was sent.

use super::support::{apply_at, apply_in_runs, batch_entry, in_session, one_at, open, plain, rocks, small_options};
use raft::EntryKind;
use raftkv_storage::payload::{
    AccessChange, AccessRow, Command, EncodedCommand, EndedCredentials, LeaseBinding, LeaseLimits, Permission, Put,
    Role, SessionCall, User,
};
use raftkv_storage::state::{Denied, Engine, MemoryEngine, Outcome, ROOT, Right, StateMachine};

fn user(name: &str, roles: &[&str]) -> AccessRow {
    let roles = roles.iter().map(|role| (*role).to_owned()).collect();
    AccessRow::User(name.into(), Some(User { password: None, roles }))
}

/// Returns a role with full access to the keys that begin with the letter `prefix`.
fn role(name: &str, prefix: u8) -> AccessRow {
    let (start, end) = (vec![prefix].into(), Some(vec![prefix + 1].into()));
    AccessRow::Role(name.into(), Some(Role { permissions: vec![Permission { start, end, read: true, write: true }] }))
}

fn change(seen: u64, is_on: bool, rows: Vec<AccessRow>) -> Command<'static> {
    Command::ChangeAccess(AccessChange { seen, is_on, rows })
}

/// Returns a state in which `ann` may use the keys with prefix `a`, `bob` the keys with prefix `b`,
/// and `root` all keys.
fn guarded<E: Engine>(engine: E) -> StateMachine<E> {
    let mut machine = open(engine);
    let rows = vec![role("a", b'a'), role("b", b'b'), user("ann", &["a"]), user("bob", &["b"]), user("root", &[ROOT])];
    assert_eq!(one_at(&mut machine, 0, change(0, true, rows)), Outcome::AccessChanged { revision: 1 });
    machine
}

fn put(key: &'static [u8]) -> Command<'static> {
    Command::Put(Put::new(key, b"v"))
}

fn bound(key: &'static [u8], lease: u64) -> Command<'static> {
    Command::Put(Put { lease: LeaseBinding::Lease(lease), ..Put::new(key, b"v") })
}

fn by<E: Engine>(machine: &mut StateMachine<E>, user: &str, command: Command<'_>) -> Outcome {
    apply_at(machine, 0, &[plain(command).as_user(user)]).remove(0)
}

fn may_not_write(user: &str, key: &'static str) -> Outcome {
    Outcome::Denied(Denied::Write { user: user.into(), key: key.into() })
}

#[test]
fn a_permission_that_was_taken_away_does_not_hold_for_a_write_under_way() {
    let mut machine = guarded(MemoryEngine::new());
    let write = plain(put(b"a1")).as_user("ann");
    let revoke = plain(change(1, true, vec![user("ann", &[])])).as_user("root");
    let outcomes = apply_at(&mut machine, 0, &[write.clone(), revoke, write]);
    let written = Outcome::Put { revision: 2, previous: None };
    assert_eq!(outcomes, [written, Outcome::AccessChanged { revision: 2 }, may_not_write("ann", "a1")]);
    assert_eq!(machine.revision(), 2);
    assert!(machine.reader().access().may("ann", Right::Read, only(b"a1\0")).is_err());
}

fn only(key_and_zero: &'static [u8]) -> raftkv_storage::payload::KeyRange<'static> {
    super::support::only(key_and_zero)
}

#[test]
fn a_command_without_a_user_is_refused_once_access_control_is_on_unless_a_leader_proposes_it() {
    let mut machine = guarded(MemoryEngine::new());
    assert_eq!(one_at(&mut machine, 0, put(b"a1")), Outcome::UserMissing);
    assert_eq!(one_at(&mut machine, 0, change(1, false, vec![])), Outcome::UserMissing);
    let expire = Command::Expire { leases_max: 1, sessions_max: 1, keys_max: 1 };
    assert_eq!(one_at(&mut machine, 0, expire), Outcome::Expired { leases: 0, sessions: 0, deleted: 0 });
    assert_eq!(one_at(&mut machine, 0, Command::Compact { revision: 1 }), Outcome::Compacted { revision: 1 });
    by(&mut machine, "root", change(1, false, vec![]));
    assert!(matches!(one_at(&mut machine, 0, put(b"a1")), Outcome::Put { .. }));
    assert!(matches!(by(&mut machine, "eve", put(b"a1")), Outcome::Put { .. }), "nobody is checked any more");
    assert!(!machine.reader().is_guarded());
}

#[test]
fn of_two_changes_that_saw_the_same_users_only_the_first_applies() {
    let mut machine = guarded(MemoryEngine::new());
    let add = |name: &str| plain(change(1, true, vec![user(name, &[])])).as_user("root");
    let outcomes = apply_at(&mut machine, 0, &[add("eve"), add("dan")]);
    assert_eq!(outcomes, [Outcome::AccessChanged { revision: 2 }, Outcome::AccessOutdated { revision: 2 }]);
    assert!(machine.access().user("eve").is_some() && machine.access().user("dan").is_none());
    let denied = by(&mut machine, "ann", change(2, false, vec![]));
    assert_eq!(denied, Outcome::Denied(Denied::NotRoot { user: "ann".into() }));
}

#[test]
fn a_change_that_is_computed_again_keeps_its_number() {
    let mut machine = guarded(MemoryEngine::new());
    let opened = by(&mut machine, "root", Command::OpenSession { ttl_ms: 1_000, sessions_max: 9, answers_max: 9 });
    let Outcome::SessionOpened { id } = opened else { panic!("{opened:?}") };
    let add = |seen| in_session(id, 1, 0, change(seen, true, vec![user("eve", &[])])).as_user("root");
    assert_eq!(apply_at(&mut machine, 0, &[add(0)]), [Outcome::AccessOutdated { revision: 1 }]);
    let changed = [Outcome::AccessChanged { revision: 2 }];
    assert_eq!(apply_at(&mut machine, 0, &[add(1)]), changed);
    assert_eq!(apply_at(&mut machine, 0, &[add(1)]), changed, "a retry");
}

#[test]
fn whoever_can_end_a_lease_can_write_all_its_keys() {
    let mut machine = guarded(MemoryEngine::new());
    let limits = LeaseLimits { leases_max: 9, keys_max: 9 };
    assert!(matches!(
        by(&mut machine, "ann", Command::GrantLease { id: 7, ttl_ms: 1_000, limits }),
        Outcome::LeaseGranted { .. }
    ));
    assert!(matches!(by(&mut machine, "ann", bound(b"a1", 7)), Outcome::Put { .. }));
    assert!(matches!(by(&mut machine, "ann", bound(b"a2", 7)), Outcome::Put { .. }));
    for command in [bound(b"b1", 7), Command::KeepLeaseAlive { id: 7 }, Command::RevokeLease { id: 7 }] {
        assert_eq!(by(&mut machine, "bob", command), may_not_write("bob", "a1"));
    }
    // Another user attaches a key that Ann may not write, so she can no longer revoke the lease.
    assert!(matches!(by(&mut machine, "root", bound(b"b1", 7)), Outcome::Put { .. }));
    for command in [bound(b"a3", 7), Command::KeepLeaseAlive { id: 7 }, Command::RevokeLease { id: 7 }] {
        assert_eq!(by(&mut machine, "ann", command), may_not_write("ann", "b1"));
    }
    let revoked = by(&mut machine, "root", Command::RevokeLease { id: 7 });
    assert_eq!(revoked, Outcome::LeaseRevoked { deleted: 3, revision: 5 });
}

#[test]
fn naming_a_lease_before_it_exists_grants_no_permission() {
    let mut machine = guarded(MemoryEngine::new());
    assert_eq!(by(&mut machine, "ann", Command::KeepLeaseAlive { id: 1 }), Outcome::LeaseUnknown { id: 1 });
    let expiring = Put { lease: LeaseBinding::TimeToLive { ttl_ms: 1_000 }, ..Put::new(b"b1", b"v") };
    assert!(matches!(by(&mut machine, "bob", Command::Put(expiring)), Outcome::Put { .. }));
    assert_eq!(by(&mut machine, "ann", Command::RevokeLease { id: 1 }), may_not_write("ann", "b1"));
}

#[test]
fn a_session_and_its_answers_belong_to_the_user_who_opened_it() {
    let mut machine = guarded(MemoryEngine::new());
    let opened = by(&mut machine, "ann", Command::OpenSession { ttl_ms: 1_000, sessions_max: 9, answers_max: 9 });
    let Outcome::SessionOpened { id } = opened else { panic!("{opened:?}") };
    let call = |user: &str, key, sequence| in_session(id, sequence, 0, put(key)).as_user(user);
    let written = Outcome::Put { revision: 2, previous: None };
    assert_eq!(
        apply_at(&mut machine, 0, &[call("ann", b"a1", 1), call("ann", b"a1", 1)]),
        [written.clone(), written.clone()]
    );
    assert_eq!(apply_at(&mut machine, 0, &[call("bob", b"b1", 1)]), [Outcome::SessionUnknown { id }]);
    // A denial is cached like any response, so a retry must not succeed because a permission has
    // been granted since.
    assert_eq!(apply_at(&mut machine, 0, &[call("ann", b"b1", 2)]), [may_not_write("ann", "b1")]);
    by(&mut machine, "root", change(1, true, vec![user("ann", &["a", "b"])]));
    assert_eq!(apply_at(&mut machine, 0, &[call("ann", b"b1", 2)]), [may_not_write("ann", "b1")]);
    assert!(matches!(by(&mut machine, "ann", put(b"b1")), Outcome::Put { .. }));
    by(&mut machine, "bob", Command::CloseSession { id });
    assert_eq!(apply_at(&mut machine, 0, &[call("ann", b"a1", 1)]), [written]);
    by(&mut machine, "ann", Command::CloseSession { id });
    assert_eq!(apply_at(&mut machine, 0, &[call("ann", b"a1", 1)]), [Outcome::SessionUnknown { id }]);
}

/// The hash does not depend on how entries are grouped into runs.
#[test]
fn users_and_roles_are_the_same_on_every_node_after_a_restart_and_in_a_snapshot() {
    let session = SessionCall { session: 1, sequence: 1, oldest: 0 };
    let batches: [Vec<EncodedCommand>; 6] = [
        vec![plain(change(0, true, vec![role("a", b'a'), user("ann", &["a"]), user("root", &[ROOT])]))],
        vec![plain(Command::OpenSession { ttl_ms: 1_000, sessions_max: 9, answers_max: 9 }).as_user("ann")],
        vec![EncodedCommand::of(&put(b"b1"), Some(session)).as_user("ann"), plain(put(b"a1")).as_user("ann")],
        vec![plain(change(1, true, vec![AccessRow::Role("a".into(), None), user("bob", &[])])).as_user("root")],
        vec![plain(put(b"a2")).as_user("ann")],
        vec![plain(change(2, true, vec![AccessRow::User("bob".into(), None)])).as_user("root")],
    ];
    let log: Vec<_> = (1..).zip(&batches).map(|(index, batch)| batch_entry(index, Some(index), batch)).collect();
    assert!(log.iter().all(|entry| entry.kind == EntryKind::Command));
    let folder = tempfile::tempdir().unwrap();
    let mut machine = rocks(&folder.path().join("db"));
    apply_in_runs(&mut machine, &log, &[1]);
    let mut together = open(MemoryEngine::new());
    let outcomes = apply_in_runs(&mut together, &log, &[6]);
    assert_eq!(outcomes[4].results, [may_not_write("ann", "a2")]);
    assert_eq!(machine.state_hash(), together.state_hash());
    assert_eq!(machine.reader().content_hash().unwrap(), together.reader().content_hash().unwrap());
    machine.checkpoint(&folder.path().join("copy")).unwrap();
    let engine = raftkv_storage::state::RocksEngine::open(&folder.path().join("copy"), &small_options()).unwrap();
    let mut copy = StateMachine::open_existing(engine).unwrap();
    assert_eq!((copy.access(), copy.reader().is_guarded()), (together.access(), true));
    assert_eq!(by(&mut copy, "ann", put(b"a2")), may_not_write("ann", "a2"));
}

#[test]
fn a_user_and_its_credentials_end_together_or_not_at_all() {
    let mut machine = guarded(MemoryEngine::new());
    for key in [&b"token/1"[..], b"token/2", b"token/3"] {
        by(&mut machine, "root", put(key));
    }
    let token_keys = vec![&b"token/1"[..], b"token/2", b"token/expired"];
    let credentials = EndedCredentials { revocation: Some((b"deleted/ann", 7)), token_keys };
    let mut delete = |sender: &str, seen| {
        let change = AccessChange { seen, is_on: true, rows: vec![AccessRow::User("ann".into(), None)] };
        apply_at(
            &mut machine,
            0,
            &[EncodedCommand::of(&Command::DeleteUser { change, credentials: Box::new(credentials.clone()) }, None)
                .as_user(sender)],
        );
        let reader = machine.reader();
        let tokens = reader.count(raftkv_storage::payload::KeyRange { start: b"token/", end: None }, None).unwrap();
        let revoked_at = reader.access().revocations().get(&b"deleted/ann"[..]).copied();
        (reader.access().user("ann").is_some(), revoked_at, tokens, reader.revision())
    };
    assert_eq!(delete("bob", 1), (true, None, 3, 4), "only root may delete a user");
    assert_eq!(delete("root", 0), (true, None, 3, 4), "the change is outdated");
    assert_eq!(delete("root", 1), (false, Some(7), 1, 5));
}
