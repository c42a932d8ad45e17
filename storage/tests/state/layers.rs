//! Layers in memory: they read like a plain engine, and survive a crash at each step of a flush.

use super::support::{apply, apply_in_runs, bootstrap, delete, entries, generate, open, put, rocks, small_options};
use proptest::collection::vec;
use proptest::prelude::*;
use proptest::sample::select;
use raft::{Entry, LogIndex, LogPosition, Term};
use raftkv_storage::payload::KeyRange;
use raftkv_storage::state::{
    Batch, ChangePosition, Cursor, Engine, Interest, Layered, MemoryEngine, NewStart, PartBounds, RocksEngine,
    ScanOptions, Snapshot, StateMachine, Table,
};
use std::collections::BTreeMap;
use std::path::Path;
use std::process::Command;

type Key = Vec<u8>;
type Write = (Table, Key, Option<Vec<u8>>);

#[derive(Debug, Clone)]
enum Action {
    Write(Vec<Write>),
    Freeze,
    FlushStep,
    Snapshot,
    DropSnapshots,
    /// Reads from every snapshot taken so far.
    Read(Table, Key, Option<Key>, Vec<Move>),
}

#[derive(Debug, Clone)]
enum Move {
    First,
    Last,
    Seek(Key),
    SeekBack(Key),
    Next,
    Previous,
}

/// Generates few distinct keys, so that operations collide. Some keys differ only after many bytes,
/// or in trailing zeros.
fn keys() -> impl Strategy<Value = Key> {
    (select(&[0, 20][..]), vec(select(&[0, 1, 255][..]), 0..3))
        .prop_map(|(common, rest)| [vec![1; common], rest].concat())
}

fn actions() -> impl Strategy<Value = Vec<Action>> {
    let tables = || select(&Table::ALL[..]);
    let values = (any::<u8>(), select(&[0, 1, 1, 9, 9, 5000][..])).prop_map(|(byte, length)| vec![byte; length]);
    let moves = prop_oneof![
        1 => select(vec![Move::First, Move::Last]),
        1 => keys().prop_map(Move::Seek),
        1 => keys().prop_map(Move::SeekBack),
        8 => select(vec![Move::Next, Move::Previous]),
    ];
    let action = prop_oneof![
        4 => vec((tables(), keys(), prop::option::weighted(0.7, values)), 0..24).prop_map(Action::Write),
        1 => Just(Action::Freeze),
        3 => Just(Action::FlushStep),
        3 => Just(Action::Snapshot),
        1 => Just(Action::DropSnapshots),
        4 => (tables(), keys(), prop::option::of(keys()), vec(moves, 0..20))
            .prop_map(|(table, lower, upper, moves)| Action::Read(table, lower, upper, moves)),
    ];
    vec(action, 1..80)
}

/// Writes rows, and tells the engine which keys are new.
fn write(engine: &impl Engine, rows: &[Write]) {
    let (mut batch, mut exists) = (engine.batch(0), BTreeMap::new());
    for (table, key, value) in rows {
        match value {
            Some(value) => batch.put(*table, key, value),
            None => batch.delete(*table, key),
        }
        let existed = exists.insert((*table, key), value.is_some());
        if value.is_some()
            && *table == Table::Current
            && !existed.unwrap_or(engine.load(*table, key).unwrap().is_some())
        {
            batch.mark_created();
        }
    }
    engine.write(batch).unwrap();
}

/// The item after each move, and then all items in both directions.
fn visit(mut cursor: impl Cursor, moves: &[Move]) -> Vec<Option<(Key, Vec<u8>)>> {
    let passes = [vec![Move::First], vec![Move::Next; 30], vec![Move::Last], vec![Move::Previous; 30]].concat();
    let item_after = |step: &Move| {
        match step {
            Move::First => cursor.seek_first(),
            Move::Last => cursor.seek_last(),
            Move::Seek(key) => cursor.seek(key),
            Move::SeekBack(key) => cursor.seek_at_or_before(key),
            Move::Next | Move::Previous if cursor.item().is_none() => {}
            Move::Next => cursor.next(),
            Move::Previous => cursor.previous(),
        }
        cursor.item().map(|(key, value)| (key.to_vec(), value.to_vec()))
    };
    moves.iter().chain(&passes).map(item_after).collect()
}

