//! When a server's driver proposes its batch, and how long it keeps entries in memory.

use crate::world::World;
use raft::{LogIndex, LogRange};
use raftkv_replica::consensus::driver::DriverSizes;
use std::time::Duration;

fn cluster(sizes: DriverSizes) -> (World, usize) {
    let mut world = World::with_sizes(sizes);
    let leader = world.elect();
    world.pass(Duration::from_secs(1));
    (world, leader)
}

#[test]
fn the_writes_of_one_turn_share_an_entry_and_wait_for_no_earlier_commit() {
    let (mut world, leader) = cluster(DriverSizes::default());
    let first = world.nodes[leader].driver.status().log_last.0;
    for entries in 1..=3 {
        let _outcomes = [world.write(leader, "a"), world.write(leader, "b")];
        world.nodes[leader].driver.flush(world.now);
        assert_eq!(world.nodes[leader].driver.status().log_last.0 - first, entries);
    }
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
