use super::*;
use crate::payload::{Compare, CompareTarget, Condition, RangeLimits, RangeRead, Relation};
use crate::state::Batch as _;
use crate::state::engine::memory::MemoryEngine;
use proptest::prelude::*;
use std::collections::BTreeSet;

fn permission(start: &str, end: Option<&str>, rights: &str) -> Permission {
    let bytes = |key: &str| Bytes::copy_from_slice(key.as_bytes());
    Permission { start: bytes(start), end: end.map(bytes), read: rights.contains('r'), write: rights.contains('w') }
}

fn access(roles: &[(&str, Vec<Permission>)], users: &[(&str, &[&str])]) -> Access {
    let roles = roles
        .iter()
        .map(|(name, permissions)| AccessRow::Role((*name).into(), Some(Role { permissions: permissions.clone() })));
    let users = users.iter().map(|(name, roles)| {
        let roles = roles.iter().map(|role| (*role).to_owned()).collect();
        AccessRow::User((*name).into(), Some(User { password: None, roles }))
    });
    let mut access = Access::default();
    access.change(&AccessChange { seen: 0, is_on: true, rows: roles.chain(users).collect() }, |_, _| {});
    access
}

fn range<'a>(start: &'a str, end: Option<&'a str>) -> KeyRange<'a> {
    KeyRange { start: start.as_bytes(), end: end.map(str::as_bytes) }
}

#[test]
fn roles_allow_together_what_they_cover_without_a_gap() {
    let roles = [
        ("left", vec![permission("a", Some("c"), "r"), permission("b", Some("f"), "rw")]),
        ("right", vec![permission("f", Some("h"), "r"), permission("k", None, "r")]),
    ];
    let access = access(&roles, &[("ann", &["left", "right", "missing"]), ("bob", &["left"]), ("root", &[ROOT])]);
    let read = |user: &str, start, end| access.may(user, Right::Read, range(start, end));
    assert_eq!(read("ann", "a", Some("h")), Ok(()));
    assert_eq!(read("ann", "l", None), Ok(()));
    let denied = |key: &'static str| Err(Denied::Read { user: "ann".into(), key: key.into() });
    assert_eq!(read("ann", "a", Some("h\0")), denied("h"));
    assert_eq!(read("ann", "g", None), denied("h"));
    assert_eq!(read("ann", "", Some("b")), denied(""));
    assert_eq!(read("bob", "e", Some("g")), Err(Denied::Read { user: "bob".into(), key: "f".into() }));
    assert_eq!(read("eve", "a", Some("a\0")), Err(Denied::NoUser { user: "eve".into() }));
    assert_eq!(read("root", "", None), Ok(()));
    assert_eq!(access.may("ann", Right::Write, range("b", Some("f"))), Ok(()));
    let error = access.may("ann", Right::Write, range("a", Some("c"))).unwrap_err();
    assert_eq!(error.to_string(), "user `ann` may not write the key `a`");
    assert_eq!(read("bob", "z", Some("y")), Ok(()), "there is nothing in an empty range");
}

#[test]
fn only_root_writes_the_stores_own_keys() {
    let access = access(&[("all", vec![permission("", None, "rw")])], &[("ann", &["all"]), ("root", &[ROOT])]);
    let own = Err(Denied::Write { user: "ann".into(), key: ".raftkv/".into() });
    assert_eq!(access.may("ann", Right::Write, KeyRange::ALL), own);
    let token = range(".raftkv/tokens/1", Some(".raftkv/tokens/1\0"));
    assert!(access.may("ann", Right::Write, token).is_err() && access.may("root", Right::Write, token).is_ok());
    assert_eq!(access.may("ann", Right::Read, KeyRange::ALL), Ok(()), "a role for all keys can list all keys");
    assert_eq!(access.may("ann", Right::Write, range("", Some(".raftkv/"))), Ok(()));
    assert_eq!(access.may("ann", Right::Write, range(".raftkv0", None)), Ok(()));
}

