//! Compaction of history: which rows are dropped, which stay, and that the space is freed during
//! reads and writes.
//!
//! Some tests write the row `compacted` directly, as the command does.

use super::support::{
    NO_LIMITS, Owned, apply, apply_in_runs, copy_directory, delete_range, entries, one_at, open, put, rocks,
    small_options, wait_until,
};
use raft::{Entry, EntryKind, Term};
use raftkv_storage::payload::{BatchEncoder, Command, KeyRange, Put};
use raftkv_storage::state::{
    Batch, ChangePosition, Cursor, Engine, Interest, MemoryEngine, Outcome, PIN_TIME_MAX, PartBounds, ReadError,
    Reclaimed, Reclaimer, RocksEngine, RocksOptions, Scan, ScanOptions, Snapshot, StateMachine, StateReader, Table,
};
use std::collections::BTreeMap;
use std::path::Path;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{Duration, Instant};

fn compact<E: Engine>(reader: &StateReader<E>, revision: u64) {
    let engine = reader.engine();
    let mut batch = engine.batch(64);
    batch.put(Table::Meta, b"compacted", &revision.to_be_bytes());
    engine.write(batch).unwrap();
}

fn rows<E: Engine>(reader: &StateReader<E>, table: Table) -> usize {
    let snapshot = reader.engine().snapshot();
    let mut cursor = snapshot.cursor(table, b"", None);
    let mut count = 0;
    cursor.seek_first();
    while cursor.item().is_some() {
        count += 1;
        cursor.next();
    }
    cursor.check().unwrap();
    count
}

/// Runs all steps without pauses, and returns their number.
fn reclaim_all(reader: &StateReader<RocksEngine>, reclaimer: &mut Reclaimer) -> u64 {
    let mut steps = 0;
    let deadline = Instant::now() + Duration::from_secs(120);
    loop {
        assert!(Instant::now() < deadline, "space is reclaimed for ever");
        match reclaimer.step(reader, Instant::now()).unwrap() {
            Reclaimed::Nothing => return steps,
            Reclaimed::Later => std::thread::yield_now(),
            Reclaimed::Step { .. } => steps += 1,
        }
    }
}

fn directory_bytes(directory: &Path) -> u64 {
    let tables = std::fs::read_dir(directory).unwrap().map(|entry| entry.unwrap());
    // A file that is deleted between the two calls takes no space.
    let sizes = tables.filter(|entry| entry.path().extension().is_some_and(|extension| extension == "sst"));
    sizes.map(|entry| entry.metadata().map_or(0, |metadata| metadata.len())).sum()
}

/// 40 revisions over 5 keys, from 2 to 41.
fn small_log() -> Vec<Entry> {
    let batch = |number: u64| vec![put(format!("k{}", number % 5).as_bytes(), &number.to_be_bytes())];
    entries(&(0..40).map(batch).collect::<Vec<_>>())
}

fn pairs<E: Engine>(reader: &StateReader<E>, revision: u64) -> Result<Vec<(Vec<u8>, u64)>, ReadError> {
    let scan = reader.scan(ScanOptions { revision: Some(revision), ..ScanOptions::default() })?;
    scan.map(|kv| kv.map(|kv| (kv.key.to_vec(), kv.mod_revision))).collect()
}

#[test]
fn compacted_revisions_are_refused_and_others_are_unchanged() {
    let directory = tempfile::tempdir().unwrap();
    let mut machine = rocks(&directory.path().join("db"));
    apply_in_runs(&mut machine, &small_log(), &[7]);
    let reader = machine.reader();
    let before: BTreeMap<u64, _> = (20..=41).map(|revision| (revision, pairs(&reader, revision).unwrap())).collect();
    compact(&reader, 20);
    reader.flush(true).unwrap();
    assert_eq!(reader.compacted_revision(), 20);
    reclaim_all(&reader, &mut Reclaimer::new(Instant::now(), Duration::ZERO));
    for (revision, expected) in &before {
        assert_eq!(&pairs(&reader, *revision).unwrap(), expected, "revision {revision}");
    }
    let refusal = ReadError::Compacted { requested: 19, compacted: 20 };
    assert_eq!(pairs(&reader, 19), Err(refusal.clone()));
    assert_eq!(reader.get(b"k1", Some(19)), Err(refusal.clone()));
    assert_eq!(reader.count(KeyRange::ALL, Some(19)), Err(refusal));
    // Each of the revisions 20 to 41 changed one key. From 21 on, each superseded a value.
    assert_eq!((rows(&reader, Table::Changes), rows(&reader, Table::History)), (22, 21));
}

