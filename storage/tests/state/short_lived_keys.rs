//! Keys that are deleted soon after they were created, as in locks and queues, cost readers nothing.

use super::support::{apply, delete, open, put};
use raftkv_storage::state::{Engine, Layered, MemoryEngine, ReadBudget, ScanOptions, StateMachine};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

type Machine = StateMachine<Layered<MemoryEngine>>;

/// Returns a queue from which this many keys were removed, and whose only key follows them.
fn queue_after(removed: u32) -> Machine {
    let mut machine = open(Layered::new(MemoryEngine::new(), usize::MAX));
    let round = |number: u32| [put(&(number + 1).to_be_bytes(), b"task"), delete(&number.to_be_bytes())];
    apply(&mut machine, &[(0..removed).flat_map(round).collect()]);
    machine
}

/// Returns the number of keys at a revision, and the number of rows that were read or skipped for it.
fn read(machine: &Machine, revision: u64) -> (usize, u64) {
    let rows = Arc::new(AtomicU64::new(0));
    let counted = rows.clone();
    let reader = machine.reader().with_budget(ReadBudget::while_it(move |rows| {
        counted.fetch_add(rows, Ordering::Relaxed);
        true
    }));
    let skipped = reader.engine().skipped_rows();
    let scan = reader.scan(ScanOptions { revision: Some(revision), ..ScanOptions::default() }).unwrap();
    let keys = scan.map(Result::unwrap).count();
    (keys, rows.load(Ordering::Relaxed) + reader.engine().skipped_rows() - skipped)
}

#[test]
fn reading_a_queue_costs_the_same_however_many_keys_were_removed() {
    let [short, long] = [10, 5000].map(|removed| {
        let machine = queue_after(removed);
        [0, 1, 4].map(|age| read(&machine, machine.revision() - age))
    });
    assert_eq!(short, long);
    assert_eq!(long.map(|(keys, _)| keys), [1, 2, 1]);
}

#[test]
fn only_a_key_that_was_flushed_needs_a_tombstone() {
    let mut machine = queue_after(10);
    machine.flush(true).unwrap();
    let flushed = 10_u32.to_be_bytes();
    apply(
        &mut machine,
        &[vec![delete(&flushed), put(&flushed, b"again"), delete(&flushed), put(b"k", b""), delete(b"k")]],
    );
    assert_eq!(read(&machine, machine.revision()), (0, 1));
    machine.flush(true).unwrap();
    assert_eq!(read(&machine, machine.revision()), (0, 0));
}
