//! Tests of the log on a disk that fails at any operation, any number of times. All acknowledged
//! writes must survive. The interrupted operation may survive as well, but nothing else may appear.

#![allow(missing_docs, reason = "test code")]

use super::support::{Model, read_all, run, small_config};
use proptest::prelude::*;
use proptest::test_runner::RngSeed;
use raft::{HardState, LogIndex, LogPosition, NodeId, Term};
use raftkv_storage::wal::{LogConfig, LogError, LogStore, LogWrite, OpenError, SegmentedLog};
use sim::disk::SimDisk;
use std::sync::Arc;

#[derive(Clone, Debug)]
enum Operation {
    Write { batches: Vec<Batch> },
    Compact { keep: u64 },
    Reset { ahead: u64 },
    Reopen,
}

#[derive(Clone, Debug)]
struct Batch {
    back: u64,
    count: u64,
    bytes: usize,
    new_term: bool,
    hard_state: bool,
}

fn batch() -> impl Strategy<Value = Batch> {
    let bytes = prop_oneof![4 => 0..300usize, 2 => 300..3000usize, 1 => 4000..9000usize];
    let back = prop_oneof![3 => Just(0u64), 1 => 0..6u64];
    (back, 0..5u64, bytes, any::<bool>(), any::<bool>()).prop_map(|(back, count, bytes, new_term, hard_state)| Batch {
        back,
        count,
        bytes,
        new_term,
        hard_state,
    })
}

fn operation() -> impl Strategy<Value = Operation> {
    prop_oneof![
        12 => prop::collection::vec(batch(), 1..4).prop_map(|batches| Operation::Write { batches }),
        2 => (0..12u64).prop_map(|keep| Operation::Compact { keep }),
        1 => (0..5u64).prop_map(|ahead| Operation::Reset { ahead }),
        1 => Just(Operation::Reopen),
    ]
}

/// An operation that is valid in the current state. The log panics on invalid operations, so [`plan`]
/// derives a step from each random operation and applies the step to the model.
enum Step {
    Write(Vec<LogWrite>),
    Compact(LogPosition),
    Reset(LogPosition),
    Reopen,
}

fn plan(operation: &Operation, model: &mut Model) -> Step {
    match operation {
        Operation::Reopen => Step::Reopen,
        Operation::Reset { ahead } => {
            let last = model.last();
            let start = LogPosition { term: Term(last.term.0 + 1), index: LogIndex(last.index.0 + ahead) };
            model.reset(start);
            Step::Reset(start)
        }
        Operation::Compact { keep } => {
            let at = model.entries.len().saturating_sub(usize::try_from(*keep).unwrap());
            let Some(position) = at.checked_sub(1).map(|at| model.entries[at].position()) else { return Step::Reopen };
            model.compact(position);
            Step::Compact(position)
        }
        Operation::Write { batches } => {
            let mut writes = Vec::new();
            for batch in batches {
                let last = model.last();
                let back = batch.back.min(model.entries.len() as u64);
                let term = last.term.0.max(1) + u64::from(batch.new_term || back > 0);
                let mut write = run(term, last.index.0 - back + 1, batch.count, batch.bytes);
                if batch.hard_state {
                    let term = Term(model.hard_state.term.0.max(term));
                    let vote = if term == model.hard_state.term { model.hard_state.vote } else { None };
                    write.hard_state = Some(HardState { term, vote: vote.or(Some(NodeId(term.0 % 3 + 1))) });
                }
                model.write(std::slice::from_ref(&write));
                writes.push(write);
            }
            Step::Write(writes)
        }
    }
}

fn run_step(log: &mut SegmentedLog, step: &Step) -> Result<(), LogError> {
    match step {
        Step::Write(writes) => log.write(writes),
        Step::Compact(position) => log.compact(*position),
        Step::Reset(start) => log.reset(*start),
        Step::Reopen => Ok(()),
    }
}

/// Opens the log, and retries after every crash because recovery can be interrupted too.
fn open_at_last(disk: &SimDisk, config: LogConfig, crashes: &mut impl Iterator<Item = Crash>) -> (SegmentedLog, Model) {
    loop {
        match SegmentedLog::open_on(Arc::new(disk.clone()), config) {
            Ok((log, recovered)) => {
                let model = Model::of(&log, &recovered);
                return (log, model);
            }
            Err(OpenError::Log(_)) if disk.is_interrupted() => crash(disk, crashes),
            Err(error) => panic!("the log does not open: {error}"),
        }
    }
}