#[test]
fn content_hashes_agree_whatever_nodes_have_dropped() {
    let directory = tempfile::tempdir().unwrap();
    let mut on_disk = rocks(&directory.path().join("db"));
    let mut in_memory = open(MemoryEngine::new());
    let mut keeps_all = open(MemoryEngine::new());
    let log = small_log();
    apply_in_runs(&mut on_disk, &log, &[7]);
    apply_in_runs(&mut in_memory, &log, &[3]);
    apply_in_runs(&mut keeps_all, &log, &[5]);
    let hash_before = keeps_all.reader().content_hash().unwrap();
    compact(&on_disk.reader(), 30);
    compact(&in_memory.reader(), 30);
    compact(&keeps_all.reader(), 30);
    reclaim_all(&on_disk.reader(), &mut Reclaimer::new(Instant::now(), Duration::ZERO));
    on_disk.flush(true).unwrap();
    reclaim_all(&on_disk.reader(), &mut Reclaimer::new(Instant::now(), Duration::ZERO));
    in_memory.flush(true).unwrap();

    assert_eq!(rows(&keeps_all.reader(), Table::Changes), 40);
    assert_eq!(rows(&in_memory.reader(), Table::Changes), 12);
    assert_eq!(rows(&on_disk.reader(), Table::Changes), 12);
    let hash = keeps_all.reader().content_hash().unwrap();
    assert_ne!(hash, hash_before, "the readable revisions have changed");
    assert_eq!(in_memory.reader().content_hash().unwrap(), hash);
    assert_eq!(on_disk.reader().content_hash().unwrap(), hash);
}

#[test]
fn a_compaction_is_made_durable_after_a_delay() {
    const DELAY: Duration = Duration::from_secs(6);
    let directory = tempfile::tempdir().unwrap();
    let mut machine = rocks(&directory.path().join("db"));
    apply_in_runs(&mut machine, &small_log(), &[7]);
    let reader = machine.reader();
    let start = Instant::now();
    let mut reclaimer = Reclaimer::new(start, DELAY);
    let mut durable_at = |seconds: u64| {
        let now = start + Duration::from_secs(seconds);
        while let Reclaimed::Step { .. } = reclaimer.step(&reader, now).unwrap() {}
        reader.release().unwrap()
    };
    let mut compact = |revision| {
        let outcome = one_at(&mut machine, 0, Command::Compact { revision });
        assert_eq!(outcome, Outcome::Compacted { revision });
    };
    compact(10);
    assert_eq!(durable_at(1), 0, "the delay starts when the compaction is noticed");
    compact(20);
    assert_eq!((durable_at(6), durable_at(7)), (0, 20), "a later compaction is included");
    compact(25);
    assert_eq!(durable_at(8), 20);
    reader.flush(true).unwrap();
    compact(30);
    assert_eq!((durable_at(15), durable_at(20)), (25, 25), "another flush came first, and the delay starts again");
    assert_eq!(durable_at(21), 30);
}

#[test]
fn nothing_is_dropped_before_the_compaction_is_durable() {
    let directory = tempfile::tempdir().unwrap();
    let live = directory.path().join("live");
    let mut machine = rocks(&live);
    apply_in_runs(&mut machine, &small_log(), &[7]);
    let reader = machine.reader();
    reader.flush(true).unwrap();
    compact(&reader, 20);
    assert_eq!(reader.release().unwrap(), 0);
    assert_eq!(reader.engine().discard_before(), 0);
    // The compaction was not published, so the reclaimer has no reason to flush.
    reclaim_all(&reader, &mut Reclaimer::new(Instant::now(), Duration::ZERO));

    let crashed = directory.path().join("crashed");
    copy_directory(&live, &crashed);
    let recovered = open(RocksEngine::open(&crashed, &small_options()).unwrap());
    assert_eq!(recovered.reader().compacted_revision(), 0);
    assert_eq!(pairs(&recovered.reader(), 10).unwrap().len(), 5);

    reader.flush(true).unwrap();
    assert_eq!((reader.compacted_revision(), reader.engine().discard_before()), (20, 20));
}

