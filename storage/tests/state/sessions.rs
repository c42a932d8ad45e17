//! Sessions: a command that arrives twice is applied once, and gets the same response both times.

use super::support::{NO_LIMITS, apply_at, in_session, one_at, open, plain, rocks, small_options};
use raftkv_storage::payload::{Command, Condition, EncodedCommand, KeyRange, Put, SessionCall};
use raftkv_storage::state::{Engine, MemoryEngine, Outcome, ResponseLimits, RocksEngine, StateMachine, Thresholds};

const EXPIRE: Command<'static> = Command::Expire { leases_max: 100, sessions_max: 100, keys_max: 100 };

fn open_session<E: Engine>(machine: &mut StateMachine<E>, time_ms: u64, ttl_ms: u64, answers_max: u32) -> u64 {
    let opened = one_at(machine, time_ms, Command::OpenSession { ttl_ms, sessions_max: 10, answers_max });
    let Outcome::SessionOpened { id } = opened else { panic!("no session was opened: {opened:?}") };
    id
}

fn create<'a>(key: &'a [u8], value: &'a [u8]) -> Command<'a> {
    Command::Put(Put { condition: Some(Condition::Absent), ..Put::new(key, value) })
}

fn call<E: Engine>(machine: &mut StateMachine<E>, time_ms: u64, command: EncodedCommand) -> Outcome {
    apply_at(machine, time_ms, &[command]).remove(0)
}

#[test]
fn a_retry_returns_the_first_answer_and_changes_nothing() {
    let mut machine = open(MemoryEngine::new());
    let session = open_session(&mut machine, 0, 1_000, 8);
    let once = in_session(session, 1, 0, create(b"k", b"v"));
    let written = Outcome::Put { revision: 2, previous: None };
    // Send the command twice in one run, and again later.
    assert_eq!(apply_at(&mut machine, 0, &[once.clone(), once.clone()]), [written.clone(), written.clone()]);
    one_at(&mut machine, 0, Command::Put(Put::new(b"k", b"by somebody else")));
    assert_eq!(call(&mut machine, 0, once), written);
    assert_eq!(machine.revision(), 3);
    assert_eq!(machine.reader().get(b"k", None).unwrap().unwrap().value, &b"by somebody else"[..]);
}

#[test]
fn a_refusal_is_kept_as_an_answer() {
    let mut machine = open(MemoryEngine::new());
    let session = open_session(&mut machine, 0, 1_000, 8);
    one_at(&mut machine, 0, Command::Put(Put::new(b"k", b"there")));
    let refused = call(&mut machine, 0, in_session(session, 1, 0, create(b"k", b"v")));
    assert!(matches!(refused, Outcome::ConditionFailed { existing: Some(_) }));
    one_at(&mut machine, 0, Command::DeleteRange { range: KeyRange::ALL, limits: NO_LIMITS, previous: false });
    assert_eq!(call(&mut machine, 0, in_session(session, 1, 0, create(b"k", b"v"))), refused);
    assert_eq!(machine.reader().get(b"k", None).unwrap(), None);
    let unknown = call(&mut machine, 0, in_session(session, 2, 0, Command::RevokeLease { id: 1 }));
    assert_eq!(unknown, Outcome::LeaseUnknown { id: 1 });
}

#[test]
fn numbers_may_arrive_in_any_order_and_old_answers_are_forgotten() {
    let mut machine = open(MemoryEngine::new());
    let session = open_session(&mut machine, 0, 1_000, 8);
    let put = |sequence, oldest| in_session(session, sequence, oldest, Command::Put(Put::new(b"k", b"v")));
    for sequence in [3, 1, 2] {
        assert!(matches!(call(&mut machine, 0, put(sequence, 0)), Outcome::Put { .. }));
    }
    assert_eq!(call(&mut machine, 0, put(4, 3)), Outcome::Put { revision: 5, previous: None });
    let forgotten = |sequence| Outcome::AnswerForgotten { sequence, oldest: 3 };
    assert_eq!(call(&mut machine, 0, put(2, 0)), forgotten(2), "the client cannot take its confirmation back");
    assert_eq!(call(&mut machine, 0, put(1, 1)), forgotten(1));
    assert_eq!(call(&mut machine, 0, put(3, 0)), Outcome::Put { revision: 2, previous: None });
    assert_eq!(machine.revision(), 5);
}