fn assert_like_memory(engine: &impl Engine, flush_step: impl Fn(), actions: &[Action]) {
    let (model, mut snapshots) = (MemoryEngine::new(), Vec::new());
    for action in actions {
        match action {
            Action::Write(rows) => {
                write(engine, rows);
                write(&model, rows);
            }
            Action::Freeze => engine.flush(false).unwrap(),
            Action::FlushStep => flush_step(),
            Action::Snapshot => snapshots.push((engine.snapshot(), model.snapshot())),
            Action::DropSnapshots => snapshots.clear(),
            Action::Read(table, lower, upper, moves) => {
                let (table, upper) = (*table, upper.as_deref().filter(|upper| **upper > **lower));
                let both: Vec<&[u8]> = std::iter::once(&lower[..]).chain(upper).collect();
                assert_eq!(engine.load(table, lower), model.load(table, lower));
                assert_eq!(engine.load_many(table, &both), model.load_many(table, &both));
                for (ours, theirs) in &snapshots {
                    assert_eq!(ours.load(table, lower), theirs.load(table, lower));
                    assert_eq!(
                        visit(ours.cursor(table, lower, upper), moves),
                        visit(theirs.cursor(table, lower, upper), moves)
                    );
                }
            }
        }
    }
}

/// Checks hashes, scans and changes against a state that has applied just these entries.
fn assert_has_applied<E: Engine>(machine: &StateMachine<E>, log: &[Entry]) {
    fn seen<E: Engine>(machine: &StateMachine<E>) -> impl Iterator<Item = String> {
        let (reader, newest) = (machine.reader(), machine.revision());
        let hashes = format!("{:?}", (machine.applied(), machine.state_hash(), reader.content_hash().unwrap()));
        let revisions = (reader.compacted_revision() + 1..=newest).rev().take(4).map(move |revision| {
            let scan = reader.scan(ScanOptions { revision: Some(revision), ..ScanOptions::default() }).unwrap();
            let bounds = PartBounds { bytes: usize::MAX, revision_bytes: usize::MAX };
            let changes =
                reader.changes(ChangePosition::start_of(revision), newest, bounds, &mut |_, _| Interest::WithPrevious);
            format!("{:?} {changes:?}", scan.collect::<Vec<_>>())
        });
        std::iter::once(hashes).chain(revisions)
    }
    let mut model = open(MemoryEngine::new());
    apply_in_runs(&mut model, log, &[3]);
    seen(machine).zip(seen(&model)).for_each(|(ours, theirs)| assert_eq!(ours, theirs));
}

/// Checks a state after a crash, and again after the rest of the log. Returns the number of entries
/// that survived the crash.
fn assert_recovers<E: Engine>(mut machine: StateMachine<E>, log: &[Entry]) -> usize {
    let (kept, lost) = log.split_at(machine.applied().index.0.try_into().unwrap());
    assert_has_applied(&machine, kept);
    apply_in_runs(&mut machine, &lost[..lost.len() / 2], &[2]);
    assert_has_applied(&machine, &log[..kept.len() + lost.len() / 2]);
    apply_in_runs(&mut machine, &lost[lost.len() / 2..], &[5]);
    assert_has_applied(&machine, log);
    kept.len()
}

/// Flushes the first half of the log, and crashes after `steps` steps of flushing the second half.
fn crashed(log: &[Entry], steps: usize) -> StateMachine<Layered<MemoryEngine>> {
    let disk = MemoryEngine::new();
    let mut machine = open(Layered::new(disk.clone(), usize::MAX));
    for (half, wait) in [(&log[..log.len() / 2], true), (&log[log.len() / 2..], false)] {
        apply_in_runs(&mut machine, half, &[4]);
        machine.flush(wait).unwrap();
    }
    (0..steps).for_each(|_| machine.reader().engine().flush_step().unwrap());
    disk.crash();
    open(Layered::new(disk, 4096))
}

fn seeded(cases: u32) -> ProptestConfig {
    ProptestConfig {
        cases: crate::sized(cases),
        rng_seed: prop::test_runner::RngSeed::Fixed(1),
        failure_persistence: None,
        ..ProptestConfig::default()
    }
}

proptest! {
    #![proptest_config(seeded(200))]

    #[test]
    fn layers_read_like_the_memory_engine(actions in actions(), layer_bytes in 1..400_000_usize) {
        let layered = Layered::new(MemoryEngine::new(), layer_bytes);
        assert_like_memory(&layered, || layered.flush_step().unwrap(), &actions);
    }

    #[test]
    fn a_crash_after_each_step_of_a_flush_keeps_all_of_the_layer_or_nothing(case in generate::cases()) {
        let log = case.entries();
        let kept = [0, 1, 2, 3, 4].map(|steps| assert_recovers(crashed(&log, steps), &log));
        prop_assert_eq!(kept, [2, 2, 2, 2, 1].map(|part| log.len() / part));
    }
}