#[test]
fn a_memory_engine_has_no_missing_rows_after_a_crash() {
    let engine = MemoryEngine::new();
    let mut machine = open(engine.clone());
    apply_in_runs(&mut machine, &small_log(), &[7]);
    machine.flush(true).unwrap();
    compact(&machine.reader(), 20);
    machine.reader().flush(true).unwrap();
    assert_eq!(rows(&machine.reader(), Table::Changes), 22);
    engine.crash();
    let reader = open(engine).reader();
    assert_eq!(reader.compacted_revision(), 20);
    assert_eq!(pairs(&reader, 20).unwrap().len(), 5);
    assert!(pairs(&reader, 19).is_err());
}

/// Enough keys that a scan reads them in several parts.
const MANY: u32 = 2000;

fn many(value: &[u8]) -> Vec<Owned> {
    (0..MANY).map(|number| put(&number.to_be_bytes(), value)).collect()
}

/// Writes many keys twice. In between, starts a scan and reads one key. Then compacts the scan's
/// revision durably.
fn overtaken_scan<E: Engine>(machine: &mut StateMachine<E>) -> Scan<E> {
    apply(machine, &[many(b"old")]);
    let mut scan = machine.reader().scan(ScanOptions::default()).unwrap();
    assert_eq!(scan.next().unwrap().unwrap().value, &b"old"[..]);
    apply(machine, &[many(b"new"), vec![delete_range(&1990u32.to_be_bytes(), None, NO_LIMITS)]]);
    let revision = machine.revision();
    assert_eq!(one_at(machine, 0, Command::Compact { revision }), Outcome::Compacted { revision });
    machine.flush(true).unwrap();
    scan
}

/// Reads and checks the rest of such a scan.
fn read_rest<E: Engine>(scan: Scan<E>) {
    let revision = scan.revision();
    let rest: Vec<_> = scan.map(Result::unwrap).collect();
    let keys: Vec<_> = rest.iter().map(|kv| kv.key.to_vec()).collect();
    assert_eq!(keys, (1..MANY).map(|number| number.to_be_bytes().to_vec()).collect::<Vec<_>>());
    assert!(rest.iter().all(|kv| kv.value == b"old"[..] && kv.mod_revision <= revision));
}

#[test]
fn a_running_scan_finishes_although_a_compaction_overtakes_it() {
    let mut machine = open(MemoryEngine::new());
    let scan = overtaken_scan(&mut machine);
    let reader = machine.reader();
    let refused = ReadError::Compacted { requested: scan.revision(), compacted: machine.revision() };
    assert_eq!(pairs(&reader, scan.revision()), Err(refused.clone()), "a new scan is too late");
    assert_eq!(reader.count(KeyRange::ALL, Some(scan.revision())), Err(refused.clone()));
    assert_eq!(reader.get(&7u32.to_be_bytes(), Some(scan.revision())), Err(refused));
    assert_eq!(scan.count_range(KeyRange::ALL).unwrap(), u64::from(MANY));
    assert_eq!(reader.pinned_revision(), Some(scan.revision()));
    let pinned = scan.revision();
    read_rest(scan);
    assert_eq!((reader.pinned_revision(), reader.engine().discard_before()), (None, pinned));
    reader.release().unwrap();
    assert_eq!(reader.engine().discard_before(), machine.revision());
    assert_eq!(rows(&reader, Table::History), 0);
}

#[test]
fn pinned_rows_take_space_only_until_the_scan_ends() {
    let directory = tempfile::tempdir().unwrap();
    let mut machine = rocks(&directory.path().join("db"));
    let reader = machine.reader();
    let mut reclaimer = Reclaimer::new(Instant::now(), Duration::ZERO);
    let scan = overtaken_scan(&mut machine);
    // Run one pass first, so that nothing is left to do until the pin is released.
    reclaim_all(&reader, &mut reclaimer);
    assert_eq!(reclaim_all(&reader, &mut reclaimer), 0);
    let many = MANY as usize;
    assert_eq!(rows(&reader, Table::History), many + 10, "each key superseded once, ten of them twice");
    assert_eq!(
        rows(&reader, Table::Changes),
        many + 11,
        "the last of the first puts, the second ones, and the deletes"
    );
    read_rest(scan);
    assert!(reclaim_all(&reader, &mut reclaimer) > 0);
    assert_eq!((rows(&reader, Table::History), rows(&reader, Table::Changes)), (0, 10));
}

