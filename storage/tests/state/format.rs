//! The format in effect and the cluster time as parts of the state, and the rules in which the formats differ.

use super::support::{NO_LIMITS, apply_at, apply_in_runs, bootstrap, in_session, one_at, open, plain};
use bytes::Bytes;
use raft::{Entry, EntryKind, LogIndex, LogPosition, Term};
use raftkv_storage::format::{STATE_FORMAT, STATE_FORMAT_OLDEST};
use raftkv_storage::payload::{BatchEncoder, Command, KeyRange, LeaseBinding, Operation, Put, RangeRead, Transaction};
use raftkv_storage::state::{Engine, MemoryEngine, NewStart, Outcome, StateError, StateMachine, Table};

fn batch(index: u64, command: &Command<'_>, time_ms: Option<u64>) -> Entry {
    let mut encoder = BatchEncoder::new();
    encoder.push(command);
    let payload: Bytes = encoder.take(time_ms);
    Entry { term: Term(1), index: LogIndex(index), kind: EntryKind::Command, payload }
}

const WRITE: Command<'static> =
    Command::Put(Put { key: b"k", value: Some(b"v"), lease: LeaseBinding::None, condition: None, previous: false });

fn raise(index: u64, to: u32) -> Entry {
    batch(index, &Command::RaiseFormat { to }, None)
}

fn log() -> Vec<Entry> {
    vec![
        batch(1, &WRITE, None),
        raise(2, 3),
        batch(3, &WRITE, Some(5_000)),
        // The next leader's clock is behind.
        batch(4, &WRITE, Some(4_000)),
        raise(5, 3),
        batch(6, &WRITE, Some(5_001)),
    ]
}

#[test]
fn format_and_time_do_not_depend_on_the_runs() {
    let mut hashes = Vec::new();
    for runs in [&[1][..], &[6], &[2, 4], &[3]] {
        let engine = MemoryEngine::new();
        let mut machine = open(engine.clone());
        assert_eq!((machine.format(), machine.time_ms()), (STATE_FORMAT_OLDEST, 0), "a new state");
        let outcomes = apply_in_runs(&mut machine, &log()[..4], runs);
        assert_eq!(outcomes[1].results, [Outcome::FormatRaised { format: 3 }]);
        assert_eq!((machine.format(), machine.time_ms()), (3, 5_000), "time does not go back");
        apply_in_runs(&mut machine, &log()[4..], runs);
        assert_eq!((machine.format(), machine.time_ms()), (3, 5_001));
        assert_eq!(machine.reader().time_ms(), 5_001);
        hashes.push((machine.state_hash(), machine.reader().content_hash().unwrap()));
        machine.flush(true).unwrap();
        drop(machine);
        let machine = open(engine);
        assert_eq!((machine.format(), machine.time_ms()), (3, 5_001), "after a restart");
        assert_eq!(machine.reader().time_ms(), 5_001, "after a restart");
    }
    assert!(hashes.windows(2).all(|pair| pair[0] == pair[1]), "{hashes:?}");
}

#[test]
fn the_format_is_raised_one_step_at_a_time_up_to_the_newest() {
    let mut machine = open(MemoryEngine::new());
    let log = [
        raise(1, 4),
        raise(2, 3),
        raise(3, 3),
        raise(4, 4),
        raise(5, 3),
        raise(6, 5),
        raise(7, 6),
        raise(8, 7),
        raise(9, 8),
        raise(10, 9),
    ];
    let outcomes = apply_in_runs(&mut machine, &log, &[2]);
    let found: Vec<_> = outcomes.into_iter().flat_map(|applied| applied.results).collect();
    assert_eq!(found, [2, 3, 3, 4, 4, 5, 6, 7, 8, 9].map(|format| Outcome::FormatRaised { format }));
    assert_eq!(machine.format(), STATE_FORMAT);
}

#[test]
fn the_time_is_hashed() {
    let hash = |time_ms| {
        let mut machine = open(MemoryEngine::new());
        apply_in_runs(&mut machine, &[batch(1, &WRITE, Some(time_ms))], &[1]);
        machine.state_hash()
    };
    assert_ne!(hash(5_000), hash(5_001));
}

#[test]
fn a_raise_to_an_unknown_format_stops_before_anything_is_applied() {
    let mut machine = open(MemoryEngine::new());
    machine.hold_format(STATE_FORMAT_OLDEST).unwrap();
    let mut outcomes = Vec::new();
    let error = machine.apply_all(&log()[..3], &mut outcomes).unwrap_err();
    assert_eq!(error, StateError::UnknownFormat { found: 3, known: STATE_FORMAT_OLDEST });
    assert!(error.to_string().contains("nothing was changed"), "{error}");
    assert_eq!((machine.applied().index, outcomes.len()), (LogIndex(0), 0));
}

#[test]
fn a_program_that_does_not_know_the_format_does_not_open_the_state() {
    let engine = MemoryEngine::new();
    let mut machine = open(engine.clone());
    apply_in_runs(&mut machine, &log(), &[6]);
    machine.flush(true).unwrap();
    let mut machine = StateMachine::open_existing(engine).unwrap();
    let error = machine.hold_format(STATE_FORMAT_OLDEST).unwrap_err();
    assert_eq!(error, StateError::UnknownFormat { found: 3, known: STATE_FORMAT_OLDEST });
}

