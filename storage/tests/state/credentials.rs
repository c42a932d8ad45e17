//! Credentials in commands, and records (`docs/decisions/0048-credentials.md`).

use super::support::{apply_at, in_session, one_at, open, plain, raise_format};
use raftkv_storage::payload::{
    AccessChange, AccessRow, Certificate, Command, Credential, EncodedCommand, LeaseBinding, Put, RecordChange, User,
    password_id,
};
use raftkv_storage::state::{MemoryEngine, Outcome, ROOT, Revoked, StateMachine};

const TOKEN: &str = "tokens/00000000002a";

fn record<'a>(name: &'a str, value: Option<&'a str>, ttl_ms: Option<u64>) -> Command<'a> {
    Command::ChangeRecord(RecordChange { name, value: value.map(str::as_bytes), expected: None, ttl_ms })
}

fn set_password(seen: u64, hash: &str) -> Command<'static> {
    let user = User { password: Some(hash.to_owned()), roles: [ROOT.to_owned()].into() };
    Command::ChangeAccess(AccessChange { seen, is_on: true, rows: vec![AccessRow::User("ann".into(), Some(user))] })
}

fn by(credential: Credential<'_>, command: EncodedCommand) -> EncodedCommand {
    command.sent_by(Some("ann"), &credential.encode())
}

fn names(machine: &StateMachine<MemoryEngine>) -> Vec<String> {
    machine.reader().records("").unwrap().into_keys().collect()
}

#[test]
fn a_command_after_the_revocation_of_its_credential_changes_nothing_and_gets_no_stored_response() {
    let none = Credential::default();
    let certificate =
        Credential { certificate: Some(Certificate { id: 7, issued: 5, is_own: true, user: "ann" }), ..none };
    let of_certificate = Revoked::Certificate { id: 7, user: "ann".into() };
    let revoke = |subject: &'static str| Command::RevokeCertificates { subject: subject.as_bytes(), time: 5 };
    for (credential, revocation, reason) in [
        (Credential { token: Some(42), ..none }, record(TOKEN, None, None), Revoked::Token),
        (Credential { password: Some(password_id("old")), ..none }, set_password(1, "new"), Revoked::Login),
        (certificate, revoke("key/0000000000000007"), of_certificate.clone()),
        (certificate, revoke("user/ann"), of_certificate),
        (certificate, revoke("deleted/ann"), Revoked::DeletedUser { id: 7, user: "ann".into() }),
    ] {
        let mut machine = open(MemoryEngine::new());
        apply_at(&mut machine, 1, &raise_format());
        apply_at(&mut machine, 1, &[plain(record(TOKEN, Some("{}"), None)), plain(set_password(0, "old"))]);
        let open = by(none, plain(Command::OpenSession { ttl_ms: 1000, sessions_max: 1, answers_max: 9 }));
        let [Outcome::SessionOpened { id }] = apply_at(&mut machine, 1, &[open])[..] else { panic!() };
        let put = |sequence| by(credential, in_session(id, sequence, 1, Command::Put(Put::new(b"k", b"v"))));

        let outcomes = apply_at(&mut machine, 1, &[put(1), by(none, plain(revocation)), put(1), put(2)]);
        assert_eq!(outcomes[0], Outcome::Put { revision: 2, previous: None });
        assert_eq!(outcomes[2..], [Outcome::Revoked(reason.clone()), Outcome::Revoked(reason)]);
        assert_eq!(machine.revision(), 2);
    }
}

#[test]
fn a_user_without_a_credential_is_accepted_only_before_the_raise() {
    let mut machine = open(MemoryEngine::new());
    let put = plain(Command::Put(Put::new(b"k", b"v"))).as_user("ann");
    let outcomes = apply_at(&mut machine, 1, &[vec![put.clone()], raise_format(), vec![put]].concat());
    assert!(matches!(outcomes[..], [Outcome::Put { .. }, .., Outcome::UserMissing]), "{outcomes:?}");
}

#[test]
fn the_raise_moves_the_records_with_their_times_and_leaves_other_keys() {
    let engine = MemoryEngine::new();
    let mut machine = open(engine.clone());
    let mut raises = raise_format();
    raises.truncate(6);
    apply_at(&mut machine, 1, &raises);
    let put = |key: &'static str, lease| plain(Command::Put(Put { lease, ..Put::new(key.as_bytes(), b"{}") }));
    let keys = [
        put(".raftkv/tokens/a", LeaseBinding::TimeToLive { ttl_ms: 1000 }),
        put(".raftkv/promotions/c/4", LeaseBinding::None),
        put(".raftkv/notes", LeaseBinding::None),
    ];
    apply_at(&mut machine, 1, &keys);
    assert_eq!(names(&machine), ["promotions/c/4", "tokens/a"]);

    assert_eq!(one_at(&mut machine, 1, Command::RaiseFormat { to: 9 }), Outcome::FormatRaised { format: 9 });
    apply_at(&mut machine, 2, &[put(".raftkv/tokens/forged", LeaseBinding::None)]);
    let mut machine = open(engine);
    assert_eq!((machine.revision(), names(&machine)), (6, vec!["promotions/c/4".into(), "tokens/a".into()]));
    let exists = |key: &str| machine.reader().get(key.as_bytes(), None).unwrap().is_some();
    assert_eq!([".raftkv/tokens/a", ".raftkv/notes", ".raftkv/tokens/forged"].map(exists), [false, true, true]);

    one_at(&mut machine, 1001, record("tokens/b", Some("{}"), Some(1)));
    assert_eq!(names(&machine), ["promotions/c/4", "tokens/b"]);
}
