//! A busy leader waits for followers that apply entries more slowly.

use crate::world::World;
use raftkv_replica::consensus::driver::ApplyEntries;
use std::time::Duration;

/// Keeps writes in progress for 20 s. Each job of a node takes 1 ms, and the given number of
/// microseconds for each entry; the first time is the leader's. Returns the number of entries that the
/// leader has applied, and the most entries that the other node was behind in the last 10 s.
fn run(micros: [u64; 2]) -> (u64, u64) {
    let mut world = World::running();
    let leader = world.elect();
    let nodes = [leader, (leader + 1) % 3];
    world.cut_off.insert((leader + 2) % 3);
    let (mut done_at, mut outcomes, mut behind_max) = ([None; 2], Vec::new(), 0);
    for tick in 0..20_000 {
        world.now = world.now + Duration::from_millis(1);
        outcomes.retain(|outcome: &std::sync::mpsc::Receiver<_>| outcome.try_recv().is_err());
        while outcomes.len() < 10 {
            outcomes.push(world.write(leader, "k"));
            world.nodes[leader].driver.flush(world.now);
        }
        for (position, node) in nodes.into_iter().enumerate() {
            while world.persist(node) | world.deliver(node) {}
            let reports = world.take_replica_messages(node);
            world.deliver_replica_messages(node, &reports);
            let status = world.nodes[node].driver.status();
            if done_at[position].take_if(|at| *at <= world.now).is_some() {
                world.apply(node);
            } else if done_at[position].is_none() && !world.nodes[node].host.0.borrow().applies.is_empty() {
                let entries = match &world.nodes[node].host.0.borrow().applies[0].entries {
                    ApplyEntries::Cached(entries) => entries.len() as u64,
                    ApplyEntries::OnDisk(_) => unreachable!("nothing is evicted from the cache here"),
                };
                done_at[position] = Some(world.now + Duration::from_micros(1000 + entries * micros[position]));
            }
            if node != leader && tick > 10_000 {
                behind_max = behind_max.max(status.commit.0 - status.applied.0);
            }
        }
    }
    (world.nodes[leader].driver.status().applied.0, behind_max)
}

#[test]
fn a_slower_follower_stays_within_a_second_of_the_leader() {
    let (applied, behind) = run([2000, 4000]);
    assert!(behind * 4 <= 1000, "{behind} entries behind");
    assert!(applied * 4 >= 16_000, "the follower could have applied more than {applied} entries");
}

#[test]
fn a_follower_that_has_stopped_applying_slows_the_leader_only_for_a_while() {
    let (unhindered, _) = run([2000, 0]);
    let (applied, _) = run([2000, 1_000_000_000]);
    assert!(applied > unhindered * 3 / 5, "{applied} of {unhindered} entries");
}