#[test]
fn kept_answers_are_bounded_until_the_client_confirms_them() {
    let mut machine = open(MemoryEngine::new());
    let session = open_session(&mut machine, 0, 1_000, 2);
    let put = |sequence, oldest| in_session(session, sequence, oldest, Command::Put(Put::new(b"k", b"v")));
    call(&mut machine, 0, put(1, 0));
    call(&mut machine, 0, put(2, 0));
    assert_eq!(call(&mut machine, 0, put(3, 0)), Outcome::AnswersFull { answers_max: 2 });
    assert_eq!(machine.revision(), 3, "it was not carried out");
    assert_eq!(call(&mut machine, 0, put(3, 2)), Outcome::Put { revision: 4, previous: None });
}

#[test]
fn sessions_are_bounded() {
    let mut machine = open(MemoryEngine::new());
    let open_one = Command::OpenSession { ttl_ms: 100, sessions_max: 1, answers_max: 1 };
    assert_eq!(one_at(&mut machine, 0, open_one.clone()), Outcome::SessionOpened { id: 1 });
    assert_eq!(one_at(&mut machine, 0, open_one.clone()), Outcome::SessionsFull { sessions_max: 1 });
    assert_eq!(one_at(&mut machine, 0, Command::CloseSession { id: 1 }), Outcome::SessionClosed);
    assert_eq!(one_at(&mut machine, 0, Command::CloseSession { id: 1 }), Outcome::SessionClosed, "again");
    assert_eq!(one_at(&mut machine, 0, open_one), Outcome::SessionOpened { id: 2 }, "no number twice");
}

#[test]
fn an_ended_session_refuses_commands() {
    let mut machine = open(MemoryEngine::new());
    let session = open_session(&mut machine, 0, 1_000, 8);
    let once = in_session(session, 1, 0, create(b"k", b"v"));
    call(&mut machine, 0, once.clone());
    one_at(&mut machine, 0, Command::CloseSession { id: session });
    one_at(&mut machine, 0, Command::DeleteRange { range: KeyRange::ALL, limits: NO_LIMITS, previous: false });
    assert_eq!(call(&mut machine, 0, once), Outcome::SessionUnknown { id: session });
    assert_eq!(machine.reader().get(b"k", None).unwrap(), None);
}

#[test]
fn a_session_may_close_itself() {
    let mut machine = open(MemoryEngine::new());
    let session = open_session(&mut machine, 0, 1_000, 8);
    let close = in_session(session, 1, 0, Command::CloseSession { id: session });
    assert_eq!(call(&mut machine, 0, close.clone()), Outcome::SessionClosed);
    assert_eq!(call(&mut machine, 0, close), Outcome::SessionUnknown { id: session });
}

#[test]
fn a_session_ends_after_its_time_to_live_without_use() {
    let mut machine = open(MemoryEngine::new());
    let session = open_session(&mut machine, 100, 1_000, 1);
    assert_eq!(machine.next_expiry_ms(), Some(1_100));
    let put = |sequence| in_session(session, sequence, 0, Command::Put(Put::new(b"k", b"v")));
    call(&mut machine, 500, put(1));
    // A rejected command also extends the session.
    assert_eq!(call(&mut machine, 600, put(2)), Outcome::AnswersFull { answers_max: 1 });
    assert_eq!(machine.next_expiry_ms(), Some(1_600));
    let expired = |sessions| Outcome::Expired { leases: 0, sessions, deleted: 0 };
    assert_eq!(one_at(&mut machine, 1_599, EXPIRE), expired(0));
    let late = call(&mut machine, 1_700, put(1));
    assert_eq!(late, Outcome::Put { revision: 2, previous: None }, "due, and not over");
    assert_eq!(one_at(&mut machine, 2_700, EXPIRE), expired(1));
    assert_eq!((machine.next_expiry_ms(), machine.revision()), (None, 2));
    assert_eq!(call(&mut machine, 2_700, put(1)), Outcome::SessionUnknown { id: session });
}