#[derive(Clone, Debug)]
struct Crash {
    /// The disk operation that the crash interrupts, counted from 1.
    after: u32,
    /// Whether the previous crash cuts the power instead of only killing the process.
    power: bool,
}

/// Crashes now, and schedules the next crash.
fn crash(disk: &SimDisk, crashes: &mut impl Iterator<Item = Crash>) {
    let next = crashes.next();
    if next.as_ref().is_none_or(|crash| crash.power) {
        disk.crash_with_bias()
    } else {
        disk.kill()
    }
    if let Some(crash) = next {
        disk.interrupt_after(crash.after - 1);
    }
}

/// Returns the number of crashes that were never scheduled, because the operations ended first.
fn check(config: LogConfig, seed: u64, operations: &[Operation], crashes: Vec<Crash>) -> usize {
    let disk = SimDisk::new(seed);
    let mut crashes = crashes.into_iter();
    crash(&disk, &mut crashes);
    let (mut log, mut model) = open_at_last(&disk, config, &mut crashes);
    assert_eq!(model, Model::default());
    for operation in operations {
        let before = model.clone();
        let step = plan(operation, &mut model);
        let done = run_step(&mut log, &step).is_ok();
        if done && !matches!(step, Step::Reopen) {
            assert_eq!(read_all(&log, model.start, model.last().index), model.entries);
            continue;
        }
        drop(log);
        if disk.is_interrupted() {
            crash(&disk, &mut crashes);
        }
        let (reopened, found) = open_at_last(&disk, config, &mut crashes);
        if done {
            assert_eq!(found, model, "everything acknowledged, nothing else");
        } else {
            assert!(found == before || found == model, "found {found:#?}\nbefore {before:#?}\nafter {model:#?}");
        }
        (log, model) = (reopened, found);
    }
    drop(log);
    disk.crash_with_bias();
    let (_, found) = open_at_last(&disk, config, &mut std::iter::empty());
    assert_eq!(found, model);
    crashes.len()
}

proptest! {
    #![proptest_config(ProptestConfig {
        cases: crate::sized(1500),
        failure_persistence: None,
        rng_seed: RngSeed::Fixed(20_260_101),
        ..ProptestConfig::default()
    })]

    #[test]
    fn acknowledged_writes_survive_any_crash(
        seed in any::<u64>(),
        operations in prop::collection::vec(operation(), 1..60),
        crashes in prop::collection::vec((1..60u32, any::<bool>()).prop_map(|(after, power)| Crash { after, power }), 0..12),
    ) {
        check(small_config(), seed, &operations, crashes);
    }
}

fn plain(count: u64, bytes: usize) -> Operation {
    Operation::Write { batches: vec![Batch { back: 0, count, bytes, new_term: false, hard_state: true }] }
}

/// Random crashes can miss a short window, so this test crashes at every operation of a workload that
/// recycles segments, creates segments, and includes a write larger than a segment.
#[test]
fn crash_at_every_operation_of_recycling_recovers() {
    let mut operations = Vec::new();
    for round in 0..4 {
        operations.extend([plain(4, 2000), plain(2, 3000), plain(1, 9000), Operation::Compact { keep: round }]);
    }
    operations.extend([plain(5, 7000), Operation::Reset { ahead: 3 }, plain(3, 3000), plain(4, 2500)]);
    for power in [false, true] {
        for after in 1..160 {
            for seed in 0..crate::sized(3) {
                check(
                    small_config(),
                    seed.into(),
                    &operations,
                    vec![Crash { after, power }, Crash { after: u32::MAX, power }],
                );
            }
        }
    }
}

/// The other tests have segments that are too small to grow. Here they take 1, 2 and then 3 MiB.
#[test]
fn crash_at_every_operation_of_growth_recovers() {
    let config = LogConfig { segment_bytes: 3 << 20, ..small_config() };
    let (large, compact) = (plain(1, 800 << 10), Operation::Compact { keep: 0 });
    let operations =
        [&large, &large, &compact, &large, &compact, &large, &Operation::Reset { ahead: 3 }, &large].map(Clone::clone);
    for power in [false, true] {
        let has_crashed = |&after: &u32| {
            let crashes = vec![Crash { after, power }, Crash { after: u32::MAX, power }];
            check(config, after.into(), &operations, crashes) == 0
        };
        let last = (1..).step_by(crate::stride()).take_while(has_crashed).last();
        assert!(last.unwrap() as usize > operations.len());
    }
}
