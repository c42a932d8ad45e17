//! Tests the driver without threads: the cluster time follows the leader's monotonic clock, and
//! determines when leases expire (`docs/decisions/0009-commands-of-format-4.md`).

use crate::world::{WALL_CLOCK_MS, World};
use raft::{EntryKind, NodeId};
use raftkv_replica::consensus::driver::Input;
use std::time::Duration;
use storage::payload::{BatchDecoder, Command, HistoryCommand};

const HOUR_MS: u64 = 3_600_000;

/// Returns the time of each batch that `node` has applied, and whether the batch removes expired
/// leases or sessions. Batches without a time are skipped.
fn batches(world: &World, node: usize) -> Vec<(u64, bool)> {
    let commands = world.nodes[node].applied.iter().filter(|entry| entry.kind == EntryKind::Command);
    let timed = commands.filter_map(|entry| {
        let mut batch = BatchDecoder::new(&entry.payload);
        let time_ms = batch.time_ms()?;
        Some((time_ms, batch.any(|item| matches!(item.unwrap().command, Command::Expire { .. }))))
    });
    timed.collect()
}

/// Writes through `node`. Returns the time of the batch.
fn time_of_a_write(world: &mut World, node: usize) -> u64 {
    let written = world.write(node, "k");
    world.settle();
    assert!(written.try_recv().unwrap().is_ok());
    batches(world, node).last().unwrap().0
}

fn expiries(world: &World, node: usize) -> usize {
    batches(world, node).iter().filter(|(_, ends)| *ends).count()
}

/// Lets time pass on the wall clocks too. A wall clock that stands still makes the leader propose a new offset again
/// and again.
fn pass_on_all_clocks(world: &mut World, time_ms: u64) {
    for _ in 0..time_ms / 10 {
        world.nodes.iter().for_each(|node| node.host.0.borrow_mut().wall_clock_ms += 10);
        world.pass(Duration::from_millis(10));
    }
}

/// A group, its leader, and the time of an applied write.
fn begun() -> (World, usize, u64) {
    let mut world = World::new();
    let leader = world.elect();
    let time_ms = time_of_a_write(&mut world, leader);
    pass_on_all_clocks(&mut world, 200);
    (world, leader, time_ms)
}

#[test]
fn a_wall_clock_that_is_set_changes_nothing() {
    let (mut world, leader, first) = begun();
    let begun_at = world.now;
    for wall_clock_ms in [WALL_CLOCK_MS + HOUR_MS, WALL_CLOCK_MS - HOUR_MS, 0] {
        for node in &world.nodes {
            node.host.0.borrow_mut().wall_clock_ms = wall_clock_ms;
        }
        world.pass(Duration::from_secs(1));
        let passed = time_of_a_write(&mut world, leader) - first;
        let expected = world.now.since(begun_at).as_millis() + 200;
        assert_eq!(u128::from(passed), expected, "with the wall clock at {wall_clock_ms}");
    }
}

/// The cluster time counts two seconds of this pause. The rest is less than a wall clock may change unnoticed.
#[test]
fn a_write_after_a_pause_of_the_leader_is_not_dated_too_early() {
    // A single voter stays in its term, so no election sets the clock again.
    let mut world = World::with(1, 0);
    let leader = world.elect();
    world.pass(Duration::from_secs(1));
    let mut wall_ms = WALL_CLOCK_MS;
    for pause_ms in [1_000, 2_060] {
        wall_ms += pause_ms;
        world.now = world.now + Duration::from_millis(pause_ms);
        world.nodes[leader].host.0.borrow_mut().wall_clock_ms = wall_ms + HOUR_MS;
        let time_ms = time_of_a_write(&mut world, leader);
        let commands = world.nodes[leader].applied.iter().filter(|entry| entry.kind == EntryKind::Command);
        let offsets = commands.flat_map(|entry| BatchDecoder::new(&entry.payload)).filter_map(|item| {
            let Command::History(HistoryCommand::SetClock { offset_ms, .. }) = item.unwrap().command else {
                return None;
            };
            Some(offset_ms)
        });
        assert_eq!(time_ms.checked_add_signed(offsets.last().unwrap()), Some(wall_ms + HOUR_MS), "after {pause_ms} ms");
    }
}

#[test]
fn time_does_not_go_back_when_leaders_change_nor_run_while_there_is_none() {
    let (mut world, old, before) = begun();
    for node in &world.nodes {
        node.host.0.borrow_mut().wall_clock_ms = WALL_CLOCK_MS - HOUR_MS;
    }
    world.cut_off.insert(old);
    world.pass(Duration::from_secs(10));
    let new = world.elect();
    let elected_at = world.now;
    world.pass(Duration::from_secs(2));
    let after = time_of_a_write(&mut world, new);
    assert!(after >= before + 2_000, "{after} follows on {before}");
    // The leader was elected at some time within these ten seconds, not at their start.
    let led = u64::try_from(world.now.since(elected_at).as_millis()).unwrap() + 10_000;
    assert!(after < before + led, "{after} follows on {before}: time ran while nobody led");
    let times: Vec<u64> = batches(&world, new).into_iter().map(|(time_ms, _)| time_ms).collect();
    assert!(times.is_sorted(), "{times:?}");
}

