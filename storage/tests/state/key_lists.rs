//! Lists of keys without their values, which the key index serves once a range has been listed.

use super::support::{NO_LIMITS, apply, delete, delete_range, open, put};
use bytes::Bytes;
use raftkv_storage::state::{KeyValue, MemoryEngine, ReadBudget, ScanOptions, StateMachine, StateReader};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

/// More than two parts of a scan.
const KEYS: u32 = 9_000;
const VALUE: [u8; 520] = [7; 520];

fn key(number: u32) -> [u8; 4] {
    number.to_be_bytes()
}

/// Only even numbers are keys at first.
fn state(keys: u32, value: &[u8]) -> StateMachine<MemoryEngine> {
    let mut machine = open(MemoryEngine::new());
    apply(&mut machine, &[(0..keys).map(|number| put(&key(2 * number), value)).collect()]);
    machine
}

fn all_keys() -> ScanOptions {
    ScanOptions { keys_only: true, ..ScanOptions::default() }
}

/// Reads the keys together with their values, which bypasses the index.
fn expected(reader: &StateReader<MemoryEngine>, options: &ScanOptions) -> (Vec<KeyValue>, bool) {
    let (pairs, limited) = list(reader, &ScanOptions { keys_only: false, ..options.clone() });
    (pairs.into_iter().map(|pair| KeyValue { value: Bytes::new(), ..pair }).collect(), limited)
}

fn list(reader: &StateReader<MemoryEngine>, options: &ScanOptions) -> (Vec<KeyValue>, bool) {
    let mut scan = reader.scan(options.clone()).unwrap();
    (scan.by_ref().map(Result::unwrap).collect(), scan.limited())
}

fn change_some_keys(machine: &mut StateMachine<MemoryEngine>, round: u32) {
    let at = |step: u32| (round * 7_919 + step * 1_237) % KEYS * 2;
    let changes =
        (0..6).flat_map(|step| [put(&key(at(step)), b"new"), put(&key(at(step) + 1), b""), delete(&key(at(step) + 2))]);
    let range = delete_range(&key(at(9)), Some(&key(at(9) + 20)), NO_LIMITS);
    apply(machine, &[changes.collect(), vec![range, put(&key(at(9) + 4), b"again")]]);
}

#[test]
fn lists_are_exact_while_keys_change_during_and_after_the_first_list() {
    let mut machine = state(KEYS, &VALUE);
    let reader = machine.reader();
    let (before, first_revision) = (expected(&reader, &all_keys()).0, reader.revision());
    let mut first = Vec::new();
    for (number, pair) in (0..).zip(reader.scan(all_keys()).unwrap()) {
        if number % 2_000 == 0 {
            change_some_keys(&mut machine, number);
        }
        first.push(pair.unwrap());
    }
    assert!(first == before);

    change_some_keys(&mut machine, 1);
    let bound = |number| Bytes::copy_from_slice(&key(number));
    for revision in [None, Some(reader.revision() - 1), Some(first_revision + 30), Some(first_revision), Some(50)] {
        for (start, end, limit) in [(0, None, None), (8_001, Some(bound(17_000)), None), (7_900, None, Some(100))] {
            let options = ScanOptions { start: bound(start), end, limit, revision, ..all_keys() };
            assert!(list(&reader, &options) == expected(&reader, &options), "{options:?}");
        }
    }
}

#[test]
fn a_repeated_list_reads_no_values() {
    let mut machine = state(100, &[7; 64 << 10]);
    let rows = Arc::new(AtomicU64::new(0));
    let counted = rows.clone();
    let reader = machine.reader().with_budget(ReadBudget::while_it(move |rows| {
        counted.fetch_add(rows, Ordering::Relaxed);
        true
    }));
    list(&reader, &all_keys());
    assert!(rows.swap(0, Ordering::Relaxed) > 1000, "a long row counts as several");
    apply(&mut machine, &[vec![put(&key(1), b""), delete(&key(2)), delete(&key(4))]]);
    assert_eq!(list(&reader, &all_keys()).0.len(), 99);
    assert_eq!(rows.load(Ordering::Relaxed), 101, "each key counts once, even if it is deleted");
}
