//! Tests the driver without threads: it rejects writes when the state is too large, and compacts
//! old revisions automatically.

use crate::world::World;
use raft::EntryKind;
use raftkv_replica::consensus::driver::{Input, SpaceLimits, SpaceSample, WriteRefusal};
use storage::payload::{BatchDecoder, Command, EncodedCommand, HistoryCommand, KeyRange, RangeLimits};

fn sample(world: &mut World, node: usize, bytes: u64, revision: u64, compacted: u64) {
    let sample = SpaceSample { bytes, revision, compacted };
    world.nodes[node].driver.handle(world.now, Input::Space(sample));
    world.settle();
}

/// The revisions of all compactions that `node` has applied.
fn compactions(world: &World, node: usize) -> Vec<u64> {
    let entries = world.nodes[node].applied.iter().filter(|entry| entry.kind == EntryKind::Command);
    let commands = entries.flat_map(|entry| BatchDecoder::new(&entry.payload).map(|item| item.unwrap().command));
    let revision = |command| {
        if let Command::History(HistoryCommand::CompactUnheld { revision, .. }) = command {
            Some(revision)
        } else {
            None
        }
    };
    commands.filter_map(revision).collect()
}

#[test]
fn a_full_leader_refuses_what_adds_data_and_takes_what_makes_room() {
    let mut world = World::with_space(SpaceLimits { quota_bytes: Some(1000), ..SpaceLimits::default() });
    let leader = world.elect();
    sample(&mut world, leader, 1001, 2, 0);
    let log_before = world.nodes[leader].driver.status().log_last;
    let refused = world.write(leader, "more");
    world.settle();
    let refusal = refused.try_recv().unwrap().unwrap_err();
    assert_eq!(refusal, WriteRefusal::OverQuota { bytes: 1001, bytes_max: 1000 });
    assert_eq!(world.nodes[leader].driver.status().log_last, log_before, "it did not enter the log");

    let range = KeyRange { start: b"a", end: None };
    let limits = RangeLimits { keys_max: 10, bytes_max: 10 };
    let delete = Command::DeleteRange { range, limits, previous: false };
    for command in [delete, Command::Compact { revision: 2 }] {
        let taken = world.command(leader, EncodedCommand::of(&command, None));
        world.settle();
        assert!(taken.try_recv().unwrap().is_ok(), "{command:?}");
    }

    sample(&mut world, leader, 940, 2, 2);
    let taken = world.write(leader, "there is room again");
    world.settle();
    assert!(taken.try_recv().unwrap().is_ok());
}

#[test]
fn rewritten_values_count_as_soon_as_they_are_applied() {
    let mut world = World::with_space(SpaceLimits { quota_bytes: Some(1000), ..SpaceLimits::default() });
    let leader = world.elect();
    sample(&mut world, leader, 500, 2, 0);
    for rewritten_bytes in [200, 601] {
        world.nodes[leader].facts.rewritten_bytes = rewritten_bytes;
        let taken = world.write(leader, "k");
        world.settle();
        assert!(taken.try_recv().unwrap().is_ok(), "{rewritten_bytes}");
    }
    let refused = world.write(leader, "more");
    world.settle();
    assert!(matches!(refused.try_recv().unwrap(), Err(WriteRefusal::OverQuota { bytes: 1101.., bytes_max: 1000 })));
}

#[test]
fn a_full_follower_says_who_leads() {
    let mut world = World::with_space(SpaceLimits { quota_bytes: Some(1000), ..SpaceLimits::default() });
    let leader = world.elect();
    let follower = (leader + 1) % 3;
    sample(&mut world, follower, 1001, 2, 0);
    let refused = world.write(follower, "more");
    world.settle();
    assert!(matches!(refused.try_recv().unwrap(), Err(WriteRefusal::NotLeader { leader: Some(_) })));
}

#[test]
fn the_leader_lets_go_of_old_revisions_once_each() {
    let mut world = World::with_space(SpaceLimits { keep_revisions: Some(100), ..SpaceLimits::default() });
    let leader = world.elect();
    for follower in (0..3).filter(|node| *node != leader) {
        sample(&mut world, follower, 0, 500, 0);
    }
    assert!(compactions(&world, leader).is_empty(), "only a leader asks");
    sample(&mut world, leader, 0, 500, 0);
    sample(&mut world, leader, 0, 505, 0);
    assert_eq!(compactions(&world, leader), [400], "under way");
    sample(&mut world, leader, 0, 509, 400);
    assert_eq!(compactions(&world, leader), [400], "not worth it");
    sample(&mut world, leader, 0, 510, 400);
    assert_eq!(compactions(&world, leader), [400, 410]);
}

/// During a leadership transfer, the core rejects proposals, including compactions. If the transfer
/// fails, the leader tries again, even if no client writes.
#[test]
fn a_compaction_that_was_refused_is_asked_for_again() {
    let mut world = World::with_space(SpaceLimits { keep_revisions: Some(100), ..SpaceLimits::default() });
    let leader = world.elect();
    let target = (leader + 1) % 3;
    world.cut_off.insert(target);
    let handed_over = world.transfer(leader, Some(target as u64 + 1));
    sample(&mut world, leader, 0, 500, 0);
    assert!(compactions(&world, leader).is_empty(), "it was refused");
    world.until("the end of the attempt", |_| handed_over.try_recv().is_ok());
    sample(&mut world, leader, 0, 500, 0);
    assert_eq!(compactions(&world, leader), [400]);
}
