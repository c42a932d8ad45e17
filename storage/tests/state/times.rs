//! The times of revisions. The simulator checks them under faults.

use super::support::{apply_in_runs, batch_entry, open, plain};
use raft::{Entry, Term};
use raftkv_storage::payload::{Command, CompactionCause, HistoryCommand, Put};
use raftkv_storage::state::{
    Calendar, Cursor, Engine, MemoryEngine, OldestTime, Outcome, Replay, ReplayError, Snapshot, StateMachine, Stop,
    Table,
};

const OFFSET_MS: u64 = 1_000_000;

fn one_in_term(machine: &mut StateMachine<MemoryEngine>, term: u64, time_ms: u64, command: Command<'_>) -> Outcome {
    let entry = batch_entry(machine.applied().index.0 + 1, Some(time_ms), &[plain(command)]);
    apply_in_runs(machine, &[Entry { term: Term(term), ..entry }], &[1]).remove(0).results.remove(0)
}

fn one_at(machine: &mut StateMachine<MemoryEngine>, time_ms: u64, command: Command<'_>) -> Outcome {
    one_in_term(machine, 1, time_ms, command)
}

/// Revision 2 has no time. Each later revision is written that many seconds into the cluster time.
fn one_revision_a_second(last: u64) -> StateMachine<MemoryEngine> {
    let mut machine = open(MemoryEngine::new());
    one_at(&mut machine, 0, Command::Put(Put::new(b"k", b"v")));
    let offset_ms = OFFSET_MS.cast_signed();
    one_at(&mut machine, 2_000, Command::History(HistoryCommand::SetClock { offset_ms, is_confirmed: true }));
    for revision in 3..=last {
        one_at(&mut machine, revision * 1000, Command::Put(Put::new(b"k", b"v")));
    }
    machine
}

fn rows_of_marks(machine: &StateMachine<MemoryEngine>) -> usize {
    let reader = machine.reader();
    let snapshot = reader.engine().snapshot();
    let mut cursor = snapshot.cursor(Table::Meta, b"mark/", Some(b"mark0"));
    cursor.seek_first();
    std::iter::from_fn(|| cursor.item().map(drop).inspect(|()| cursor.next())).count()
}

#[test]
fn a_time_never_includes_a_later_revision() {
    let mut machine = one_revision_a_second(4);
    for time_ms in [4_249, 4_250] {
        one_at(&mut machine, time_ms, Command::Put(Put::new(b"k", b"v")));
    }
    let reader = machine.reader();
    let timeline = reader.timeline().unwrap();
    let times = (2..=7).map(|revision| timeline.time_of(revision).unwrap().map(|time_ms| time_ms - OFFSET_MS));
    assert_eq!(times.collect::<Vec<_>>(), [None, Some(3_000), Some(4_000), Some(4_249), Some(4_250), None]);
    let revisions = [1_999, 2_000, 2_999, 4_000, 9_000].map(|ms| timeline.revision_at(OFFSET_MS + ms).unwrap());
    assert_eq!(revisions.map(|it| it.certain), [None, Some(2), Some(2), Some(4), Some(6)]);
    assert_eq!(revisions.map(|it| it.possible), [None, Some(2), Some(2), Some(5), Some(6)]);
}

#[test]
fn compaction_by_age_keeps_what_either_limit_keeps_and_the_marks_go_in_steps() {
    let mut machine = one_revision_a_second(2_000);
    let mut compact = |keep_revisions| {
        one_at(
            &mut machine,
            2_000_000,
            Command::History(HistoryCommand::CompactOlder { age_ms: 100_000, keep_revisions }),
        )
    };
    assert_eq!(compact(2_000), Outcome::HistoryMaintained);
    assert_eq!(compact(0), Outcome::Compacted { revision: 1_899 });
    let reader = machine.reader();
    let oldest = OldestTime { time_ms: OFFSET_MS + 1_899_000, is_compacted: true };
    assert_eq!(reader.timeline().unwrap().oldest().unwrap(), Some(oldest));
    assert_eq!(reader.timeline().unwrap().revision_at(oldest.time_ms - 1).unwrap().certain, None);

    assert_eq!(rows_of_marks(&machine), 1_999 - 1_024);
    for second in 2_001..=2_100 {
        one_at(&mut machine, second * 1000, Command::Put(Put::new(b"k", b"v")));
    }
    assert_eq!(rows_of_marks(&machine), 202);
}

