//! Tests the driver without threads: how a node estimates the age of its state, for stale reads
//! with a maximum age.

use crate::world::{World, first_timestamp};
use protocol::InboundPermit;
use raft::{Body, Instant, LogIndex, LogPosition, Message, NodeId, Role, Timestamps};
use raftkv_replica::consensus::driver::Input;
use std::time::Duration;

/// Returns the latest time at which `node` knows that its state was current.
fn fresh_at(world: &World, node: usize) -> Instant {
    world.nodes[node].host.0.borrow().fresh.unwrap()
}

/// A group with a leader, in which all nodes have applied a write.
fn world() -> (World, usize) {
    let mut world = World::new();
    let leader = world.elect();
    let written = world.write(leader, "first");
    world.settle();
    assert!(written.try_recv().unwrap().is_ok());
    world.pass(Duration::from_millis(500));
    (world, leader)
}

/// Runs all nodes for a while, but the disk of `stuck` finishes no writes.
fn run_with_a_stuck_disk(world: &mut World, stuck: usize) {
    for _ in 0..50 {
        for node in 0..world.nodes.len() {
            world.nodes[node].driver.flush(world.now);
            if node != stuck {
                world.persist(node);
            }
            world.deliver(node);
            world.apply(node);
        }
    }
}

#[test]
fn a_follower_that_hears_its_leader_and_has_everything_is_fresh() {
    let (world, leader) = world();
    // Allow three heartbeat intervals plus some delay: one each for the leader's last message, the
    // message that it echoes, and the leader's last confirmation by a quorum.
    let heartbeats = Duration::from_millis(350);
    for node in 0..3 {
        let age = world.now.since(fresh_at(&world, node));
        assert!(age <= heartbeats, "node {node} of a healthy group, led by {leader}, calls its state {age:?} old");
    }
}

#[test]
fn a_follower_that_lacks_committed_entries_does_not_call_itself_fresh() {
    let (mut world, leader) = world();
    let stuck = (leader + 1) % 3;
    let written_at = world.now;
    let written = world.write(leader, "second");
    run_with_a_stuck_disk(&mut world, stuck);
    let index = written.try_recv().unwrap().unwrap().index;
    // This is shorter than an election timeout, so the disk does not even count as stalled.
    for _ in 0..40 {
        world.now = world.now + Duration::from_millis(20);
        run_with_a_stuck_disk(&mut world, stuck);
    }
    assert!(world.nodes[stuck].driver.status().applied < index, "its disk is stuck");
    let fresh = fresh_at(&world, stuck);
    assert!(fresh <= written_at, "it lacks a write made {:?} before the moment it claims", fresh.since(written_at));
    world.settle();
    world.pass(Duration::from_millis(300));
    assert!(fresh_at(&world, stuck) > written_at, "it has the write");
}

/// The network or the node itself was paused. Old messages arrive now, and must count as old.
#[test]
fn a_word_that_was_held_up_makes_nothing_fresh() {
    let (mut world, leader) = world();
    let behind = (leader + 1) % 3;
    world.held_up.insert(behind, Vec::new());
    world.pass(Duration::from_millis(300));
    let spoken_at = world.now;
    // From here on, new messages to this node are dropped, and the others continue.
    let waiting = std::mem::take(world.held_up.get_mut(&behind).unwrap());
    assert!(!waiting.is_empty(), "heartbeats wait");
    let written = world.write(leader, "second");
    world.settle();
    assert!(written.try_recv().unwrap().is_ok());
    world.pass(Duration::from_secs(5));
    world.held_up.insert(behind, waiting);
    world.let_through(behind);
    let fresh = fresh_at(&world, behind);
    assert!(
        fresh <= spoken_at,
        "it lacks a write, and claims to know what was true {:?} after it",
        fresh.since(spoken_at)
    );
    world.pass(Duration::from_millis(500));
    assert!(fresh_at(&world, behind) > spoken_at, "it hears what is said now");
}

