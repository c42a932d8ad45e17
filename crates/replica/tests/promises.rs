//! What a driver may conclude while a follower knows of a commit before the leader does.

use crate::world::World;
use raft::{Instant, Role};
use raftkv_replica::consensus::driver::ReadRefusal;
use std::time::Duration;

/// Returns a cluster with promises, its leader, and the two followers.
fn cluster() -> (World, usize, [usize; 2]) {
    let mut world = World::running();
    let leader = world.elect();
    world.pass(Duration::from_millis(500));
    world.take_replica_messages(leader);
    (world, leader, [(leader + 1) % 3, (leader + 2) % 3])
}

/// Exchanges messages for a while, but no disk finishes a write.
fn pass_without_disks(world: &mut World, time: Duration) {
    let end = world.now + time;
    while world.now < end {
        world.now = world.now + Duration::from_millis(10);
        for node in 0..3 {
            world.nodes[node].driver.flush(world.now);
            while world.deliver(node) | world.apply(node) {}
        }
    }
}

fn fresh_at(world: &World, node: usize) -> Instant {
    world.nodes[node].host.0.borrow().fresh.unwrap()
}

#[test]
fn no_state_counts_as_newer_than_a_promise_that_it_lacks() {
    let (mut world, leader, [quick, slow]) = cluster();
    let _outcome = world.write(leader, "k");
    world.nodes[leader].driver.flush(world.now);
    assert!(world.persist(leader));
    let (promises, promised_at) = (world.take_replica_messages(leader), world.now);
    world.deliver_replica_messages(leader, &promises);
    pass_without_disks(&mut world, Duration::from_millis(500));

    // The follower could have done this at any time, and only its acknowledgement may have been late.
    assert!(world.persist(quick) && world.apply(quick));
    let applied = |node: usize| world.nodes[node].driver.status().applied;
    assert!(applied(quick) > applied(leader) && applied(leader) == applied(slow));
    assert!(fresh_at(&world, leader) <= promised_at && fresh_at(&world, slow) <= promised_at);
    world.pass(Duration::from_millis(500));
    assert!(fresh_at(&world, leader) > promised_at && fresh_at(&world, slow) > promised_at);
}

#[test]
fn a_read_that_waits_for_a_promised_entry_is_refused_when_the_leader_changes() {
    let (mut world, leader, followers) = cluster();
    let mut outcomes = Vec::new();
    // Only the leader gets these entries, and the next leader's log stays shorter.
    world.cut_off.extend(followers);
    for _ in 0..10 {
        outcomes.push(world.write(leader, "k"));
        world.settle();
    }
    world.cut_off.clear();
    let read = world.read(followers[0]);
    world.settle();
    assert!(read.try_recv().is_err(), "the read waits for the promised entries");
    world.cut_off.insert(leader);
    let leads = |world: &World, node: usize| world.nodes[node].driver.status().role == Role::Leader;
    world.until("a new leader", |world| followers.iter().any(|node| leads(world, *node)));
    assert!(matches!(read.try_recv(), Ok(Err(ReadRefusal::NotLeader { .. }))));
}
