//! A delete of many keys takes a path of its own, which must have the same result as the usual path.

use super::support::{apply_at, open, plain, rocks};
use raftkv_storage::payload::{Command, EncodedCommand, KeyRange, LeaseBinding, LeaseLimits, Put, RangeLimits};
use raftkv_storage::state::{Engine, MemoryEngine, Outcome, ScanOptions, StateMachine};

const KEYS: u64 = 12_000;
const RANGE: KeyRange<'static> = KeyRange { start: b"dir/", end: Some(b"dir0") };

fn put(key: &str, lease: LeaseBinding) -> EncodedCommand {
    plain(Command::Put(Put { lease, ..Put::new(key.as_bytes(), &[7; 200]) }))
}

fn delete(keys_max: u32) -> EncodedCommand {
    plain(Command::DeleteRange { range: RANGE, limits: RangeLimits { keys_max, bytes_max: 0 }, previous: false })
}

/// Returns the outcomes and both hashes. A lower limit selects the usual path.
fn run<E: Engine>(mut machine: StateMachine<E>, keys_max: u32) -> (Vec<Outcome>, [u8; 16], [u8; 16]) {
    let limits = LeaseLimits { leases_max: 9, keys_max: 9 };
    let mut first =
        vec![plain(Command::GrantLease { id: 5, ttl_ms: 9_000, limits }), put("other", LeaseBinding::Lease(5))];
    first.extend((0..KEYS).map(|number| put(&format!("dir/{number:05}"), LeaseBinding::None)));
    first.extend([
        put("dir/11000", LeaseBinding::Lease(5)),
        put("dir/11001", LeaseBinding::TimeToLive { ttl_ms: 9_000 }),
    ]);
    apply_at(&mut machine, 1, &first);
    let reader = machine.reader();
    let list = || reader.scan(ScanOptions { keys_only: true, ..ScanOptions::default() }).unwrap().count() as u64;
    assert_eq!((list(), reader.count(RANGE, None).unwrap()), (KEYS + 1, KEYS));

    let before = machine.revision();
    let commands = [put("dir/11500", LeaseBinding::None), put("dir/new", LeaseBinding::Lease(5)), delete(keys_max)];
    let mut outcomes = apply_at(&mut machine, 2, &commands);
    assert_eq!(outcomes[2], Outcome::Deleted { count: KEYS + 1, revision: before + 3, previous: Vec::new() });
    assert_eq!((list(), reader.count(RANGE, None).unwrap(), reader.count(RANGE, Some(before)).unwrap()), (1, 0, KEYS));
    outcomes.extend(apply_at(
        &mut machine,
        3,
        &[put("dir/00001", LeaseBinding::None), plain(Command::RevokeLease { id: 5 })],
    ));
    (outcomes, machine.state_hash(), reader.content_hash().unwrap())
}

#[test]
fn a_large_delete_has_the_same_rows_and_hash_as_the_usual_path() {
    let (expected, directory) = (run(open(MemoryEngine::new()), 100_000), tempfile::tempdir().unwrap());
    assert_eq!(run(open(MemoryEngine::new()), 1_000_000), expected);
    assert_eq!(run(rocks(&directory.path().join("state")), 1_000_000), expected);
}

#[test]
fn a_large_delete_over_its_limit_changes_nothing() {
    let mut machine = open(MemoryEngine::new());
    // Each key counts as 1,025 keys because of its value.
    let value = vec![0; 1 << 20];
    for number in 0..98 {
        apply_at(&mut machine, 1, &[plain(Command::Put(Put::new(format!("dir/{number}").as_bytes(), &value)))]);
    }
    let outcomes = [100_449, 100_450].map(|keys_max| apply_at(&mut machine, 1, &[delete(keys_max)]).remove(0));
    assert_eq!(outcomes[0], Outcome::LimitExceeded { keys_max: 100_449, bytes_max: 0 });
    assert_eq!(outcomes[1], Outcome::Deleted { count: 98, revision: 100, previous: Vec::new() });
}