#[test]
fn a_state_is_new_until_it_has_a_key_or_another_format() {
    for command in [WRITE, Command::RaiseFormat { to: 3 }] {
        let mut machine = open(MemoryEngine::new());
        apply_at(&mut machine, 0, &[]);
        assert!(machine.is_new(), "the first entry of a term changes nothing");
        one_at(&mut machine, 0, command);
        assert!(!machine.is_new());
    }
}

/// Returns an empty state that one entry has raised to this format.
fn in_format(engine: &MemoryEngine, format: u32) -> StateMachine<MemoryEngine> {
    let mut machine = open(engine.clone());
    apply_at(&mut machine, 1_000, &(3..=format).map(|to| plain(Command::RaiseFormat { to })).collect::<Vec<_>>());
    assert_eq!(machine.format(), format);
    machine
}

fn row(engine: &MemoryEngine, table: Table, key: &[u8]) -> Option<Vec<u8>> {
    engine.load(table, key).unwrap().map(|row| row.to_vec())
}

fn numbers<const N: usize>(numbers: [u64; N]) -> Vec<u8> {
    numbers.map(u64::to_be_bytes).concat()
}

#[test]
fn a_superseded_value_leaves_the_history_table_only_from_format_7_on() {
    let record = [&[1][..], &numbers([2, 2, 1, 0]), &[7; 128]].concat();
    let reference = vec![2, 0, 0, 0, 0, 0, 0, 0, 2, 0, 0, 0, 0];
    for (format, in_history, in_changes) in [(6, record.clone(), None), (7, reference, Some(record))] {
        let engine = MemoryEngine::new();
        let mut machine = in_format(&engine, format);
        apply_at(&mut machine, 1_000, &[plain(Command::Put(Put::new(b"k", &[7; 128]))), plain(WRITE)]);
        let history_key = [&b"k\0\x01"[..], &numbers([3])].concat();
        assert_eq!(row(&engine, Table::History, &history_key), Some(in_history), "format {format}");
        let changes_key = [&[0xff][..], &numbers([3]), &[0; 4]].concat();
        assert_eq!(row(&engine, Table::Changes, &changes_key), in_changes, "format {format}");
    }
}

/// The rows of all sessions hold 4 MiB of responses, which the 1,036th of these exceeds.
#[test]
fn responses_leave_the_row_of_their_session_only_from_format_7_on() {
    const VALUE: &[u8] = &[7; 4_000];
    let pair = [&numbers([1_101, 2, 1_100, 0])[..], b"\0\0\0\x01k\0\0\x0f\xa0", VALUE].concat();
    let last = [&[1, 1][..], &numbers([1_102]), &[1], &pair].concat();
    for (format, inline, in_own_row) in [(6, 1_100, None), (7, 1_036, Some(last.clone()))] {
        let engine = MemoryEngine::new();
        let mut machine = in_format(&engine, format);
        let put = Command::Put(Put { previous: true, ..Put::new(b"k", VALUE) });
        let open = Command::OpenSession { ttl_ms: 60_000, sessions_max: 1, answers_max: 2_000 };
        apply_at(&mut machine, 1_000, &[plain(open), plain(put.clone())]);
        let calls: Vec<_> = (1..=1_100).map(|sequence| in_session(1, sequence, 0, put.clone())).collect();
        apply_at(&mut machine, 1_000, &calls);
        let session = row(&engine, Table::Meta, &[&b"session/"[..], &numbers([1])].concat()).unwrap();
        assert_eq!(session.len(), 33 + 1_100 * 9 + inline * (4 + last.len()), "format {format}");
        let key = [&b"session-answer/"[..], &numbers([1, 1_100])].concat();
        assert_eq!(row(&engine, Table::Meta, &key), in_own_row, "format {format}");
    }
}

#[test]
fn a_read_of_an_abandoned_revision_stops_its_transaction_only_from_format_8_on() {
    let record = [&[1][..], &numbers([102, 102, 1, 0]), b"v"].concat();
    for (format, written) in [(7, Some(record)), (8, None)] {
        let engine = MemoryEngine::new();
        let position = LogPosition { term: Term(2), index: LogIndex(7) };
        let (cluster, membership) = (bootstrap().cluster, bootstrap().membership);
        let restore = NewStart { cluster, membership, position, margin: 100, compact: false };
        in_format(&engine, format).start_anew(&restore).unwrap();
        let read = RangeRead { revision: Some(50), ..RangeRead::all_of(KeyRange::ALL) };
        let success = vec![Operation::Range(read), Operation::Put(Put::new(b"k", b"v"))];
        let transaction = Transaction { success, ..Transaction::default() };
        let outcome = one_at(&mut open(engine.clone()), 1_000, Command::Transaction { transaction, limits: NO_LIMITS });
        assert_eq!(outcome == Outcome::RevisionCompacted { requested: 50, compacted: 101 }, format == 8, "{outcome:?}");
        assert_eq!(row(&engine, Table::Current, b"k"), written, "format {format}");
    }
}

#[test]
fn a_compaction_records_its_cause_only_from_format_8_on() {
    for (format, past) in [(7, None), (8, Some(numbers([0, 0, 0, 1, 0])))] {
        let engine = MemoryEngine::new();
        apply_at(&mut in_format(&engine, format), 1_000, &[plain(WRITE), plain(Command::Compact { revision: 2 })]);
        assert_eq!(row(&engine, Table::Meta, b"compacted"), Some(numbers([2])));
        assert_eq!(row(&engine, Table::Meta, b"past"), past, "format {format}");
    }
}