#[test]
fn a_pin_ends_an_hour_after_a_compaction_has_overtaken_it() {
    let directory = tempfile::tempdir().unwrap();
    let mut machine = rocks(&directory.path().join("db"));
    let reader = machine.reader();
    let start = Instant::now();
    let mut reclaimer = Reclaimer::new(start, Duration::ZERO);
    let mut reclaim_at =
        |after: Duration| while reclaimer.step(&reader, start + after).unwrap() != Reclaimed::Nothing {};
    let idle = reader.scan(ScanOptions::default()).unwrap();
    let mut scan = overtaken_scan(&mut machine);
    let (pinned, compacted) = (scan.revision(), machine.revision());
    reclaim_at(Duration::ZERO);
    let newest = reader.scan(ScanOptions::default()).unwrap();
    reclaim_at(PIN_TIME_MAX - Duration::from_millis(1));
    assert_eq!((reader.pinned_revision(), reader.engine().discard_before()), (Some(1), idle.revision()));
    assert!(scan.next().unwrap().is_ok());
    reclaim_at(PIN_TIME_MAX);
    assert_eq!((reader.pinned_revision(), rows(&reader, Table::History)), (None, 0));
    let ends: Vec<_> = scan.by_ref().filter_map(Result::err).collect();
    assert_eq!(ends, [ReadError::Compacted { requested: pinned, compacted }]);
    drop(scan);
    assert_eq!(newest.count(), 1990, "no compaction has overtaken it");
}

#[test]
fn overtaken_pins_end_when_disk_space_is_short() {
    let mut machine = open(MemoryEngine::new());
    let scan = overtaken_scan(&mut machine);
    let (pinned, compacted) = (scan.revision(), machine.revision());
    let reader = machine.reader();
    let newest = reader.scan(ScanOptions::default()).unwrap();
    reader.end_overtaken_pins();
    reader.release().unwrap();
    assert_eq!(reader.engine().discard_before(), compacted);
    let end = scan.last();
    assert_eq!(end, Some(Err(ReadError::Compacted { requested: pinned, compacted })));
    apply(&mut machine, &[many(b"newer")]);
    compact(&reader, machine.revision());
    machine.flush(true).unwrap();
    assert_eq!(
        newest.map(Result::unwrap).filter(|kv| kv.value == b"new"[..]).count(),
        1990,
        "this scan still pins its rows"
    );
}

/// Overwrites all keys. Each value is the revision of its write.
fn write_round(machine: &mut StateMachine<RocksEngine>) {
    let first = machine.revision() + 1;
    let round = (0..MANY).map(|number| put(&number.to_be_bytes(), &(first + u64::from(number)).to_be_bytes()));
    apply(machine, &[round.collect()]);
}

/// Reads such a scan to its end and checks it.
fn check_rounds(scan: Scan<RocksEngine>) {
    let revision = scan.revision();
    let pairs: Vec<_> = scan.map(Result::unwrap).collect();
    assert_eq!(pairs.len(), MANY as usize, "keys at {revision}");
    for kv in pairs {
        let is_of_then = kv.mod_revision <= revision && kv.mod_revision + u64::from(MANY) > revision;
        assert!(is_of_then && kv.value == kv.mod_revision.to_be_bytes()[..], "{kv:?} at {revision}");
    }
}

