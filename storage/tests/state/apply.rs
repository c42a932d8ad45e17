//! Applying unusual entries: invalid, unknown, too large, or out of order.

use super::support::observed::ObservedEngine;
use super::support::{
    NO_LIMITS, Owned, apply, apply_at, batch_entry, delete, delete_range, entries, entries_from, one_at, open, plain,
    put,
};
use bytes::Bytes;
use raft::{Entry, EntryKind, LogIndex, Membership, MembershipError, NodeId, Term};
use raftkv_storage::payload::{
    Command, Compare, CompareTarget, Condition, EncodedCommand, InvalidCommand, KeyRange, LeaseBinding, LeaseLimits,
    Operation, Put, RangeLimits, RangeRead, Relation, Transaction, UnknownFeature, WorkKind,
};
use raftkv_storage::state::{
    Layered, MemoryEngine, Outcome, ReadBudget, ReadError, RocksEngine, RocksOptions, RunBounds, ScanOptions,
    StateError, Tally, Work,
};
use std::sync::atomic::{AtomicU64, Ordering};

fn entry(index: u64, kind: EntryKind, payload: &[u8]) -> Entry {
    Entry { term: Term(1), index: LogIndex(index), kind, payload: Bytes::copy_from_slice(payload) }
}

#[test]
fn invalid_commands_are_reported_and_change_only_the_position() {
    let mut machine = open(MemoryEngine::new());
    let mut cut = entries(&[vec![put(b"a", b"1"), put(b"b", b"2")]]).remove(0);
    cut.payload.truncate(cut.payload.len() - 1);
    let empty_key = entries_from(2, &[vec![put(b"", b"1"), put(b"c", b"3")]]).remove(0);
    let mut outcomes = Vec::new();
    machine.apply_all(&[cut, empty_key, entry(3, EntryKind::Command, b"")], &mut outcomes).unwrap();
    assert_eq!(machine.applied().index, LogIndex(3));
    let results: Vec<_> = outcomes.iter().map(|applied| applied.results.clone()).collect();
    let written = |revision| Outcome::Put { revision, previous: None };
    let invalid = |reason| Outcome::Invalid { reason };
    assert_eq!(results[0][0], written(2));
    assert!(matches!(results[0][1], Outcome::Invalid { reason: InvalidCommand::Truncated { .. } }));
    assert_eq!(results[1], [invalid(InvalidCommand::EmptyKey), written(3)]);
    assert_eq!(results[2], [invalid(InvalidCommand::Truncated { needed: 1, available: 0 })]);
    assert_eq!(machine.revision(), 3);
}

#[test]
fn an_unknown_feature_stops_the_state_before_the_run_is_written() {
    let mut machine = open(MemoryEngine::new());
    apply(&mut machine, &[vec![put(b"a", b"1")]]);
    let before = (machine.applied(), machine.state_hash(), machine.reader().content_hash().unwrap());
    let good = entries_from(2, &[vec![put(b"b", b"2")]]).remove(0);
    let mut outcomes = Vec::new();
    let run = [good, entry(3, EntryKind::Command, &[9, 0, 0, 0, 1])];
    let error = machine.apply_all(&run, &mut outcomes).unwrap_err();
    let feature = UnknownFeature::Version { found: 9, known: 2 };
    assert_eq!(error, StateError::UnknownFeature { index: LogIndex(3), feature });
    assert!(outcomes.is_empty());
    assert_eq!((machine.applied(), machine.state_hash(), machine.reader().content_hash().unwrap()), before);
    assert_eq!(machine.apply_all(&run[..1], &mut outcomes), Err(StateError::FailedBefore));

    let nobody = Membership::default().encode();
    let cases: [(&[u8], MembershipError); 3] = [
        (b"", MembershipError::Length),
        (b"x", MembershipError::Version(b'x')),
        (&nobody, MembershipError::Contradiction),
    ];
    for (payload, cause) in cases {
        let mut machine = open(MemoryEngine::new());
        let error = machine.apply_all(&[entry(1, EntryKind::Membership, payload)], &mut outcomes).unwrap_err();
        assert_eq!(error, StateError::MembershipChange { index: LogIndex(1), cause });
        assert_eq!(machine.applied().index, LogIndex::ZERO);
    }
}