#[test]
fn a_compaction_may_come_before_the_new_leader_sets_the_clock() {
    let mut machine = one_revision_a_second(4);
    for second in 5..=9 {
        one_in_term(&mut machine, 2, second * 1000, Command::Put(Put::new(b"k", b"v")));
    }
    let compact = HistoryCommand::CompactOlder { age_ms: 1_000, keep_revisions: 0 };
    assert_eq!(one_in_term(&mut machine, 2, 9_500, Command::History(compact)), Outcome::Compacted { revision: 8 });
    assert_eq!(machine.reader().timeline().unwrap().oldest().unwrap(), None);

    let set_clock = HistoryCommand::SetClock { offset_ms: 2 * OFFSET_MS.cast_signed(), is_confirmed: true };
    one_in_term(&mut machine, 2, 9_500, Command::History(set_clock));
    assert_eq!(machine.reader().timeline().unwrap().time_of(9).unwrap(), Some(2 * OFFSET_MS + 9_000));
}

#[test]
fn revisions_that_have_lost_their_time_to_many_elections_are_still_compacted() {
    let mut machine = one_revision_a_second(4);
    let set_clock = HistoryCommand::SetClock { offset_ms: OFFSET_MS.cast_signed(), is_confirmed: true };
    for revision in 5..=1_100 {
        one_in_term(&mut machine, revision, revision * 1000, Command::History(set_clock));
        one_in_term(&mut machine, revision, revision * 1000, Command::Put(Put::new(b"k", b"v")));
    }
    assert_eq!(machine.reader().timeline().unwrap().time_of(40).unwrap(), None);
    let compact = Command::History(HistoryCommand::CompactOlder { age_ms: 1_040_000, keep_revisions: 0 });
    assert_eq!(one_in_term(&mut machine, 1_100, 1_100_000, compact), Outcome::Compacted { revision: 51 });
}

#[test]
fn live_reads_and_restores_agree_on_the_times_of_a_wrong_clock() {
    let put = || Command::Put(Put::new(b"k", b"v"));
    let set = |wrong_ms: i64, is_confirmed| {
        Command::History(HistoryCommand::SetClock { offset_ms: OFFSET_MS.cast_signed() + wrong_ms, is_confirmed })
    };
    // The election has taken 10 s. Revision 5 is written at 15 s, and revision 6 at 16 s.
    for wrong_ms in [-600_000, 600_000] {
        for (last, expected) in [(put(), None), (set(10_000, true), Some(5))] {
            let dispute = Command::History(HistoryCommand::DisputeClock { by_ms: 600_000 });
            let commands = [
                (4_000, set(10_000 + wrong_ms, false)),
                (4_000, dispute),
                (5_000, put()),
                (6_000, put()),
                (7_000, last),
            ];
            let entry = |(index, (time_ms, command))| Entry {
                term: Term(2),
                ..batch_entry(index, Some(time_ms), &[plain(command)])
            };
            let log: Vec<Entry> = (5..).zip(commands).map(entry).collect();
            let time_ms = OFFSET_MS + 15_500;

            let mut live = one_revision_a_second(4);
            live.apply_all(&log, &mut Vec::new()).unwrap();
            let found = live.reader().timeline().unwrap().revision_at(time_ms).unwrap();
            assert_eq!(found.certain.filter(|_| !found.is_uncertain), expected);
            assert!((found.certain..=found.possible).contains(&Some(5)), "{found:?}");

            let mut restored = one_revision_a_second(4);
            let mut calendar = Calendar::of(&restored).unwrap();
            log.iter().for_each(|entry| calendar.read(entry));
            let mut replay = Replay::begin(&mut restored, Stop::Time(time_ms), calendar).unwrap();
            replay.apply(&log).unwrap();
            match replay.finish() {
                Err(ReplayError::Uncertain(first, last)) => {
                    assert_eq!((Some(first), Some(last), expected), (found.certain, found.possible, None))
                }
                finished => assert_eq!((finished.unwrap(), Some(restored.revision())), (true, expected)),
            }
        }
    }
}

#[test]
fn a_hold_stops_only_automatic_compaction_and_expires() {
    let mut machine = one_revision_a_second(9);
    let mut apply = |time_ms, command| one_at(&mut machine, time_ms, command);
    (3..=8).for_each(|to| drop(apply(10_000, Command::RaiseFormat { to })));
    for (revision, ttl_ms, is_firm) in [(3, 5_000, false), (4, 1_000, true), (5, 5_000, true)] {
        apply(10_000, Command::History(HistoryCommand::Hold { id: revision, revision, ttl_ms, is_firm }));
    }
    let by_age = || Command::History(HistoryCommand::CompactOlder { age_ms: 1, keep_revisions: 0 });
    let when_full = Command::History(HistoryCommand::CompactUnheld { revision: 9, cause: CompactionCause::NoSpace });
    assert_eq!(apply(10_999, by_age()), Outcome::Compacted { revision: 3 });
    assert_eq!(apply(10_999, when_full), Outcome::Compacted { revision: 4 });
    assert_eq!(apply(11_000, by_age()), Outcome::Compacted { revision: 5 });
    assert_eq!(apply(11_000, Command::Compact { revision: 6 }), Outcome::Compacted { revision: 6 });
    assert_eq!(apply(11_000, by_age()), Outcome::Compacted { revision: 9 });
}
