//! A leader's notice that a follower has lost entries.

use crate::world::{World, first_timestamp};
use raft::RepairId;
use raftkv_replica::consensus::driver::Input;
use std::time::Duration;

#[test]
fn a_notice_of_a_loss_starts_only_one_repair() {
    let mut world = World::new();
    let follower = (world.elect() + 1) % 3;
    let timestamp = |world: &World| first_timestamp(follower) + world.now.as_nanos();
    let notify = |world: &mut World, timestamp, id| {
        world.nodes[follower].driver.handle(world.now, Input::LostLog { timestamp, repair: RepairId(id) });
        world.nodes[follower].driver.status().repair
    };
    let refused_at = timestamp(&world);
    assert_eq!(notify(&mut world, first_timestamp(7), 1), None, "another process has sent this refusal");
    assert_eq!(notify(&mut world, refused_at, 2), Some(RepairId(2)));

    world.until("the end of the repair", |world| world.nodes[follower].host.0.borrow().is_repaired);
    world.nodes[follower].driver.handle(world.now, Input::Repaired);
    let id = world.nodes[follower].driver.status().id;
    world.until("the promotion", |world| world.nodes[follower].driver.status().membership.is_voter(id));
    assert_eq!(notify(&mut world, refused_at, 3), None, "this is a late copy of the first notice");

    world.now = world.now + Duration::from_millis(1);
    let refused_again_at = timestamp(&world);
    assert_eq!(notify(&mut world, refused_again_at, 4), Some(RepairId(4)));
}