#[test]
fn a_range_is_deleted_only_within_its_limits() {
    let limits = [RangeLimits { keys_max: 3, ..NO_LIMITS }, RangeLimits { bytes_max: 3 * 11, ..NO_LIMITS }];
    for (limits, previous) in limits.into_iter().zip([false, true]) {
        let (mut machine, mut twin) = (open(MemoryEngine::new()), open(MemoryEngine::new()));
        let four: Vec<_> = [b"a", b"b", b"c", b"d"].map(|key| put(key, b"0123456789")).into();
        apply(&mut machine, std::slice::from_ref(&four));
        apply(&mut twin, &[four, vec![delete(b"never there")]]);
        let RangeLimits { keys_max, bytes_max } = limits;

        let ranged = |end| Owned::Delete { start: Vec::new(), end, limits, previous };
        let outcomes = apply(&mut machine, &[vec![ranged(None)]]);
        assert_eq!(outcomes[0].results, [Outcome::LimitExceeded { keys_max, bytes_max }]);
        assert_eq!(machine.revision(), 5);
        assert_eq!(machine.reader().content_hash().unwrap(), twin.reader().content_hash().unwrap());

        let outcomes = apply(&mut machine, &[vec![ranged(Some(b"d".to_vec()))]]);
        let [Outcome::Deleted { count: 3, revision: 6, previous: returned }] = &outcomes[0].results[..] else {
            panic!("{outcomes:?}");
        };
        assert_eq!(returned.len(), if previous { 3 } else { 0 });
    }
}

#[test]
fn a_long_key_counts_as_several() {
    let mut machine = open(MemoryEngine::new());
    apply(&mut machine, &[vec![put(&[b'a'; 255], b""), put(&[b'b'; 256], b""), put(&[b'c'; 600], b"")]]);
    let delete = |keys_max| {
        let limits = RangeLimits { keys_max, ..NO_LIMITS };
        Command::DeleteRange { range: KeyRange { start: b"a", end: None }, limits, previous: false }
    };
    let refused = Outcome::LimitExceeded { keys_max: 5, bytes_max: NO_LIMITS.bytes_max };
    assert_eq!(one_at(&mut machine, 0, delete(5)), refused);
    let Outcome::Deleted { count: 3, .. } = one_at(&mut machine, 0, delete(6)) else { panic!("six are allowed") };
}

