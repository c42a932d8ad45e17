//! Light callers and renewals do not wait behind heavy callers.

use crate::world::World;
use protocol::sharing::Source;
use raft::{Entry, EntryKind, LogIndex, Membership, Term};
use raftkv_replica::consensus::driver::{DriverSizes, Input, WriteOutcome, WriteRefusal, WriteRequest};
use std::sync::Arc;
use std::sync::mpsc::{Receiver, channel};
use std::time::Duration;
use storage::format::STATE_FORMAT;
use storage::payload::{BatchEncoder, Command, EncodedCommand, LeaseLimits, Put};
use storage::state::{Bootstrap, MemoryEngine, Outcome, StateMachine};

type Response = Receiver<Result<WriteOutcome, WriteRefusal>>;

fn cluster(sizes: DriverSizes) -> (World, usize) {
    let mut world = World::with_sizes(sizes);
    let leader = world.elect();
    world.pass(Duration::from_secs(1));
    (world, leader)
}

fn send(world: &mut World, node: usize, caller: &str, command: &Command<'_>) -> Response {
    let (respond, response) = channel();
    let request = WriteRequest {
        command: EncodedCommand::of(command, None),
        source: Some(Arc::new(Source::new(Some(caller.into()), None))),
        waiter: Box::new(move |result| drop(respond.send(result))),
    };
    world.nodes[node].driver.handle(world.now, Input::Write(request));
    world.nodes[node].driver.flush(world.now);
    response
}

/// Commits the proposed entries, and applies none of them.
fn commit(world: &mut World) {
    while (0..world.nodes.len()).fold(false, |is_busy, node| is_busy | world.persist(node) | world.deliver(node)) {}
}

#[test]
fn a_light_caller_and_a_renewal_overtake_a_flood() {
    let (mut world, leader) = cluster(DriverSizes { window_bytes_max: 4 << 10, ..DriverSizes::default() });
    let put = Command::Put(Put::new(b"key", &[7; 1000]));
    let flood: Vec<Response> = (0..100).map(|_| send(&mut world, leader, "heavy", &put)).collect();
    let light = send(&mut world, leader, "light", &put);
    let renewal = send(&mut world, leader, "heavy", &Command::KeepLeaseAlive { id: 1 });
    world.settle();

    let index = |response: &Response| response.try_recv().unwrap().unwrap().index;
    let flood: Vec<_> = flood.iter().map(index).collect();
    assert!(flood.is_sorted(), "the writes of one caller stay in order");
    // One turn of the flood has about 50 writes.
    assert!(index(&light) < flood[70] && index(&renewal) < flood[20]);
}

fn grant(id: u64) -> Command<'static> {
    Command::GrantLease { id, ttl_ms: 5000, limits: LeaseLimits { leases_max: 9, keys_max: 9 } }
}

/// Returns a state in which lease 1 exists, lease 2 has been revoked, and 3 is the next ID.
fn state() -> StateMachine<MemoryEngine> {
    let bootstrap = Bootstrap { cluster: "test".to_owned(), membership: Membership::default() };
    let mut machine = StateMachine::open(MemoryEngine::new(), &bootstrap).unwrap();
    let leases = [grant(0), grant(0), Command::RevokeLease { id: 2 }];
    for (index, commands) in [(1, &[Command::RaiseFormat { to: STATE_FORMAT }][..]), (2, &leases)] {
        let mut batch = BatchEncoder::new();
        commands.iter().for_each(|command| batch.push(command));
        let entry =
            Entry { term: Term(1), index: LogIndex(index), kind: EntryKind::Command, payload: batch.take(None) };
        machine.apply_all(&[entry], &mut Vec::new()).unwrap();
    }
    machine
}

/// Commits a long delete, the `other` command and a renewal. Returns the response that the renewal gets before
/// it is applied. `meanwhile` runs before the lease is read.
fn renew_during_a_stall(id: u64, other: &Command<'_>, meanwhile: impl Fn(&mut World, usize)) -> Option<Outcome> {
    let sizes = DriverSizes::default();
    let (mut world, leader) = cluster(sizes);
    let _stalled = world.write(leader, "stands for the delete");
    world.nodes[leader].driver.flush(world.now);
    commit(&mut world);
    let _other = send(&mut world, leader, "other", other);
    let renewal = send(&mut world, leader, "holder", &Command::KeepLeaseAlive { id });

    let wait = |world: &mut World| {
        world.now = world.now + sizes.stall_time;
        world.nodes[leader].driver.flush(world.now);
    };
    wait(&mut world);
    assert!(renewal.try_recv().is_err(), "the renewal is not committed yet");
    commit(&mut world);
    wait(&mut world);
    meanwhile(&mut world, leader);
    for renewals in world.nodes[leader].host.0.borrow_mut().renewals.drain(..) {
        renewals.answer(&state().reader());
    }
    renewal.try_recv().ok().map(|result| result.unwrap().outcome)
}

#[test]
fn a_committed_renewal_is_answered_during_a_stall_unless_its_lease_may_end() {
    let kept_alive = Some(Outcome::LeaseKeptAlive { ttl_ms: 5000 });
    assert_eq!(renew_during_a_stall(1, &Command::RevokeLease { id: 2 }, |_, _| {}), kept_alive);
    assert_eq!(renew_during_a_stall(1, &Command::RevokeLease { id: 1 }, |_, _| {}), None);
}

#[test]
fn a_lease_that_is_read_after_the_stall_counts_only_in_the_next_stall() {
    let other = Command::RevokeLease { id: 2 };
    assert_eq!(renew_during_a_stall(1, &other, |world, leader| assert!(world.apply(leader))), None);
    let stall_again = |world: &mut World, leader: usize| {
        assert!(world.apply(leader));
        for _ in 0..2 {
            world.nodes[leader].driver.flush(world.now);
            world.now = world.now + DriverSizes::default().stall_time;
        }
    };
    assert_eq!(renew_during_a_stall(1, &other, stall_again), Some(Outcome::LeaseKeptAlive { ttl_ms: 5000 }));
}

#[test]
fn the_renewal_of_a_missing_lease_is_answered_during_a_stall_unless_the_lease_may_be_granted() {
    for (id, granted, is_answered) in [(2, 0, true), (2, 2, false), (3, 0, false), (3, 7, true), (1 << 60, 0, true)] {
        let expected = is_answered.then_some(Outcome::LeaseUnknown { id });
        assert_eq!(renew_during_a_stall(id, &grant(granted), |_, _| {}), expected, "beside a grant of {granted}");
    }
    // A later entry may have ended the lease after it was renewed.
    assert!(!state().reader().lacks_lease_before(2, LogIndex(2), false).unwrap());
}
