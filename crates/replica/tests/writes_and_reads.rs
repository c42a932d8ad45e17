//! Tests the driver without threads: writes and reads.

use crate::world::{SharedHost, World};
use raft::{Config, HardState, Instant, LogIndex, LogPosition, Membership, Node, NodeId, Restored, Role, Term};
use raftkv_replica::cluster::directory::MemberDirectory;
use raftkv_replica::consensus::driver::{
    Driver, DriverConfig, DriverSizes, Input, ReadRefusal, RestoredDisk, SpaceLimits, StateFacts, WriteRefusal,
    WriteRequest,
};
use std::time::Duration;
use storage::format::STATE_FORMAT;
use storage::payload::{Command, EncodedCommand, KeyRange, Put, RangeLimits, SessionCall, VALUES_IN_MEMORY_MAX};
use storage::state::Work;

#[test]
fn writes_that_come_together_become_one_entry_and_each_is_answered_once() {
    let mut world = World::new();
    let leader = world.elect();
    let waiting: Vec<_> = (0..5).map(|number| world.write(leader, &format!("k{number}"))).collect();
    world.settle();
    let indices: Vec<LogIndex> = waiting.iter().map(|outcome| outcome.try_recv().unwrap().unwrap().index).collect();
    assert!(indices.iter().all(|index| *index == indices[0]), "{indices:?}");
    assert!(waiting.iter().all(|outcome| outcome.try_recv().is_err()), "a second answer came");
    world
        .until("everybody applies", |world| world.nodes.iter().all(|node| node.applied == world.nodes[leader].applied));
}

/// Everything that an entry deletes is in memory until the entry is applied, and the limits are
/// meant for a single delete.
#[test]
fn an_entry_deletes_one_range_at_most_and_returns_few_values() {
    let mut world = World::new();
    let leader = world.elect();
    let limits = RangeLimits { keys_max: 10, bytes_max: 1000 };
    let delete = |end: &'static [u8]| {
        let range = KeyRange { start: b"k", end: Some(end) };
        EncodedCommand::of(&Command::DeleteRange { range, limits, previous: false }, None)
    };
    let ends: [&[u8]; 5] = [b"k\0", b"z", b"z", b"k\0", b"k\0"];
    // The scheduler learns that these commands are cheap, so all of them may be in the log at once.
    let _known = ends.map(|end| world.command(leader, delete(end)));
    world.settle();
    let waiting: Vec<_> = ends.map(|end| world.command(leader, delete(end))).into();
    world.settle();
    let indices: Vec<u64> = waiting.iter().map(|outcome| outcome.try_recv().unwrap().unwrap().index.0).collect();
    let first = indices[0];
    assert_eq!(indices, [first, first, first + 1, first + 1, first + 1]);

    let returned = Command::Put(Put { previous: true, ..Put::new(b"k", b"v") });
    let puts: Vec<_> = (0..=VALUES_IN_MEMORY_MAX).map(|_| EncodedCommand::of(&returned, None)).collect();
    let waiting: Vec<_> = puts.into_iter().map(|put| world.command(leader, put)).collect();
    world.settle();
    let indices: Vec<u64> = waiting.iter().map(|outcome| outcome.try_recv().unwrap().unwrap().index.0).collect();
    let (last, others) = indices.split_last().unwrap();
    assert!(others.iter().all(|index| index + 1 == *last), "{indices:?}");
}

/// Commands of unknown cost wait outside the log, where they can still be rejected.
#[test]
fn commands_of_unknown_cost_let_others_pass() {
    let mut world = World::new();
    let leader = world.elect();
    let follower = (leader + 1) % 3;
    let limits = RangeLimits { keys_max: 10, bytes_max: 1000 };
    let delete = Command::DeleteRange { range: KeyRange::ALL, limits, previous: false };
    let delete_many = |world: &mut World| -> Vec<_> {
        (0..10).map(|_| world.command(leader, EncodedCommand::of(&delete, None))).collect()
    };
    let deletes = delete_many(&mut world);
    let (respond, put) = std::sync::mpsc::channel();
    let request = WriteRequest {
        command: EncodedCommand::of(&Command::Put(Put::new(b"k", b"v")), None),
        source: Some(protocol::sharing::Source::new(Some("other".into()), None).into()),
        waiter: Box::new(move |result| respond.send(result).unwrap()),
    };
    world.nodes[leader].driver.handle(world.now, Input::Write(request));
    world.settle();
    let put = put.try_recv().unwrap().unwrap().index;
    let deletes: Vec<LogIndex> = deletes.iter().map(|delete| delete.try_recv().unwrap().unwrap().index).collect();
    let before = deletes.iter().filter(|delete| **delete <= put).count();
    assert!((1..=3).contains(&before), "{deletes:?}, and the put of another client at {put}");
    assert!(deletes.is_sorted(), "{deletes:?}");

    // A new leader has not learned that these deletes are cheap.
    let mut world = World::new();
    assert_eq!(world.elect(), leader);
    world.cut_off.insert(follower);
    world.cut_off.insert((leader + 2) % 3);
    let deletes = delete_many(&mut world);
    world.settle();
    assert!(deletes.iter().all(|delete| delete.try_recv().is_err()), "nobody can know yet");
    world.now = world.now + Duration::from_secs(1);
    world.until("those that are held are refused", |_| deletes[9].try_recv().is_ok());
    let mut refused = 0;
    for delete in &deletes[..9] {
        match delete.try_recv() {
            Ok(outcome) => {
                let refusal = outcome.unwrap_err();
                assert!(matches!(refusal, WriteRefusal::Overloaded | WriteRefusal::NotLeader { .. }), "{refusal}");
                refused += 1;
            }
            Err(_) => assert_eq!(refused, 0, "those that entered came first"),
        }
    }
    assert!(refused >= 6, "{refused}");
}