#[test]
fn the_longest_overdue_sessions_end_first_within_the_limit() {
    let mut machine = open(MemoryEngine::new());
    let [late, early] = [300, 100].map(|ttl_ms| open_session(&mut machine, 0, ttl_ms, 1));
    let expire = Command::Expire { leases_max: 0, sessions_max: 1, keys_max: 0 };
    assert_eq!(one_at(&mut machine, 500, expire), Outcome::Expired { leases: 0, sessions: 1, deleted: 0 });
    let put = |session| in_session(session, 1, 0, Command::Put(Put::new(b"k", b"v")));
    assert_eq!(call(&mut machine, 500, put(early)), Outcome::SessionUnknown { id: early });
    assert!(matches!(call(&mut machine, 500, put(late)), Outcome::Put { .. }));
}

/// Caches short responses, and a long response that needs its own row.
fn with_answers<E: Engine>(mut machine: StateMachine<E>) -> (StateMachine<E>, u64, Vec<(u64, Outcome)>) {
    let session = open_session(&mut machine, 0, 1_000, 8);
    let large = Command::Put(Put::new(b"large", &[7; 10_000]));
    let previous = Command::Put(Put { previous: true, ..Put::new(b"large", b"") });
    let commands = [(1, create(b"k", b"v")), (2, large), (3, previous), (4, create(b"k", b"v"))];
    let answers = commands.map(|(sequence, command)| {
        (sequence, call(&mut machine, 10 * sequence, in_session(session, sequence, 0, command)))
    });
    (machine, session, answers.into())
}

fn nothing(session: u64, sequence: u64, oldest: u64) -> EncodedCommand {
    in_session(session, sequence, oldest, Command::KeepLeaseAlive { id: 1 })
}

#[test]
fn answers_survive_a_restart_and_are_in_snapshots() {
    let directory = tempfile::tempdir().unwrap();
    let (live, copy) = (directory.path().join("live"), directory.path().join("copy"));
    let (mut machine, session, answers) = with_answers(rocks(&live));
    assert!(matches!(&answers[2].1, Outcome::Put { previous: Some(pair), .. } if pair.value.len() == 10_000));
    machine.checkpoint(&copy).unwrap();
    machine.flush(true).unwrap();
    drop(machine);
    for path in [live, copy] {
        let mut machine = open(RocksEngine::open(&path, &small_options()).unwrap());
        assert_eq!(machine.next_expiry_ms(), Some(1_040));
        for (sequence, answer) in &answers {
            assert_eq!(call(&mut machine, 50, nothing(session, *sequence, 0)), *answer);
        }
        assert_eq!(machine.revision(), 4);
        let next = open_session(&mut machine, 50, 1, 1);
        assert_eq!(next, session + 1);
    }
}

#[test]
fn reading_a_kept_answer_changes_nothing() {
    let (mut machine, session, answers) = with_answers(open(MemoryEngine::new()));
    let (reader, hash) = (machine.reader(), machine.state_hash());
    let kept =
        |session, sequence| reader.stored_response(SessionCall { session, sequence, oldest: sequence }, None).unwrap();
    for (sequence, answer) in &answers {
        assert_eq!(kept(session, *sequence), Some((4, answer.clone())), "{sequence}");
    }
    assert_eq!((kept(session, 5), kept(session + 1, 1)), (None, None));
    assert_eq!(machine.state_hash(), hash);
    assert_eq!(machine.next_expiry_ms(), Some(1_040), "the session ends when it would have");
    call(&mut machine, 50, nothing(session, 5, 3));
    assert_eq!((kept(session, 1), kept(session, 2)), (None, None), "forgotten");
    assert!(kept(session, 3).is_some() && kept(session, 5).is_some());
    one_at(&mut machine, 50, Command::CloseSession { id: session });
    assert_eq!(kept(session, 3), None);
}