/// A leader was paused, and then receives responses that were sent long ago.
#[test]
fn answers_that_were_held_up_tell_a_leader_nothing_of_now() {
    let (mut world, leader) = world();
    world.held_up.insert(leader, Vec::new());
    let heard_at = world.now;
    world.pass(Duration::from_millis(300));
    let answers = std::mem::take(world.held_up.get_mut(&leader).unwrap());
    assert!(!answers.is_empty(), "followers have answered");
    world.now = world.now + Duration::from_secs(5);
    world.held_up.insert(leader, answers);
    world.let_through(leader);
    let late = fresh_at(&world, leader).since(heard_at);
    assert!(
        late <= Duration::from_millis(300),
        "it counts answers of five seconds ago as of {late:?} after they were asked for"
    );
}

/// A leader sends such a heartbeat before the first commit of its term. A leader of an earlier
/// version sends it to a node whose progress it does not know.
#[test]
fn a_heartbeat_that_says_nothing_of_what_is_committed_makes_nothing_fresh() {
    let (mut world, leader) = world();
    let down = (leader + 1) % 3;
    world.cut_off.insert(down);
    let begun = world.now;
    let written = world.write(leader, "second");
    world.settle();
    assert!(written.try_recv().unwrap().is_ok());
    world.pass(Duration::from_secs(60));
    let term = world.nodes[leader].driver.status().term;
    let body =
        Body::Append { previous: LogPosition::default(), commit: LogIndex(0), read_round: 0, entries: Vec::new() };
    let from = NodeId(leader as u64 + 1);
    // The echo is recent, so only the missing commit index makes the heartbeat worthless.
    let timestamps = Timestamps { sent: 1, heard: first_timestamp(down) + world.now.as_nanos(), doubt_nanos: 0 };
    let input =
        Input::Message { from, message: Message { term, body, marks: timestamps }, permit: InboundPermit::unmetered() };
    world.nodes[down].driver.handle(world.now, input);
    world.nodes[down].driver.flush(world.now);
    let age = world.now.since(fresh_at(&world, down));
    assert!(fresh_at(&world, down) <= begun, "it lacks a write of a minute ago and claims an age of {age:?}");
}

/// A new leader knows only of entries that its predecessor reported as committed (Raft §8).
#[test]
fn a_new_leader_that_has_committed_nothing_does_not_call_itself_fresh() {
    let (mut world, old) = world();
    let (one, other) = ((old + 1) % 3, (old + 2) % 3);
    world.cut_off.insert(other);
    let written = world.write(old, "second");
    world.nodes[old].driver.flush(world.now);
    for node in [old, one] {
        while world.persist(node) {}
        while world.deliver(node) {}
        world.nodes[node].driver.flush(world.now);
    }
    while world.apply(old) {}
    let index = written.try_recv().unwrap().unwrap().index;
    let acknowledged_at = world.now;
    // The old leader is cut off before it reports that the entry is committed.
    world.cut_off = [old].into();
    while world.nodes[one].driver.status().role != Role::Leader {
        world.now = world.now + Duration::from_millis(10);
        assert!(world.now.since(acknowledged_at) < Duration::from_secs(20), "nobody was elected");
        for node in [one, other, one] {
            world.nodes[node].driver.flush(world.now);
            world.persist(node);
            world.deliver(node);
            if world.nodes[one].driver.status().role == Role::Leader {
                break;
            }
        }
    }
    world.nodes[one].driver.flush(world.now);
    assert!(world.nodes[one].driver.status().applied < index, "it does not know yet that the write is committed");
    assert!(fresh_at(&world, one) <= acknowledged_at, "it lacks an acknowledged write");
    world.settle();
    world.pass(Duration::from_millis(300));
    assert!(fresh_at(&world, one) > acknowledged_at, "it has committed in its own term");
}