#[test]
fn a_follower_refuses_writes_and_names_the_leader() {
    let mut world = World::new();
    let leader = world.elect();
    world.until("the followers know", |world| world.nodes.iter().all(|node| node.driver.status().leader.is_some()));
    let outcome = world.write((leader + 1) % 3, "k");
    world.settle();
    let expected = WriteRefusal::NotLeader { leader: Some(NodeId(leader as u64 + 1)) };
    assert_eq!(outcome.try_recv().unwrap().unwrap_err(), expected);
}

#[test]
fn a_write_whose_place_another_entry_took_is_refused_not_guessed() {
    let mut world = World::new();
    let old = world.elect();
    world.cut_off.insert(old);
    let lost = world.write(old, "lost");
    world.settle();
    let new = world.elect();
    let kept = world.write(new, "kept");
    world.settle();
    assert!(kept.try_recv().unwrap().is_ok());
    assert!(lost.try_recv().is_err(), "nothing can be known yet");
    world.cut_off.clear();
    world.until("the old leader applies what the new one wrote", |world| {
        world.nodes[old].applied == world.nodes[new].applied
    });
    assert_eq!(lost.try_recv().unwrap().unwrap_err(), WriteRefusal::NotLeader { leader: None });
}

/// A leader with several pending writes is cut off and deposed. It is elected again before it fails
/// their waiters.
#[test]
fn a_leader_elected_again_keeps_no_waiters_of_its_former_term() {
    let mut world = World::new();
    let first = world.elect();
    world.cut_off.insert(first);
    let lost: Vec<_> = (0..9)
        .map(|number| {
            let outcome = world.write(first, &format!("lost{number}"));
            world.settle();
            outcome
        })
        .collect();
    let second = world.elect();
    let kept = world.write(second, "kept");
    world.settle();
    assert!(kept.try_recv().unwrap().is_ok());
    world.cut_off.clear();
    world.until("the first leader catches up", |world| world.nodes[first].applied == world.nodes[second].applied);
    let transferred = world.transfer(second, Some(first as u64 + 1));
    world.until("the first leader leads again", |world| world.leader() == Some(first));
    assert_eq!(transferred.try_recv().unwrap(), Ok(NodeId(first as u64 + 1)));
    for number in 0..20 {
        let outcome = world.write(first, &format!("again{number}"));
        world.settle();
        assert!(outcome.try_recv().unwrap().is_ok(), "write {number} after the return");
    }
    for outcome in lost {
        assert!(outcome.try_recv().unwrap().is_err(), "a write of the former term was called done");
        assert!(outcome.try_recv().is_err(), "a second answer came");
    }
}

/// The client can send these writes to the next leader, which may already have been elected.
#[test]
fn a_leader_that_steps_down_releases_writes_that_may_be_sent_again() {
    let mut world = World::new();
    let old = world.elect();
    world.cut_off.insert(old);
    let put = EncodedCommand::of(&Command::Put(Put::new(b"k", b"v")), None);
    let call = SessionCall { session: 1, sequence: 1, oldest: 1 };
    let in_session = EncodedCommand::of(&Command::Put(Put::new(b"k", b"v")), Some(call));
    let keep_alive = EncodedCommand::of(&Command::KeepLeaseAlive { id: 7 }, None);
    let [put, in_session, keep_alive] = [put, in_session, keep_alive].map(|command| world.command(old, command));
    world.settle();
    assert!(in_session.try_recv().is_err() && keep_alive.try_recv().is_err(), "it may still be committed");
    world.until("it steps down", |world| world.nodes[old].driver.status().role != Role::Leader);
    for repeatable in [in_session, keep_alive] {
        assert_eq!(repeatable.try_recv().unwrap().unwrap_err(), WriteRefusal::OutcomeUnknown);
    }
    assert!(put.try_recv().is_err(), "it waits for the entry");
}