#[test]
fn a_command_needs_what_all_its_parts_need() {
    let roles = [("r", vec![permission("a", Some("b"), "r")]), ("w", vec![permission("a", Some("b"), "w")])];
    let access = access(&roles, &[("reader", &["r"]), ("writer", &["w"]), ("both", &["r", "w"])]);
    let limits = RangeLimits { keys_max: 1, bytes_max: 1 };
    let (all, one) = (range("a", Some("b")), range("a1", Some("a1\0")));
    let put = Put::new(b"a1", b"v");
    let compare = Compare { range: one, target: CompareTarget::Version(0), relation: Relation::Equal };
    let transaction = |compares: &[Compare<'static>], failure: Vec<Operation<'static>>| Command::Transaction {
        transaction: Transaction { compares: compares.to_vec(), success: vec![], failure },
        limits,
    };
    let nested = |operation: Operation<'static>| {
        vec![Operation::Transaction(Transaction { success: vec![operation], ..Transaction::default() })]
    };
    let delete = |previous| Command::DeleteRange { range: all, limits, previous };
    // The columns: the reader, the writer, both.
    let cases = [
        (Command::Put(put), "-wb"),
        (Command::Put(Put { previous: true, ..put }), "--b"),
        (Command::Put(Put { condition: Some(Condition::Absent), ..put }), "--b"),
        (delete(false), "-wb"),
        (delete(true), "--b"),
        (transaction(&[compare], vec![]), "r-b"),
        (transaction(&[], vec![Operation::Put(put)]), "-wb"),
        (transaction(&[compare], vec![Operation::Put(put)]), "--b"),
        (transaction(&[], nested(Operation::Range(RangeRead::all_of(all)))), "r-b"),
        (transaction(&[], nested(Operation::DeleteRange { range: all, previous: true })), "--b"),
        (transaction(&[], vec![]), "rwb"),
        (Command::OpenSession { ttl_ms: 1, sessions_max: 1, answers_max: 1 }, "rwb"),
        (Command::Compact { revision: 1 }, "---"),
        (Command::ChangeAccess(AccessChange { seen: 1, is_on: false, rows: vec![] }), "---"),
    ];
    for (command, expected) in cases {
        let may = ["reader", "writer", "both"].map(|user| access.may_apply(user, &command).is_ok());
        assert_eq!(may.as_slice(), expected.bytes().map(|mark| mark != b'-').collect::<Vec<_>>(), "{command:?}");
        assert!(access.may_apply("nobody", &command).is_err(), "{command:?}");
    }
}

#[test]
fn users_and_roles_are_the_same_after_a_restart() {
    let engine = MemoryEngine::new();
    let mut access = Access::default();
    let mut change = |rows: Vec<AccessRow>, is_on| {
        let mut batch = engine.batch(0);
        access.change(&AccessChange { seen: access.revision(), is_on, rows }, |key, row| match row {
            Some(row) => batch.put(Table::Meta, key, row),
            None => batch.delete(Table::Meta, key),
        });
        engine.write(batch).unwrap();
        assert_eq!(Access::load(&engine, Rules::of(8)).unwrap(), access);
    };
    let role = Role { permissions: vec![permission("a", None, "r"), permission("b", Some("c"), "w")] };
    let user = User { password: Some("hash".into()), roles: BTreeSet::from(["reader".into(), ROOT.into()]) };
    change(vec![AccessRow::Role("reader".into(), Some(role)), AccessRow::User("ann".into(), Some(user))], true);
    change(vec![AccessRow::User("b/ob".into(), Some(User::default())), AccessRow::Role("reader".into(), None)], false);
    change(vec![AccessRow::User("ann".into(), None)], false);
    assert_eq!((access.revision(), access.users().count(), access.roles().count()), (3, 1, 0));
}

proptest! {
    /// Compares the range check with a check of every single key.
    #[test]
    fn a_range_is_allowed_if_each_of_its_keys_is(
        permissions in prop::collection::vec((0u8..12, prop::option::of(0u8..12), any::<bool>()), 0..6),
        start in 0u8..12,
        end in prop::option::of(0u8..12),
    ) {
        // Beyond the store's own keys.
        let named = |number: u8| vec![b'a' + number];
        let permission = |(start, end, _): &(u8, Option<u8>, bool)| Permission {
            start: named(*start).into(),
            end: end.map(|end| named(end).into()),
            read: true,
            write: false,
        };
        let of = |second: bool| permissions.iter().filter(|it| it.2 == second).map(permission).collect::<Vec<_>>();
        let access = access(&[("one", of(false)), ("two", of(true))], &[("ann", &["one", "two"])]);
        // The last key stands for all keys after it.
        let asked = |key: &u8| *key >= start && end.is_none_or(|end| *key < end);
        let allowed = |key: &u8| {
            permissions.iter().any(|(from, to, _)| key >= from && to.is_none_or(|to| *key < to))
        };
        let forbidden = (0..13).filter(asked).find(|key| !allowed(key));
        let (start, end) = (named(start), end.map(named));
        let found = access.may("ann", Right::Read, KeyRange { start: &start, end: end.as_deref() });
        let expected = forbidden.map(|key| Denied::Read { user: "ann".into(), key: named(key).into() });
        prop_assert_eq!(found.err(), expected);
    }
}
