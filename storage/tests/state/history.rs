//! The superseded values of format 7, which are stored in the order of their revisions.

use super::support::{apply, apply_at, one_at, open, put, raise_format, rocks};
use raftkv_storage::payload::Command;
use raftkv_storage::state::{
    Batch, ChangePosition, Engine, Interest, MemoryEngine, PartBounds, ReadError, Reclaimed, Reclaimer, ScanOptions,
    StateMachine, Table,
};
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

const KEYS: u64 = 10;
/// A file of this size holds the values that one round has superseded.
const VALUES_BYTES_MIN: u64 = 150_000;

/// A value that does not compress.
fn value(revision: u64) -> Vec<u8> {
    (0..2500)
        .flat_map(|word| xxhash_rust::xxh3::xxh3_64_with_seed(&revision.to_be_bytes(), word).to_be_bytes())
        .collect()
}

fn key(revision: u64) -> [u8; 8] {
    (revision % KEYS).to_be_bytes()
}

/// Overwrites all keys in each round, and flushes after it.
fn write_rounds<E: Engine>(machine: &mut StateMachine<E>, rounds: u64) {
    apply_at(machine, 1, &raise_format());
    for _ in 0..rounds {
        let first = machine.revision() + 1;
        apply(machine, &[(first..first + KEYS).map(|revision| put(&key(revision), &value(revision))).collect()]);
        machine.flush(true).unwrap();
    }
}

fn large_files(directory: &Path) -> BTreeMap<PathBuf, u64> {
    let paths = std::fs::read_dir(directory).unwrap().map(|entry| entry.unwrap().path());
    let tables = paths.filter(|path| path.extension().is_some_and(|extension| extension == "sst"));
    let sizes = tables.filter_map(|path| Some((path.clone(), path.metadata().ok()?.len())));
    sizes.filter(|(_, bytes)| *bytes >= VALUES_BYTES_MIN).collect()
}

#[test]
fn files_of_values_are_dropped_whole_and_live_ones_are_never_rewritten() {
    let folder = tempfile::tempdir().unwrap();
    let directory = folder.path().join("db");
    let mut machine = rocks(&directory);
    write_rounds(&mut machine, 40);
    let (before, reader, compacted) = (large_files(&directory), machine.reader(), machine.revision() - 20 * KEYS - 5);
    one_at(&mut machine, 1, Command::Compact { revision: compacted });
    let (mut reclaimer, began) = (Reclaimer::new(Instant::now(), Duration::ZERO), Instant::now());
    while reclaimer.step(&reader, Instant::now()).unwrap() != Reclaimed::Nothing {
        assert!(began.elapsed() < Duration::from_secs(120));
    }

    // Up to a dozen of the files belong to `current`.
    let after = large_files(&directory);
    let untouched = after.keys().filter(|path| before.contains_key(*path)).count();
    assert!(before.len() >= 39 && untouched >= 20 && after.len() <= 32, "{before:?} {after:?}");
    for revision in compacted..=machine.revision() {
        let oldest = revision - (KEYS - 1);
        assert!(reader.get(&key(oldest), Some(revision)).unwrap().unwrap().value == value(oldest), "{revision}");
    }
}

#[test]
fn a_missing_value_is_damage_unless_it_was_compacted() {
    let mut machine = open(MemoryEngine::new());
    write_rounds(&mut machine, 2);
    let (reader, revision) = (machine.reader(), machine.revision());
    let mut batch = reader.engine().batch(0);
    batch.delete(Table::Changes, &[&[0xff][..], &revision.to_be_bytes(), &[0; 4]].concat());
    reader.engine().write(batch).unwrap();
    let previous = || {
        let bounds = PartBounds { bytes: usize::MAX, revision_bytes: usize::MAX };
        let part =
            reader.changes(ChangePosition::start_of(revision), revision, bounds, &mut |_, _| Interest::WithPrevious);
        part.map(|mut part| part.changes.remove(0).previous)
    };
    let scanned = reader.scan(ScanOptions { revision: Some(revision - 1), ..ScanOptions::default() });
    for error in [reader.get(&key(revision), Some(revision - 1)).err(), scanned.err(), previous().err()] {
        assert!(matches!(error, Some(ReadError::Corrupt(_))), "{error:?}");
    }
    one_at(&mut machine, 1, Command::Compact { revision });
    assert_eq!(previous(), Ok(None));
}