#[test]
fn a_write_nobody_can_decide_is_unknown_after_a_while() {
    let mut world = World::new();
    let old = world.elect();
    world.cut_off.insert(old);
    let lost = world.write(old, "lost");
    let asked = world.now;
    world.until("an answer", |world| world.now.since(asked) > Duration::from_secs(15));
    assert_eq!(lost.try_recv().unwrap().unwrap_err(), WriteRefusal::OutcomeUnknown);
}

#[test]
fn reads_are_served_by_leader_and_followers_and_refused_without_a_quorum() {
    let mut world = World::new();
    let leader = world.elect();
    world.until("the followers know", |world| world.nodes.iter().all(|node| node.driver.status().leader.is_some()));
    for node in 0..3 {
        let read = world.read(node);
        let asked = world.now;
        world.until("time for a read", |world| world.now.since(asked) > Duration::from_millis(300));
        assert_eq!(read.try_recv().unwrap(), Ok(()), "node {node}");
    }
    world.cut_off.insert(leader);
    let read = world.read(leader);
    let asked = world.now;
    world.until("the leader gives up", |world| world.now.since(asked) > Duration::from_secs(3));
    assert!(matches!(read.try_recv().unwrap(), Err(ReadRefusal::NotLeader { .. })));
}

/// Thesis §6.4.1: a leader that is cut off serves lease reads only until its lease expires.
#[test]
fn a_lease_read_asks_nobody_while_the_lease_lasts() {
    let mut world = World::with_leases();
    let leader = world.elect();
    let written = world.write(leader, "first");
    world.pass(Duration::from_millis(500));
    assert!(written.try_recv().unwrap().is_ok());
    world.cut_off.insert(leader);
    let (by_lease, by_majority) = (world.lease_read(leader), world.read(leader));
    world.pass(Duration::from_millis(1));
    assert_eq!(by_lease.try_recv().unwrap(), Ok(()));
    assert!(by_majority.try_recv().is_err(), "a linearizable read waits for a majority");
    world.pass(Duration::from_millis(900));
    let late = world.lease_read(leader);
    world.pass(Duration::from_secs(3));
    assert!(matches!(late.try_recv().unwrap(), Err(ReadRefusal::NotLeader { .. })), "the lease was over");
}

/// If leases are off, or the node is a follower, a lease read is a linearizable read.
#[test]
fn a_lease_read_without_a_lease_is_a_linearizable_one() {
    let mut world = World::new();
    let leader = world.elect();
    world.pass(Duration::from_millis(300));
    for node in 0..3 {
        let read = world.lease_read(node);
        world.pass(Duration::from_millis(300));
        assert_eq!(read.try_recv().unwrap(), Ok(()), "node {node}");
    }
    world.cut_off.insert(leader);
    let read = world.lease_read(leader);
    world.pass(Duration::from_secs(3));
    assert!(matches!(read.try_recv().unwrap(), Err(ReadRefusal::NotLeader { .. })));
}

#[test]
fn closing_answers_everybody() {
    let mut world = World::new();
    let leader = world.elect();
    world.cut_off.insert(leader);
    let proposed = world.write(leader, "proposed");
    world.settle();
    let gathered = world.write(leader, "gathered");
    let read = world.read(leader);
    world.nodes[leader].driver.close();
    assert_eq!(proposed.try_recv().unwrap().unwrap_err(), WriteRefusal::OutcomeUnknown);
    assert_eq!(gathered.try_recv().unwrap().unwrap_err(), WriteRefusal::Stopping);
    assert_eq!(read.try_recv().unwrap(), Err(ReadRefusal::Stopping));
}

/// After a snapshot has replaced the log, old segments may still be on disk, though there is no
/// entry to drop.
#[test]
fn an_empty_log_that_is_large_on_disk_is_left_alone() {
    let position = LogPosition { term: Term(3), index: LogIndex(7) };
    let core = Config::new(NodeId(1));
    let restored = Restored {
        hard_state: HardState { term: position.term, vote: None },
        log_start: position,
        log_last: position.index,
        applied: position.index,
        ..Restored::new(Membership::new((1..=3).map(NodeId)))
    };
    let node = Node::new(core, restored, Instant::ORIGIN, 1);
    let founding = MemberDirectory::default();
    let config = DriverConfig {
        log_retained_bytes: 0,
        election_timeout: core.election_timeout,
        format_max: STATE_FORMAT,
        founding,
        space: SpaceLimits::default(),
        first_timestamp: 1,
        sizes: DriverSizes::default(),
    };
    let facts = StateFacts {
        format: STATE_FORMAT,
        is_new: false,
        time_ms: 0,
        next_expiry_ms: None,
        rewritten_bytes: 0,
        work: Work::default(),
    };
    let on_disk = RestoredDisk { applied: position.index, log_bytes: 1 << 20, facts };
    let mut driver = Driver::new(node, SharedHost::default(), config, on_disk, Instant::ORIGIN);
    // The host panics if the driver asks it to drop entries.
    driver.flush(Instant::ORIGIN + Duration::from_secs(1));
    assert_eq!(driver.status().log_last, position.index);
}