#[test]
fn scans_pin_their_rows_during_writes_compaction_and_reclaiming() {
    const SCANNERS: u32 = 3;
    /// How many revisions stay readable.
    const KEPT: u64 = 1000;
    let directory = tempfile::tempdir().unwrap();
    let mut machine = rocks(&directory.path().join("db"));
    write_round(&mut machine);
    write_round(&mut machine);
    let reader = machine.reader();
    let steps = AtomicU64::new(0);
    let scanner = || {
        for _ in 0..crate::sized(8) {
            let scan = loop {
                // Use an old revision, so that the scan needs history from the first key on.
                let revision = Some(reader.revision() - KEPT / 2);
                match reader.scan(ScanOptions { revision, ..ScanOptions::default() }) {
                    Ok(scan) => break scan,
                    Err(ReadError::Compacted { .. }) => std::thread::yield_now(),
                    Err(error) => panic!("{error}"),
                }
            };
            wait_until("a durable compaction overtakes the scan", || reader.release().unwrap() > scan.revision());
            let steps_before = steps.load(Ordering::SeqCst);
            wait_until("its dead rows are reclaimed", || steps.load(Ordering::SeqCst) >= steps_before + 3);
            check_rounds(scan);
        }
    };
    let done = AtomicBool::new(false);
    std::thread::scope(|scope| {
        let scanners: Vec<_> = (0..SCANNERS).map(|_| scope.spawn(scanner)).collect();
        scope.spawn(|| {
            let mut reclaimer = Reclaimer::new(Instant::now(), Duration::ZERO);
            while !done.load(Ordering::Relaxed) {
                // The reclaimer itself makes a compaction durable only every few seconds.
                reader.flush(true).unwrap();
                reclaimer.step(&reader, Instant::now()).unwrap();
                steps.fetch_add(1, Ordering::SeqCst);
            }
        });
        while !scanners.iter().all(|scanner| scanner.is_finished()) {
            write_round(&mut machine);
            let revision = machine.revision() - KEPT;
            one_at(&mut machine, 0, Command::Compact { revision });
        }
        done.store(true, Ordering::Relaxed);
    });
    machine.flush(true).unwrap();
    assert_eq!((reader.pinned_revision(), reader.engine().discard_before()), (None, machine.revision() - KEPT));
    reclaim_all(&reader, &mut Reclaimer::new(Instant::now(), Duration::ZERO));
    assert_eq!(rows(&reader, Table::History) as u64, KEPT);
}

#[test]
fn the_space_of_deleted_keys_is_freed() {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("db");
    let mut machine = rocks(&path);
    let value = |number: u64| (0..10).flat_map(|part| value_of(number * 64 + part)).collect::<Vec<u8>>();
    let keys: u64 = 2000;
    for number in 0..keys {
        apply(&mut machine, &[vec![put(&number.to_be_bytes(), &value(number))]]);
    }
    machine.flush(true).unwrap();
    let reader = machine.reader();
    let mut reclaimer = Reclaimer::new(Instant::now(), Duration::ZERO);
    let full = directory_bytes(&path);
    apply(&mut machine, &[vec![delete_range(b"", None, NO_LIMITS)]]);
    machine.flush(true).unwrap();
    reclaim_all(&reader, &mut reclaimer);
    assert!(directory_bytes(&path) >= full, "it stays readable");
    compact(&reader, machine.revision());
    machine.flush(true).unwrap();
    reclaim_all(&reader, &mut reclaimer);
    let left = directory_bytes(&path);
    assert!(left * 20 < full, "{full} bytes before, {left} after");
}

const REVISIONS: u64 = 250_000;
/// The maximum number of revisions written during the test. It keeps the retained data small
/// compared with the dropped data, however long the test takes.
const WRITTEN_MAX: u64 = 60_000;
const KEYS: u64 = 50;
const VALUE_BYTES: usize = 400;

/// The key that a revision writes. The keys take turns, and their values do not compress.
fn key_of(revision: u64) -> String {
    format!("key-{:02}", revision % KEYS)
}

fn value_of(revision: u64) -> Vec<u8> {
    let mut state = revision;
    let mut next = || {
        state = state.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
        (state >> 56) as u8
    };
    (0..VALUE_BYTES).map(|_| next()).collect()
}

/// Applies the revisions up to and including `to`, with 500 in an entry.
fn write_up_to(machine: &mut StateMachine<RocksEngine>, to: u64) {
    while machine.revision() < to {
        let (first, index) = (machine.revision() + 1, machine.applied().index.next());
        let mut encoder = BatchEncoder::new();
        for revision in first..=to.min(first + 499) {
            encoder.push(&Command::Put(Put::new(key_of(revision).as_bytes(), &value_of(revision))));
        }
        let entry = Entry { term: Term(1), index, kind: EntryKind::Command, payload: encoder.take(None) };
        machine.apply_all(&[entry], &mut Vec::new()).unwrap();
    }
}

