//! Leadership while one link or one disk after another fails.

use crate::world::World;
use protocol::settings::SettingValues;
use raftkv_replica::consensus::driver::{Input, Symptoms};
use std::time::Duration;

const SECOND: Duration = Duration::from_secs(1);
/// A leader notices a broken link after 2 s, and confirms it for 3 s.
const HANDOVER: Duration = Duration::from_secs(6);
const PROBATION: Duration = Duration::from_secs(20);

/// Returns a cluster whose nodes have probed each other, and its nodes, starting with the leader.
fn cluster() -> (World, [usize; 3]) {
    let mut world = World::with_settings(SettingValues::default());
    let leader = world.elect();
    assert!(!hands_over(&mut world, HANDOVER, None));
    (world, [leader, (leader + 1) % 3, (leader + 2) % 3])
}

/// Delivers probes, except over the broken link, until another node leads or `time_max` has passed.
fn hands_over(world: &mut World, time_max: Duration, broken: Option<[usize; 2]>) -> bool {
    let leader = world.leader();
    let end = world.now + time_max;
    while world.now < end && world.leader() == leader {
        for from in 0..3 {
            let mut messages = world.take_with_probes(from);
            let is_lost =
                |to: u64| broken.is_some_and(|ends| ends.contains(&from) && ends.contains(&(to as usize - 1)));
            messages.retain(|(to, _)| !is_lost(to.0));
            world.deliver_replica_messages(from, &messages);
        }
        world.pass(SECOND / 100);
    }
    world.leader() != leader
}

fn set_sync_time(world: &mut World, node: usize, sync_time: Duration) {
    let symptoms = Box::new(Symptoms { sync_time, ..Symptoms::default() });
    world.nodes[node].driver.handle(world.now, Input::Symptoms(symptoms));
}

/// Returns for how many seconds each leader stays. `fault` prepares each term, and chooses its broken link.
fn tenures(world: &mut World, count: usize, fault: impl Fn(&mut World, usize) -> [usize; 2]) -> Vec<u64> {
    let tenure = |_| {
        let began = world.now;
        let broken = fault(world, world.leader().unwrap());
        assert!(hands_over(world, 20 * PROBATION, Some(broken)));
        world.now.since(began).as_secs()
    };
    (0..count).map(tenure).collect()
}

#[test]
fn leadership_returns_at_once_if_a_link_of_the_successor_breaks_too() {
    let (mut world, [first, second, stranded]) = cluster();
    assert!(hands_over(&mut world, HANDOVER, Some([first, stranded])));
    assert!(!hands_over(&mut world, 8 * SECOND, None));
    assert!(hands_over(&mut world, HANDOVER, Some([second, stranded])));
    assert_eq!(world.leader(), Some(first));
}

#[test]
fn handovers_become_rarer_if_each_leader_loses_a_link() {
    let (mut world, [.., stranded]) = cluster();
    let seconds = tenures(&mut world, 8, |_, leader| [leader, stranded]);
    assert!(seconds[..3].iter().all(|it| *it < HANDOVER.as_secs()), "{seconds:?}");
    assert!(seconds[5] > 2 * seconds[3] && seconds[7] > 2 * seconds[5], "{seconds:?}");
}

#[test]
fn handovers_become_rarer_if_the_only_voter_with_all_links_is_slow_as_the_leader() {
    let (mut world, [slow, one, other]) = cluster();
    let seconds = tenures(&mut world, 8, |world, leader| {
        set_sync_time(world, slow, if leader == slow { SECOND } else { Duration::ZERO });
        [one, other]
    });
    assert!(seconds[5] > 2 * seconds[3] && seconds[7] > 2 * seconds[5], "{seconds:?}");
}

#[test]
fn repeated_transfers_of_an_operator_do_not_lengthen_the_wait() {
    let (mut world, [first, second, stranded]) = cluster();
    assert!(hands_over(&mut world, HANDOVER, Some([first, stranded])));
    for _ in 0..3 {
        let transferred = world.transfer(second, Some(first as u64 + 1));
        world.settle();
        transferred.try_recv().unwrap().unwrap();
        assert!(hands_over(&mut world, HANDOVER, Some([first, stranded])));
    }
    assert!(hands_over(&mut world, PROBATION + HANDOVER, Some([second, stranded])));
}