proptest! {
    #![proptest_config(seeded(40))]

    #[test]
    fn rocksdb_behind_layers_reads_like_the_memory_engine(actions in actions()) {
        let folder = tempfile::tempdir().unwrap();
        let engine = RocksEngine::create(&folder.path().join("db"), &small_options()).unwrap();
        assert_like_memory(&engine, std::thread::yield_now, &actions);
    }
}

/// Returns a log, half of which fits into a layer and has enough history and changes to get
/// separate files for them.
fn overwrites() -> Vec<Entry> {
    entries(
        &(0..600_u32)
            .map(|number| vec![put(&[1 + (number % 5) as u8; 900], &number.to_be_bytes())])
            .collect::<Vec<_>>(),
    )
}

#[test]
fn a_new_start_does_not_reveal_rows_of_an_unfinished_flush() {
    let hashes = [0, 2].map(|steps| {
        let machine = crashed(&overwrites(), steps);
        let (reader, position) = (machine.reader(), LogPosition { term: Term(1000), index: LogIndex(1000) });
        let (cluster, membership) = (bootstrap().cluster, bootstrap().membership);
        machine.start_anew(&NewStart { cluster, membership, position, margin: 1000, compact: false }).unwrap();
        reader.content_hash().unwrap()
    });
    assert_eq!(hashes[0], hashes[1]);
}

/// The test runs itself under strace, which kills it or makes a system call fail.
#[test]
#[ignore = "needs strace: make test-all"]
fn rocksdb_recovers_from_a_kill_or_a_disk_error_at_each_call_of_a_flush() {
    const CHILD: &str = "RAFTKV_FLUSH_INTO";
    let options = raftkv_storage::state::RocksOptions::SMALL;
    let reopen = |path: &Path| open(RocksEngine::open(path, &options).unwrap());
    let log = overwrites();
    if let Some(path) = std::env::var_os(CHILD) {
        let mut machine = reopen(path.as_ref());
        apply_in_runs(&mut machine, &log[300..], &[50]);
        return machine.flush(true).unwrap();
    }
    let (mut with_rows_ahead, test) = (0, std::thread::current().name().unwrap().to_owned());
    for calls in ["fsync", "fdatasync", "/^link", "/^unlink"] {
        for (step, fault) in (1..).flat_map(|step| [(step, "signal=KILL"), (step, "error=ENOSPC"), (step, "error=EIO")])
        {
            let folder = tempfile::tempdir().unwrap();
            let path = folder.path().join("db");
            apply_in_runs(&mut rocks(&path), &log[..300], &[50]);
            let mut strace = Command::new("strace");
            strace.args(["-f", &format!("--trace={calls}"), &format!("--inject={calls}:{fault}:when={step}")]);
            strace.arg(std::env::current_exe().unwrap()).args(["--ignored", "--exact", &test]).env(CHILD, &path);
            let output = strace.output().expect("strace is installed");
            let machine = reopen(&path);
            let next_revision = (machine.revision() + 1).to_be_bytes();
            let ahead = visit(machine.reader().engine().snapshot().cursor(Table::Changes, &next_revision, None), &[]);
            with_rows_ahead += usize::from(ahead[0].is_some());
            let kept = assert_recovers(machine, &log);
            assert!(kept == 600 || (kept == 300 && !output.status.success()), "{calls} {step} {fault}: {kept}");
            if fault == "signal=KILL" && output.status.code().is_some() {
                assert!(output.status.success(), "{output:?}");
                break;
            }
        }
    }
    assert!(with_rows_ahead > 0, "no fault fell between the steps");
}

#[test]
fn counts_agree_with_scans_while_keys_come_and_go() {
    let folder = tempfile::tempdir().unwrap();
    let mut machine = rocks(&folder.path().join("db"));
    let (reader, key) = (machine.reader(), |number: u32| (number * 7919 % 10_000).to_be_bytes());
    apply(&mut machine, &[(0..5000).map(|number| put(&key(number), b"value")).collect()]);
    std::thread::scope(|scope| {
        let writer = scope.spawn(|| {
            for number in 0..5000 {
                apply(&mut machine, &[vec![delete(&key(3 * number)), put(&key(5000 + number), &[0; 200])]]);
            }
        });
        for round in (0..100_000_u32).take_while(|round| *round < 20 || !writer.is_finished()) {
            let (start, revision) = (key(round), Some(reader.revision().saturating_sub((round % 40).into()).max(1)));
            let scan = reader.scan(ScanOptions { start: start.to_vec().into(), revision, ..ScanOptions::default() });
            assert_eq!(
                reader.count(KeyRange { start: &start, end: None }, revision).unwrap(),
                scan.unwrap().count() as u64
            );
        }
    });
}