/// After the restart, the entries with the time are in the log, but not applied yet when a leader
/// is elected.
#[test]
fn a_restart_of_everything_with_nothing_flushed_does_not_set_the_time_by_a_wall_clock() {
    let (mut world, _, before) = begun();
    world.restart_without_states();
    for node in &world.nodes {
        node.host.0.borrow_mut().wall_clock_ms = WALL_CLOCK_MS + HOUR_MS;
    }
    let leader = world.elect();
    // Write immediately, before the new leader has applied anything.
    let written = world.write(leader, "k");
    world.pass(Duration::from_secs(1));
    assert!(written.try_recv().unwrap().is_ok());
    let after = time_of_a_write(&mut world, leader);
    assert!((before + 900..before + 5_000).contains(&after), "{after} follows on {before}");
}

#[test]
fn what_is_due_is_ended_once_its_time_has_come_and_not_before() {
    let (mut world, leader, time_ms) = begun();
    let due = time_ms + 5_000;
    world.let_something_end_at(due);
    world.until("the end", |world| world.nodes[leader].facts.next_expiry_ms.is_none());
    let ends: Vec<u64> = batches(&world, leader).into_iter().filter(|(_, ends)| *ends).map(|(at, _)| at).collect();
    let last = *ends.last().unwrap();
    assert!((due..due + 50).contains(&last), "due at {due}, ended at {last}");
    assert!(ends[..ends.len() - 1].iter().all(|at| *at < due), "{ends:?}");
    let before = expiries(&world, leader);
    world.pass(Duration::from_secs(5));
    assert_eq!(expiries(&world, leader), before, "nothing is left that could end");
}

/// The next leader continues from the time in the log, so that time must not be far behind.
#[test]
fn while_something_can_end_the_state_is_never_far_behind_the_leaders_time() {
    let (mut world, leader, time_ms) = begun();
    world.let_something_end_at(time_ms + HOUR_MS);
    pass_on_all_clocks(&mut world, 30_000);
    let marks = expiries(&world, leader);
    assert!((25..=31).contains(&marks), "{marks} in thirty seconds");
    let state_ms = world.nodes[leader].facts.time_ms;
    world.cut_off.insert(leader);
    let new = world.elect();
    assert!(time_of_a_write(&mut world, new) >= state_ms);
    assert!(state_ms >= time_ms + 29_000, "{state_ms} is far behind {time_ms} and half a minute");
}

#[test]
fn one_end_is_under_way_at_a_time_and_a_follower_proposes_none() {
    let (mut world, leader, time_ms) = begun();
    world.cut_off.insert(leader);
    let log_lasts: Vec<_> = world.nodes.iter().map(|node| node.driver.status().log_last.0).collect();
    for later in 0..3 {
        world.let_something_end_at(time_ms + later);
    }
    pass_on_all_clocks(&mut world, 600);
    for (node, log_last) in log_lasts.into_iter().enumerate() {
        let proposed = world.nodes[node].driver.status().log_last.0 - log_last;
        assert_eq!(proposed, u64::from(node == leader), "node {node}, and none is committed");
    }
}

#[test]
fn more_that_is_due_is_ended_by_the_next() {
    let (mut world, leader, time_ms) = begun();
    for later in 0..5 {
        world.let_something_end_at(time_ms + later);
    }
    world.settle();
    assert_eq!(world.nodes[leader].facts.next_expiry_ms, None, "all of it is over at once");
    assert_eq!(expiries(&world, leader), 5);
}

/// During a leadership transfer, the core rejects proposals, so the next leader removes the expired
/// leases.
#[test]
fn what_is_due_during_a_transfer_is_ended_by_the_next_leader() {
    let (mut world, leader, time_ms) = begun();
    let target = (leader + 1) % 3;
    world.let_something_end_at(time_ms + 700);
    let transferred = world.transfer(leader, Some(target as u64 + 1));
    world.until("the target leads", |world| world.leader() == Some(target));
    assert_eq!(transferred.try_recv().unwrap(), Ok(NodeId(target as u64 + 1)));
    world.until("the end", |world| world.nodes[target].facts.next_expiry_ms.is_none());
}

/// A node that has installed a snapshot continues at the snapshot's time.
#[test]
fn a_state_that_came_as_a_snapshot_brings_its_time() {
    let (mut world, leader, time_ms) = begun();
    for node in &mut world.nodes {
        node.facts.time_ms = time_ms + HOUR_MS;
        let facts = node.facts;
        node.driver.handle(world.now, Input::StateReplaced { facts, settings: node.settings.clone() });
    }
    assert!(time_of_a_write(&mut world, leader) >= time_ms + HOUR_MS);
}
