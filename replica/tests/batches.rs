//! When a server's driver proposes its batch, and how long it keeps entries in memory.

use crate::world::World;
use raft::{LogIndex, LogRange};
use raftkv_replica::internal::driver::DriverSizes;
use std::time::Duration;
use storage::internal::{Command, EncodedCommand};

fn cluster(sizes: DriverSizes) -> (World, usize) {
    let mut world = World::new();
    let leader = world.elect();
    world.pass(Duration::from_secs(1));
    world.adjust(leader, |driver| driver.with_sizes(sizes));
    (world, leader)
}

#[test]
fn a_batch_waits_for_the_previous_entry_but_not_for_long() {
    let (mut world, leader) = cluster(DriverSizes::of_server());
    let first = world.nodes[leader].driver.status().log_last.0;
    let entries = |world: &mut World| {
        world.nodes[leader].driver.flush(world.now);
        world.nodes[leader].driver.status().log_last.0 - first
    };
    let mut outcomes = Vec::new();
    for key in ["a", "b", "c"] {
        outcomes.push(world.write(leader, key));
        assert_eq!(entries(&mut world), 1);
    }
    world.settle();
    assert_eq!(entries(&mut world), 2, "the commit has ended the wait");
    assert!(outcomes.iter().all(|outcome| outcome.try_recv().unwrap().is_ok()));

    for key in ["d", "e"] {
        outcomes.push(world.write(leader, key));
        assert_eq!(entries(&mut world), 3);
    }
    let due = world.nodes[leader].driver.next_deadline();
    assert!(due <= world.now + DriverSizes::of_server().batch_wait_max);
    world.now = world.now + DriverSizes::of_server().batch_wait_max;
    assert_eq!(entries(&mut world), 4);
}

#[test]
fn renewals_keep_an_interval_unless_another_write_arrives() {
    let (mut world, leader) = cluster(DriverSizes::of_server());
    world.raise_formats();
    world.pass(Duration::from_secs(1));
    let renew = |world: &mut World| {
        let outcome = world.command(leader, EncodedCommand::of(&Command::KeepLeaseAlive { id: 1 }, None));
        world.settle();
        outcome
    };
    assert!(renew(&mut world).try_recv().is_ok(), "a single renewal does not wait");
    let second = renew(&mut world);
    assert!(second.try_recv().is_err());
    let _write = world.write(leader, "k");
    world.settle();
    assert!(second.try_recv().is_ok());
    let third = renew(&mut world);
    assert!(world.nodes[leader].driver.next_deadline() <= world.now + Duration::from_millis(4));
    world.now = world.now + Duration::from_millis(4);
    world.settle();
    assert!(third.try_recv().is_ok());
}

#[test]
fn a_leader_keeps_an_entry_in_memory_until_every_follower_has_it() {
    let (mut world, leader) = cluster(DriverSizes { spare_cache_bytes: 0, ..DriverSizes::default() });
    let is_cached = |world: &World, index: LogIndex| {
        world.nodes[leader].driver.core().log().entries(LogRange { first: index, last: index }).is_some()
    };
    let write = |world: &mut World| {
        let outcome = world.write(leader, "k");
        world.pass(Duration::from_millis(200));
        outcome.try_recv().unwrap().unwrap().index
    };
    let replicated = write(&mut world);
    world.cut_off.insert((leader + 1) % 3);
    let missed = write(&mut world);
    write(&mut world);
    assert_eq!((is_cached(&world, replicated), is_cached(&world, missed)), (false, true));
}
