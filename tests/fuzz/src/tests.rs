//! Runs the fuzz targets as quick tests, on seeded mutations of the samples.

use proptest::prelude::*;
use proptest::sample::{Index, select};
use proptest::test_runner::{Config, RngSeed, TestRunner};

#[derive(Debug, Clone)]
enum Edit {
    Overwrite(Vec<u8>),
    Insert(Vec<u8>),
    Remove(usize),
    Repeat(usize),
    Truncate,
}

fn edit() -> impl Strategy<Value = Edit> {
    // These are the extreme values of numbers, and the special characters of the text formats.
    let bytes = prop_oneof![
        any::<u8>().prop_map(|byte| vec![byte]),
        (select(&[0, 0xff, b'9'][..]), 1..24_usize).prop_map(|(byte, count)| vec![byte; count]),
        select(&b"\"'\\{}[](),;:=#$- \r\n"[..]).prop_map(|byte| vec![byte]),
    ];
    prop_oneof![
        4 => bytes.clone().prop_map(Edit::Overwrite),
        2 => bytes.prop_map(Edit::Insert),
        2 => (1..32_usize).prop_map(Edit::Remove),
        2 => (1..64_usize).prop_map(Edit::Repeat),
        1 => Just(Edit::Truncate),
    ]
}

fn apply(input: &mut Vec<u8>, at: Index, edit: Edit) {
    let (at, length) = (at.index(input.len() + 1), input.len());
    let span = |count: usize| at..length.min(at + count);
    let (removed, inserted) = match edit {
        Edit::Overwrite(bytes) => (span(bytes.len()), bytes),
        Edit::Insert(bytes) => (span(0), bytes),
        Edit::Remove(count) => (span(count), Vec::new()),
        Edit::Repeat(count) => (span(0), input[span(count)].to_vec()),
        Edit::Truncate => (at..length, Vec::new()),
    };
    input.splice(removed, inserted);
}

fn check_mutations(samples: Vec<Vec<u8>>, check: fn(&[u8])) {
    samples.iter().for_each(|sample| check(sample));
    let cases = if std::env::var_os("FULL_TESTS").is_some() { 3000 } else { 300 };
    let config = Config { cases, rng_seed: RngSeed::Fixed(1), failure_persistence: None, ..Config::default() };
    let mutations = (select(samples), prop::collection::vec((any::<Index>(), edit()), 1..4));
    let result = TestRunner::new(config).run(&mutations, |(mut input, edits)| {
        edits.into_iter().for_each(|(at, edit)| apply(&mut input, at, edit));
        check(&input);
        Ok(())
    });
    assert!(result.is_ok(), "{result:?}");
}

#[test]
fn mutated_frames_are_read_or_refused() {
    check_mutations(crate::frames::samples(), crate::frames::check);
}

#[test]
fn mutated_log_records_are_read_or_refused() {
    check_mutations(crate::log_records::samples(), crate::log_records::check);
}

#[test]
fn mutated_commands_are_read_or_refused() {
    check_mutations(crate::commands::samples(), crate::commands::check);
}

#[test]
fn mutated_backups_are_read_or_refused() {
    check_mutations(crate::backups::samples(), crate::backups::check);
}

#[test]
fn mutated_etcd_snapshots_are_read_or_refused() {
    check_mutations(crate::etcd_snapshots::samples(), crate::etcd_snapshots::check);
}

#[test]
fn mutated_receipts_are_read_or_refused() {
    check_mutations(crate::receipts::samples(), crate::receipts::check);
}

#[test]
fn mutated_transactions_are_read_or_refused() {
    check_mutations(crate::transactions::samples(), crate::transactions::check);
}

#[test]
fn mutated_imports_are_read_or_refused() {
    check_mutations(crate::imports::samples(), crate::imports::check);
}

#[test]
fn mutated_connections_lose_only_their_invalid_authorities() {
    check_mutations(crate::authorities::samples(), crate::authorities::check);
}
