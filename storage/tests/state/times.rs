//! The times of revisions. The simulator checks them under faults.

use super::support::{apply_in_runs, batch_entry, open, plain};
use raft::{Entry, Term};
use raftkv_storage::internal::{Command, HistoryCommand, OldestTime, Outcome, Put};
use raftkv_storage::state::{Cursor, Engine, MemoryEngine, Snapshot, StateMachine, Table};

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
fn revisions_that_follow_quickly_share_a_time() {
    let mut machine = one_revision_a_second(4);
    for time_ms in [4_249, 4_250] {
        one_at(&mut machine, time_ms, Command::Put(Put::new(b"k", b"v")));
    }
    let reader = machine.reader();
    let timeline = reader.timeline().unwrap();
    let times = (2..=7).map(|revision| timeline.time_of(revision).unwrap().map(|time_ms| time_ms - OFFSET_MS));
    assert_eq!(times.collect::<Vec<_>>(), [None, Some(3_000), Some(4_000), Some(4_000), Some(4_250), None]);
    let revisions = [1_999, 2_000, 2_999, 4_000, 9_000].map(|ms| timeline.revision_at(OFFSET_MS + ms).unwrap());
    assert_eq!(revisions, [None, Some(2), Some(2), Some(5), Some(6)]);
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
    assert_eq!(reader.timeline().unwrap().revision_at(oldest.time_ms - 1).unwrap(), None);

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