#[test]
fn rows_of_long_answers_are_removed_with_the_answer_or_the_session() {
    use raftkv_storage::state::{Cursor as _, Snapshot as _, Table};
    let answer_rows = |machine: &StateMachine<MemoryEngine>| {
        let reader = machine.reader();
        let snapshot = reader.engine().snapshot();
        let mut cursor = snapshot.cursor(Table::Meta, b"session-answer/", Some(b"session-answer0"));
        cursor.seek_first();
        let mut count = 0;
        while cursor.item().is_some() {
            count += 1;
            cursor.next();
        }
        count
    };
    let (mut machine, session, answers) = with_answers(open(MemoryEngine::new()));
    assert_eq!(answer_rows(&machine), 1);
    assert_eq!(call(&mut machine, 50, nothing(session, 3, 3)), answers[2].1, "not forgotten yet");
    call(&mut machine, 50, nothing(session, 4, 4));
    assert_eq!(answer_rows(&machine), 0);
    let (mut machine, session, _) = with_answers(open(MemoryEngine::new()));
    one_at(&mut machine, 50, Command::CloseSession { id: session });
    assert_eq!(answer_rows(&machine), 0);
}

#[test]
fn answers_of_a_session_are_hashed() {
    let hash = |commands: &[EncodedCommand]| {
        let mut machine = open(MemoryEngine::new());
        open_session(&mut machine, 0, 100, 8);
        apply_at(&mut machine, 0, commands);
        machine.state_hash()
    };
    let [keep, put] = [Command::KeepLeaseAlive { id: 1 }, Command::KeepLeaseAlive { id: 2 }];
    assert_ne!(hash(&[in_session(1, 1, 0, keep.clone())]), hash(&[in_session(1, 1, 0, put)]));
    assert_ne!(hash(&[in_session(1, 1, 0, keep.clone())]), hash(&[plain(keep)]));
}

#[test]
fn the_responses_of_all_sessions_together_are_limited() {
    let mut machine = open(MemoryEngine::new());
    for to in 3..=7 {
        one_at(&mut machine, 0, Command::RaiseFormat { to });
    }
    let responses = ResponseLimits { responses_max: 5, reserved: 2, inline_bytes_max: 1_000 };
    machine.set_thresholds(Thresholds { responses, ..Thresholds::default() });
    let [careless, modest] = [(); 2].map(|()| open_session(&mut machine, 0, 1_000, 100));
    let put = |session, sequence, oldest| {
        in_session(session, sequence, oldest, Command::Put(Put { previous: true, ..Put::new(b"k", &[7; 900]) }))
    };
    let first: Vec<Outcome> = (1..=5).map(|sequence| call(&mut machine, 0, put(careless, sequence, 0))).collect();
    assert_eq!(call(&mut machine, 0, put(careless, 6, 0)), Outcome::AnswersFull { answers_max: 2 });
    assert!(matches!(call(&mut machine, 0, put(modest, 1, 0)), Outcome::Put { .. }));

    let row = [&b"session/"[..], &careless.to_be_bytes()].concat();
    let in_memory = machine.reader().engine().load(raftkv_storage::state::Table::Meta, &row).unwrap().unwrap();
    assert!(in_memory.len() < 3 * 900, "{} bytes are inline", in_memory.len());
    assert_eq!(call(&mut machine, 0, put(careless, 5, 0)), first[4]);
    assert!(matches!(call(&mut machine, 0, put(careless, 6, 4)), Outcome::Put { .. }));
}
