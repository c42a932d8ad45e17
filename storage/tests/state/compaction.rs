//! Compaction as a command: which revisions are readable afterwards. Each node drops rows on its
//! own.

use super::support::observed::ObservedEngine;
use super::support::{apply_at, one_at, open, plain};
use raftkv_storage::payload::{Command, KeyRange, Put};
use raftkv_storage::state::{
    Batch, Cursor, Engine, MemoryEngine, Outcome, ReadError, ScanOptions, Snapshot, StateMachine, Table,
};

/// One key with values at revisions 2 to 6.
fn five() -> StateMachine<MemoryEngine> {
    let mut machine = open(MemoryEngine::new());
    for value in [b"2", b"3", b"4", b"5", b"6"] {
        one_at(&mut machine, 0, Command::Put(Put::new(b"k", value)));
    }
    machine
}

fn compact(machine: &mut StateMachine<MemoryEngine>, revision: u64) -> Outcome {
    one_at(machine, 0, Command::Compact { revision })
}

#[test]
fn revisions_before_the_compacted_one_are_refused() {
    let mut machine = five();
    let reader = machine.reader();
    assert_eq!(compact(&mut machine, 4), Outcome::Compacted { revision: 4 });
    assert_eq!((machine.revision(), reader.compacted_revision()), (6, 4), "it takes no revision");
    assert_eq!(reader.get(b"k", Some(4)).unwrap().unwrap().value, &b"4"[..]);
    let refused = ReadError::Compacted { requested: 3, compacted: 4 };
    assert_eq!(reader.get(b"k", Some(3)), Err(refused.clone()));
    assert_eq!(reader.count(KeyRange::ALL, Some(3)), Err(refused.clone()));
    let options = ScanOptions { revision: Some(3), ..ScanOptions::default() };
    assert_eq!(reader.scan(options).map(|_| ()).unwrap_err(), refused);
}

#[test]
fn a_compaction_to_an_older_or_a_future_revision_changes_nothing() {
    let mut machine = five();
    assert_eq!(compact(&mut machine, 7), Outcome::RevisionFuture { requested: 7, current: 6 });
    assert_eq!(compact(&mut machine, 6), Outcome::Compacted { revision: 6 });
    for requested in [0, 5, 6] {
        let outcome = compact(&mut machine, requested);
        assert_eq!(outcome, Outcome::RevisionCompacted { requested, compacted: 6 });
    }
    assert_eq!(machine.reader().compacted_revision(), 6);
}

#[test]
fn a_compaction_applies_to_later_commands_of_its_run_and_after_a_restart() {
    let engine = MemoryEngine::new();
    let mut machine = open(engine.clone());
    let put = || plain(Command::Put(Put::new(b"k", b"v")));
    let compact = |revision| plain(Command::Compact { revision });
    let results = apply_at(&mut machine, 0, &[put(), put(), compact(3), compact(2), put()]);
    assert_eq!(results[3], Outcome::RevisionCompacted { requested: 2, compacted: 3 });
    machine.flush(true).unwrap();
    drop(machine);
    let machine = open(engine);
    assert_eq!(machine.reader().compacted_revision(), 3);
    let refused = ReadError::Compacted { requested: 2, compacted: 3 };
    assert_eq!(machine.reader().get(b"k", Some(2)), Err(refused));
}

/// Drops all history, as a node may do once it has been compacted.
fn drop_history(engine: &MemoryEngine) {
    let snapshot = engine.snapshot();
    let mut cursor = snapshot.cursor(Table::History, b"", None);
    let mut batch = engine.batch(0);
    cursor.seek_first();
    while let Some((row, _)) = cursor.item() {
        batch.delete(Table::History, row);
        cursor.next();
    }
    engine.write(batch).unwrap();
}

#[test]
fn a_read_that_a_compaction_overtakes_is_refused_instead_of_missing_rows() {
    let engine = ObservedEngine::default();
    let mut machine = open(engine.clone());
    for value in [b"2", b"3", b"4"] {
        one_at(&mut machine, 0, Command::Put(Put::new(b"k", value)));
    }
    let reader = machine.reader();
    assert_eq!(reader.get(b"k", Some(2)).unwrap().unwrap().value, &b"2"[..]);
    let memory = engine.inner.clone();
    engine.after_next_load(move || {
        one_at(&mut machine, 0, Command::Compact { revision: 4 });
        drop_history(&memory);
    });
    assert_eq!(reader.get(b"k", Some(2)), Err(ReadError::Compacted { requested: 2, compacted: 4 }));
    assert_eq!(reader.get(b"k", Some(4)).unwrap().unwrap().value, &b"4"[..]);
}