/// Moving a value to history takes time, whether the key is deleted or overwritten.
#[test]
fn a_long_value_that_is_deleted_or_overwritten_counts_as_several_keys() {
    let values = || vec![put(b"a", &[1; 1023]), put(b"b", &[2; 1024]), put(b"c", &[3; 4000])];
    let limits = |keys_max| RangeLimits { keys_max, ..NO_LIMITS };
    let range = KeyRange { start: b"a", end: None };
    let delete = |keys_max| Command::DeleteRange { range, limits: limits(keys_max), previous: false };
    let within = |keys_max| {
        let success = vec![Operation::DeleteRange { range, previous: false }];
        Command::Transaction {
            transaction: Transaction { success, ..Transaction::default() },
            limits: limits(keys_max),
        }
    };
    let overwrite = |keys_max| {
        let success = [&b"a"[..], b"b", b"c"].map(|key| Operation::Put(Put::new(key, b""))).to_vec();
        Command::Transaction {
            transaction: Transaction { success, ..Transaction::default() },
            limits: limits(keys_max),
        }
    };
    // The deletes count three keys and four KiB. The overwrites count only the four KiB.
    let cases: [(&dyn Fn(u32) -> Command<'static>, u32); 3] = [(&delete, 7), (&within, 7), (&overwrite, 4)];
    for (case, least) in cases {
        let mut machine = open(MemoryEngine::new());
        apply(&mut machine, &[values()]);
        let refused = Outcome::LimitExceeded { keys_max: least - 1, bytes_max: NO_LIMITS.bytes_max };
        assert_eq!(one_at(&mut machine, 0, case(least - 1)), refused);
        assert_eq!(machine.revision(), 4);
        one_at(&mut machine, 0, case(least));
        assert_eq!(machine.revision(), 5);
    }
}

/// All later commands wait while a value is read, even if it is not kept.
#[test]
fn a_long_value_that_a_transaction_reads_counts_as_several_keys() {
    let mut machine = open(MemoryEngine::new());
    apply(&mut machine, &[vec![put(b"a", &[1; 4095]), put(b"b", &[2; 10_000])]]);
    let compare = Compare { range: KeyRange::ALL, target: CompareTarget::Version(0), relation: Relation::Greater };
    let count = Operation::Range(RangeRead { count_only: true, ..RangeRead::all_of(KeyRange::ALL) });
    let write = || Operation::Put(Put::new(b"c", b""));
    let cases = [
        Transaction { compares: vec![compare], success: vec![write()], failure: Vec::new() },
        Transaction { success: vec![count, write()], ..Transaction::default() },
    ];
    for transaction in cases {
        let of = |keys_max| {
            let limits = RangeLimits { keys_max, ..NO_LIMITS };
            Command::Transaction { transaction: transaction.clone(), limits }
        };
        let refused = Outcome::LimitExceeded { keys_max: 3, bytes_max: NO_LIMITS.bytes_max };
        assert_eq!(one_at(&mut machine, 0, of(3)), refused, "two keys, and two pieces of 4 KiB");
        assert!(matches!(one_at(&mut machine, 0, of(4)), Outcome::Transaction { .. }));
        apply(&mut machine, &[vec![delete(b"c")]]);
    }
}

#[test]
fn a_transaction_that_names_many_keys_reads_no_more_than_its_limits_allow() {
    let mut machine = open(MemoryEngine::new());
    let keys: Vec<[u8; 2]> = (0..100).map(|number| [b'k', number]).collect();
    apply(&mut machine, &[keys.iter().map(|key| put(key, &[7; 40_000])).collect()]);
    let ends: Vec<[u8; 3]> = keys.iter().map(|key| [key[0], key[1], 0]).collect();
    let compares = keys.iter().zip(&ends).map(|(key, end)| Compare {
        range: KeyRange { start: key, end: Some(end) },
        target: CompareTarget::Version(1),
        relation: Relation::Equal,
    });
    let success = vec![Operation::Put(Put::new(b"other", b"v"))];
    let transaction = Transaction { compares: compares.collect(), success, failure: Vec::new() };
    let of = |keys_max| {
        let limits = RangeLimits { keys_max, ..NO_LIMITS };
        Command::Transaction { transaction: transaction.clone(), limits }
    };
    let refused = one_at(&mut machine, 0, of(50));
    assert!(matches!(refused, Outcome::LimitExceeded { .. }), "{refused:?}");
    let read = machine.work().of(WorkKind::Values).bytes;
    assert!(read <= 6 * 40 * 128, "each counts as ten keys, and the sixth was one too many: {read}");
    let done = one_at(&mut machine, 0, of(1_000));
    assert!(matches!(done, Outcome::Transaction { .. }), "{done:?}");
}

/// Keys that an earlier command of the same run has changed count like stored keys.
#[test]
fn limits_include_changes_by_the_same_run() {
    let limits = RangeLimits { keys_max: 1, bytes_max: 0 };
    let too_large = Outcome::LimitExceeded { keys_max: 1, bytes_max: 0 };
    let mut machine = open(MemoryEngine::new());
    apply(&mut machine, &[vec![put(b"a", b"1"), put(b"b", b"22")]]);
    let range = || delete_range(b"a", None, limits);
    let outcomes = apply(&mut machine, &[vec![range(), delete(b"b"), put(b"c", b""), range(), delete(b"c"), range()]]);
    let deleted = |revision| Outcome::Deleted { count: 1, revision, previous: Vec::new() };
    let put_c = Outcome::Put { revision: 5, previous: None };
    assert_eq!(outcomes[0].results, [too_large.clone(), deleted(4), put_c, too_large, deleted(6), deleted(7)]);
}

/// Overwrites or deletes forty values of 10,000 bytes in every possible way. Their history is
/// written in several batches, and is complete.
#[test]
fn large_overwrites_are_written_in_several_batches() {
    const VALUE: [u8; 10_000] = [7; 10_000];
    const BOUNDS: RunBounds = RunBounds { held_bytes_max: 25_000, history_bytes_max: 35_000, kept_bytes_max: 0 };
    /// The bytes in the last batch other than history, which are the new rows of forty keys.
    const OTHER_ROWS: usize = 10_000;
    let keys: Vec<Vec<u8>> = (10..50u32).map(|number| number.to_string().into_bytes()).collect();
    let puts = || keys.iter().map(|key| Put::new(key, b"short"));
    let transaction = Transaction { success: puts().map(Operation::Put).collect(), ..Transaction::default() };
    let cases = [
        puts().map(Command::Put).collect(),
        vec![Command::Transaction { transaction, limits: NO_LIMITS }],
        vec![Command::DeleteRange { range: KeyRange::ALL, limits: NO_LIMITS, previous: false }],
        vec![Command::RevokeLease { id: 7 }],
        vec![Command::Expire { leases_max: 1, sessions_max: 0, keys_max: 100 }],
    ];
    for case in cases {
        let engine = ObservedEngine::default();
        let mut machine = open(engine.clone());
        machine.bound_runs(BOUNDS);
        let limits = LeaseLimits { leases_max: 1, keys_max: 40 };
        one_at(&mut machine, 0, Command::GrantLease { id: 7, ttl_ms: 1, limits });
        for key in &keys {
            one_at(&mut machine, 0, Command::Put(Put { lease: LeaseBinding::Lease(7), ..Put::new(key, &VALUE) }));
        }
        let revision = machine.revision();
        engine.take_written();
        let case: Vec<EncodedCommand> = case.into_iter().map(plain).collect();
        apply_at(&mut machine, 1, &case);
        let written = engine.take_written();
        let largest = written.iter().max().unwrap();
        assert!(written.len() >= 13 && *largest <= BOUNDS.history_bytes_max + OTHER_ROWS, "{case:?}: {written:?}");
        for key in &keys {
            assert!(machine.reader().get(key, None).unwrap().is_none_or(|now| now.value == "short"));
            assert_eq!(machine.reader().get(key, Some(revision)).unwrap().unwrap().value, VALUE[..]);
        }
    }
}

/// A run changes a key twice. If it is interrupted, only the first part of the key's history may
/// exist.
#[test]
fn history_written_ahead_hides_no_key_from_reads_of_old_revisions() {
    for (history_bytes_max, lost_after) in [(100, 1), (100, 2), (0, 1), (0, 2), (0, 3), (1_000, 1)] {
        let engine = ObservedEngine::default();
        let mut machine = open(engine.clone());
        apply(&mut machine, &[vec![put(b"a", b"1"), put(b"k", b"old"), put(b"z", b"1")]]);
        // Avoid the newest revision, because a read at that revision does not use history.
        let revision = machine.revision() - 1;
        machine.bound_runs(RunBounds { held_bytes_max: 0, history_bytes_max, ..RunBounds::default() });
        engine.fail_after(Some(lost_after));
        let run =
            entries_from(2, &[vec![put(b"k", &[7; 500]), put(b"k", &[8; 500])], vec![delete(b"k"), put(b"k", b"new")]]);
        // Whether or not the whole run is written, a read at the old revision finds the old values.
        let _written_or_lost = machine.apply_all(&run, &mut Vec::new());
        let reader = open(engine.clone()).reader();
        let options = ScanOptions { revision: Some(revision), ..ScanOptions::default() };
        let pairs: Vec<_> = reader.scan(options).unwrap().map(Result::unwrap).collect();
        let found: Vec<_> = pairs.iter().map(|kv| (&kv.key[..], &kv.value[..])).collect();
        let wanted: [(&[u8], &[u8]); 2] = [(b"a", b"1"), (b"k", b"old")];
        assert_eq!(found, wanted, "{history_bytes_max} bytes at a time, lost after {lost_after} writes");
    }
}

/// Tests how many entries go into each run. Values that are returned or rewritten count toward its
/// memory, and so do keys found in ranges. Overwritten values do not.
#[test]
fn a_run_ends_with_the_entry_that_exceeds_its_memory() {
    let value = [7; 1_000];
    let put = Put::new(b"k", &value);
    let returned = || vec![Command::Put(Put { previous: true, ..put })];
    let refused = || vec![Command::Put(Put { condition: Some(Condition::Absent), previous: true, ..put })];
    let touched = || vec![Command::Put(Put { value: None, ..put })];
    let plain = || vec![Command::Put(put)];
    let range = KeyRange { start: b"r", end: None };
    let deleted = || vec![Command::DeleteRange { range, limits: NO_LIMITS, previous: false }];
    let membership = Vec::new;
    let cases = [
        (vec![plain(), plain(), plain(), plain()], vec![4]),
        (vec![returned(), returned(), returned(), plain(), returned()], vec![3, 2]),
        (vec![returned(), [refused(), touched()].concat(), plain(), plain()], vec![2, 2]),
        (vec![refused(), touched(), membership(), touched(), membership()], vec![4, 1]),
        (vec![deleted(), plain()], vec![1, 1]),
    ];
    for (entries, expected) in cases {
        let mut machine = open(MemoryEngine::new());
        apply(&mut machine, &[vec![self::put(b"k", &value)], (0..20).map(|at| self::put(&[b'r', at], b"")).collect()]);
        machine.bound_runs(RunBounds { kept_bytes_max: 2_500, ..RunBounds::default() });
        let before = machine.membership().clone();
        let other = Membership::new([NodeId(7)]);
        let entries: Vec<Entry> = (3..)
            .zip(entries)
            .map(|(index, commands)| match &commands[..] {
                [] => entry(index, EntryKind::Membership, &other.encode()),
                _ => batch_entry(index, None, &commands.into_iter().map(super::support::plain).collect::<Vec<_>>()),
            })
            .collect();
        let (mut rest, mut runs) = (&entries[..], Vec::new());
        while !rest.is_empty() {
            let mut outcomes = Vec::new();
            machine.apply_prefix(rest, &mut outcomes).unwrap();
            let (run, later) = rest.split_at(outcomes.len());
            assert_eq!(machine.applied(), run.last().unwrap().position());
            let has_changed = later.len() < entries.len()
                && entries[..entries.len() - later.len()].iter().any(|entry| entry.kind == EntryKind::Membership);
            assert_eq!(machine.membership(), if has_changed { &other } else { &before });
            runs.push(run.len());
            rest = later;
        }
        assert_eq!(runs, expected);
    }
}

#[test]
fn rewritten_values_are_counted() {
    let mut machine = open(MemoryEngine::new());
    let rewrite = |key| Put { value: None, ..Put::new(key, b"") };
    one_at(&mut machine, 0, Command::Put(Put::new(b"k", &[7; 1_000])));
    assert_eq!(machine.rewritten_bytes(), 0, "it is in the command");
    one_at(&mut machine, 0, Command::Put(rewrite(b"k")));
    assert_eq!(machine.rewritten_bytes(), 1_000);
    let twice = [Command::Put(Put::new(b"k", &[7; 300])), Command::Put(rewrite(b"k")), Command::Put(rewrite(b"k"))];
    apply_at(&mut machine, 0, &twice.map(plain));
    assert_eq!(machine.rewritten_bytes(), 1_600, "in one run");
    let success = vec![Operation::Put(rewrite(b"k")), Operation::Put(rewrite(b"missing"))];
    let transaction = Transaction { success, ..Transaction::default() };
    let refused = one_at(&mut machine, 0, Command::Transaction { transaction, limits: NO_LIMITS });
    assert!(matches!(refused, Outcome::KeyUnknown { .. }), "{refused:?}");
    one_at(&mut machine, 0, Command::Put(Put::new(b"other", b"v")));
    assert_eq!(machine.rewritten_bytes(), 1_600, "a refused transaction rewrites nothing");
}

#[test]
fn work_beyond_the_size_of_commands_is_counted() {
    let mut machine = open(MemoryEngine::new());
    for number in 0..200_u8 {
        one_at(&mut machine, 0, Command::Put(Put::new(&[b'k', number], b"v")));
    }
    one_at(&mut machine, 0, Command::Put(Put::new(b"large", &[7; 100_000])));
    assert_eq!(machine.work(), Work::default(), "the work of a put is its size");
    let within = |tally: Tally, commands, bytes: std::ops::Range<u64>| {
        assert!(tally.commands == commands && bytes.contains(&tally.bytes), "{tally:?}");
    };
    one_at(&mut machine, 0, Command::Put(Put { previous: true, ..Put::new(b"large", b"small") }));
    within(machine.work().of(WorkKind::Values), 1, 300_000..301_000);
    one_at(&mut machine, 0, Command::Put(Put { previous: true, ..Put::new(b"large", b"smaller") }));
    within(machine.work().of(WorkKind::Values), 2, 300_000..302_000);
    assert_eq!(machine.work().of(WorkKind::Ranges), Tally::default());

    let refused = Command::DeleteRange {
        range: KeyRange { start: b"k", end: Some(b"l") },
        limits: RangeLimits { keys_max: 100, bytes_max: 1 },
        previous: false,
    };
    let outcome = one_at(&mut machine, 0, refused);
    assert!(matches!(outcome, Outcome::LimitExceeded { .. }), "{outcome:?}");
    within(machine.work().of(WorkKind::Ranges), 1, 100 * 100..200 * 200);
    // Keys that are newer than the revision are read, too.
    let read = RangeRead { revision: Some(1), count_only: true, ..RangeRead::all_of(KeyRange::ALL) };
    let success = vec![Operation::Put(Put::new(b"other", b"v")), Operation::Range(read)];
    let transaction = Transaction { success, ..Transaction::default() };
    one_at(&mut machine, 0, Command::Transaction { transaction, limits: RangeLimits { keys_max: 2, bytes_max: 0 } });
    within(machine.work().of(WorkKind::Ranges), 2, 300 * 100..500 * 200);
    // So are keys that were created and deleted after the revision.
    one_at(&mut machine, 0, delete_range(b"k", Some(b"l"), NO_LIMITS).borrow());
    let before = machine.work();
    let read = RangeRead { revision: Some(1), count_only: true, ..RangeRead::all_of(KeyRange::ALL) };
    let success = vec![Operation::Put(Put::new(b"other", b"v")), Operation::Range(read)];
    let transaction = Transaction { success, ..Transaction::default() };
    one_at(&mut machine, 0, Command::Transaction { transaction, limits: RangeLimits { keys_max: 2, bytes_max: 0 } });
    within(machine.work().since(before).of(WorkKind::Ranges), 1, 100 * 100..500 * 200);
}

/// RocksDB has to skip deleted rows until a RocksDB compaction removes them.
#[test]
fn skipping_deleted_rows_counts_as_work() {
    let folder = tempfile::tempdir().unwrap();
    // With small write buffers, a compaction in the background could remove the rows too early.
    let mut machine = open(RocksEngine::create(&folder.path().join("db"), &RocksOptions::default()).unwrap());
    let keys: Vec<[u8; 4]> = (0..20_000u32).map(u32::to_be_bytes).collect();
    apply(&mut machine, &[keys.iter().map(|key| put(key, b"v")).collect()]);
    // Keys that are deleted before they are flushed leave nothing to skip.
    machine.reader().flush(true).unwrap();
    let delete = || delete_range(b"\0", None, NO_LIMITS);
    apply(&mut machine, &[vec![delete()]]);
    let before = machine.work();
    apply(&mut machine, &[vec![delete()]]);
    let Tally { commands, bytes } = machine.work().since(before).of(WorkKind::Ranges);
    assert!(commands == 1 && (2_000_000..4_000_000).contains(&bytes), "{commands} commands took {bytes} bytes");
    // Skipping does not consult the budget, so a short budget aborts the read instead.
    let budget = ReadBudget::while_it(|_| true);
    let counted = |budget| machine.reader().with_budget(budget).count(KeyRange::ALL, None);
    assert_eq!(counted(budget.clone()), Ok(0));
    assert_eq!(counted(budget.short()), Err(ReadError::GivenUp));
}

/// Sorting a full layer takes far longer than gets may wait behind a small read.
#[test]
fn a_short_budget_leaves_the_sorting_of_many_new_rows_to_a_longer_one() {
    let keys: Vec<[u8; 4]> = (0..3_000u32).map(u32::to_be_bytes).collect();
    let few = KeyRange { start: &keys[10], end: Some(&keys[15]) };
    let mut machine = open(Layered::new(MemoryEngine::new(), 64 << 20));
    let overwrite = |machine: &mut _, keys: &[[u8; 4]]| {
        apply(machine, &[keys.iter().map(|key| put(key, b"v")).collect()]);
    };
    let long = machine.reader().with_budget(ReadBudget::while_it(|_| true));
    let short = machine.reader().with_budget(ReadBudget::while_it(|_| true).short());
    overwrite(&mut machine, &keys);
    assert_eq!(short.count(few, None), Err(ReadError::GivenUp));
    assert_eq!((long.count(few, None), short.count(few, None)), (Ok(5), Ok(5)));

    let old = Some(machine.revision());
    overwrite(&mut machine, &keys);
    assert_eq!(long.count(few, None), Ok(5));
    // Now only the history is not sorted.
    assert_eq!(short.count(few, old), Err(ReadError::GivenUp));
    assert_eq!(short.get(&keys[10], old), Err(ReadError::GivenUp));
    assert_eq!(long.count(few, old), Ok(5));

    overwrite(&mut machine, &keys[..100]);
    assert_eq!(short.count(few, old), Ok(5), "a few rows are sorted on the way");
    assert_eq!(short.get(&keys[10], old).unwrap().unwrap().version, 1);
}

#[test]
fn a_scan_of_an_old_revision_reads_the_history_once() {
    let mut machine = open(MemoryEngine::new());
    let keys: Vec<[u8; 4]> = (0..10_000u32).map(u32::to_be_bytes).collect();
    for value in [b"1", b"2"] {
        apply(&mut machine, &[keys.iter().map(|key| put(key, value)).collect()]);
    }
    let revision = Some(machine.reader().revision());
    apply(&mut machine, &[vec![put(b"later", b"v")]]);
    for reverse in [false, true] {
        let read = AtomicU64::new(0);
        let budget = ReadBudget::while_it(move |rows| read.fetch_add(rows, Ordering::Relaxed) < 30_000);
        let options = ScanOptions { revision, reverse, ..ScanOptions::default() };
        let scan = machine.reader().with_budget(budget).scan(options).unwrap();
        assert_eq!(scan.map(Result::unwrap).filter(|pair| pair.value == "2").count(), keys.len());
    }
}

#[test]
fn a_single_key_is_deleted_however_large_it_is() {
    let mut machine = open(MemoryEngine::new());
    apply(&mut machine, &[vec![put(b"k", &[7; 4096])]]);
    let none = RangeLimits { keys_max: 0, bytes_max: 0 };
    let outcomes = apply(&mut machine, &[vec![delete_range(b"k", Some(b"k\0"), none)]]);
    assert_eq!(outcomes[0].results, [Outcome::Deleted { count: 1, revision: 3, previous: Vec::new() }]);
}

#[test]
fn revisions_start_like_etcd() {
    let mut machine = open(MemoryEngine::new());
    assert_eq!(machine.revision(), 1);
    let outcomes = apply(&mut machine, &[vec![], vec![put(b"k", b"v")]]);
    assert!(outcomes[0].results.is_empty());
    assert_eq!(outcomes[1].results, [Outcome::Put { revision: 2, previous: None }]);
    assert_eq!((outcomes[0].index, outcomes[1].index), (LogIndex(1), LogIndex(2)));
}

#[test]
#[should_panic(expected = "entry 3 (term 1) does not follow on entry 1 (term 1)")]
fn a_gap_in_the_log_is_never_applied() {
    let mut machine = open(MemoryEngine::new());
    let mut log = entries(&[vec![], vec![], vec![]]);
    log.remove(1);
    let _ = machine.apply_all(&log, &mut Vec::new());
}

#[test]
#[should_panic(expected = "does not follow on")]
fn an_entry_is_never_applied_twice() {
    let mut machine = open(MemoryEngine::new());
    let log = entries(&[vec![put(b"k", b"v")]]);
    machine.apply_all(&log, &mut Vec::new()).unwrap();
    let _ = machine.apply_all(&log, &mut Vec::new());
}