fn check_revision(reader: &StateReader<RocksEngine>, revision: u64) {
    let scan = reader.scan(ScanOptions { revision: Some(revision), ..ScanOptions::default() }).unwrap();
    let mut found = 0;
    for kv in scan {
        let kv = kv.unwrap();
        found += 1;
        assert!(kv.mod_revision <= revision && kv.mod_revision + KEYS > revision, "{kv:?} at {revision}");
        assert_eq!(kv.key, key_of(kv.mod_revision).as_bytes());
        assert_eq!(kv.value, value_of(kv.mod_revision), "{kv:?} at {revision}");
    }
    assert_eq!(found, KEYS, "keys at {revision}");
}

#[test]
fn the_directory_shrinks_during_reads_and_writes() {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("db");
    let mut machine = rocks(&path);
    write_up_to(&mut machine, REVISIONS);
    machine.flush(true).unwrap();
    let reader = machine.reader();
    let mut reclaimer = Reclaimer::new(Instant::now(), Duration::ZERO);
    assert_eq!(reclaim_all(&reader, &mut reclaimer), 0, "nothing is compacted yet");
    let full = directory_bytes(&path);
    let compacted = REVISIONS - 2_500;
    compact(&reader, compacted);
    reader.flush(true).unwrap();

    let done = AtomicBool::new(false);
    std::thread::scope(|scope| {
        scope.spawn(|| {
            let mut revision = compacted;
            while !done.load(Ordering::Relaxed) {
                check_revision(&reader, revision);
                assert!(matches!(reader.get(b"key-00", Some(compacted - 1)), Err(ReadError::Compacted { .. })));
                revision = if revision + 701 > REVISIONS { compacted } else { revision + 701 };
            }
        });
        let writer = scope.spawn(|| {
            // RocksDB must never stall the writer.
            while !done.load(Ordering::Relaxed) && machine.revision() < REVISIONS + WRITTEN_MAX {
                let next = machine.revision() + 500;
                write_up_to(&mut machine, next);
                assert!(!machine.statistics().unwrap().write_stopped);
                std::thread::yield_now();
            }
            machine.revision()
        });
        reclaim_all(&reader, &mut reclaimer);
        done.store(true, Ordering::Relaxed);
        let written = writer.join().unwrap() - REVISIONS;
        assert!(written > 0, "writes went on");
    });
    let left = directory_bytes(&path);
    // Allow twice the size of the retained revisions, because RocksDB has not compacted everything
    // yet, plus a quarter of the old size. That is less than before, whatever was written
    // meanwhile.
    let kept = machine.revision() - compacted;
    let allowed = full / 4 + 2 * full * kept / REVISIONS;
    assert!(
        left < allowed && allowed < full,
        "{full} bytes before, {left} after, {allowed} allowed for {kept} revisions"
    );
    let history = rows(&reader, Table::History) as u64;
    assert!(history <= kept, "{history} rows of history for {kept} revisions");
}

#[test]
fn a_reopened_state_refuses_the_changes_whose_rows_were_dropped() {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("db");
    let mut machine = rocks(&path);
    write_up_to(&mut machine, 200);
    compact(&machine.reader(), 150);
    machine.flush(true).unwrap();
    reclaim_all(&machine.reader(), &mut Reclaimer::new(Instant::now(), Duration::ZERO));
    drop(machine);

    let reader = StateMachine::open_existing(RocksEngine::open(&path, &RocksOptions::SMALL).unwrap()).unwrap().reader();
    let bounds = PartBounds { bytes: 1 << 20, revision_bytes: 1 << 20 };
    let read =
        |first| reader.recent_changes(ChangePosition::start_of(first), 200, bounds, &mut |_, _| Interest::WithPrevious);
    assert_eq!(read(100), Err(ReadError::Compacted { requested: 100, compacted: 150 }));
    assert_eq!(read(150).unwrap().changes.len(), 51);
}
