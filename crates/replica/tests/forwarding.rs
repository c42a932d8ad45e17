//! A follower forwards encoded commands, and finds their outcomes in its own log.

use crate::world::World;
use protocol::InboundPermit;
use protocol::proto::replica::replica_message;
use protocol::settings::{Setting, SettingValues};
use protocol::sharing::Source;
use raft::{Body, LogIndex, LogPosition, Message, NodeId};
use raftkv_replica::consensus::driver::{DriverSizes, FileSettings, Input, WriteOutcome, WriteRefusal, WriteRequest};
use std::sync::mpsc::{Receiver, channel};
use std::time::Duration;
use storage::payload::{BatchDecoder, Command, EncodedCommand, Put};

type Outcome = Receiver<Result<WriteOutcome, WriteRefusal>>;

/// Returns a cluster, its leader and a follower.
fn cluster() -> (World, usize, usize) {
    let mut world = World::running();
    let leader = world.elect();
    (world, leader, (leader + 1) % 3)
}

fn submit(world: &mut World, node: usize, command: &Command<'_>) -> Outcome {
    submit_as(world, node, None, command)
}

fn submit_as(world: &mut World, node: usize, source: Option<Source>, command: &Command<'_>) -> Outcome {
    let (answer, outcome) = channel();
    let waiter = Box::new(move |result| answer.send(result).unwrap());
    let request = WriteRequest { command: EncodedCommand::of(command, None), source: source.map(Into::into), waiter };
    world.nodes[node].driver.handle(world.now, Input::ForwardableWrite(request));
    outcome
}

fn put(world: &mut World, node: usize, key: &str) -> Outcome {
    submit(world, node, &Command::Put(Put::new(key.as_bytes(), b"v")))
}

/// Delivers what a node has sent besides Raft's messages.
fn relay(world: &mut World, node: usize) {
    let messages = world.take_replica_messages(node);
    world.deliver_replica_messages(node, &messages);
    world.settle();
}

/// Returns the keys of the puts that a node has applied.
fn keys(world: &World, node: usize) -> String {
    let items = world.nodes[node].applied.iter().flat_map(|entry| BatchDecoder::new(&entry.payload).flatten());
    let key = |command| if let Command::Put(put) = command { Some(put.key[0] as char) } else { None };
    items.filter_map(|item| key(item.command)).collect()
}

fn refusal(outcome: &Outcome) -> WriteRefusal {
    outcome.try_recv().unwrap().unwrap_err()
}

fn not_leader(leader: usize) -> WriteRefusal {
    WriteRefusal::NotLeader { leader: Some(NodeId(leader as u64 + 1)) }
}

#[test]
fn writes_travel_together_and_are_applied_once_without_a_response() {
    let (mut world, leader, follower) = cluster();
    let outcomes = ["a", "b"].map(|key| put(&mut world, follower, key));
    let sent = world.take_replica_messages(follower);
    assert_eq!(sent.len(), 1);
    for _ in 0..2 {
        world.deliver_replica_messages(follower, &sent);
        world.settle();
    }
    assert!(outcomes.iter().all(|outcome| outcome.try_recv().unwrap().is_ok()));
    assert_eq!(keys(&world, follower), "ab");
    let mut responses = world.take_replica_messages(leader);
    responses.retain(|(_, message)| !matches!(message.body, Some(replica_message::Body::Promised(_))));
    assert_eq!(responses, []);
}

#[test]
fn a_lost_write_is_declined_even_if_the_response_is_lost_and_the_write_arrives_later() {
    let (mut world, leader, follower) = cluster();
    let outcome = put(&mut world, follower, "a");
    let late = world.take_replica_messages(follower);
    for is_response_lost in [true, false] {
        assert!(outcome.try_recv().is_err());
        world.pass(Duration::from_secs(1));
        relay(&mut world, follower);
        if is_response_lost {
            assert!(!world.take_replica_messages(leader).is_empty());
        }
    }
    relay(&mut world, leader);
    assert_eq!(refusal(&outcome), not_leader(leader));
    world.deliver_replica_messages(follower, &late);
    world.settle();
    assert_eq!(keys(&world, leader), "");
}

#[test]
fn a_write_is_refused_after_its_term_only_if_that_term_lacks_it() {
    let (mut world, leader, follower) = cluster();
    // The follower misses the entry of the first write until the leader has changed.
    let committed = put(&mut world, follower, "a");
    let sent = world.take_replica_messages(follower);
    let lost = put(&mut world, follower, "b");
    let late = world.take_replica_messages(follower);
    world.cut_off.insert(follower);
    world.deliver_replica_messages(follower, &sent);
    world.settle();
    world.cut_off = [leader].into();
    world.elect();
    world.cut_off.clear();
    for _ in 0..5 {
        world.pass(Duration::from_millis(100));
        world.deliver_replica_messages(follower, &late);
        relay(&mut world, follower);
    }
    assert!(committed.try_recv().unwrap().is_ok());
    assert!(matches!(refusal(&lost), WriteRefusal::NotLeader { .. }));
    assert_eq!(keys(&world, follower), "a");
}

#[test]
fn the_leader_declines_what_it_would_refuse_and_what_was_encoded_with_other_limits() {
    let (mut world, leader, follower) = cluster();
    world.nodes[leader].driver.handle(world.now, Input::OwnDiskRoom(Some(0)));
    let (refused, kept) =
        (put(&mut world, follower, "a"), submit(&mut world, follower, &Command::KeepLeaseAlive { id: 1 }));
    relay(&mut world, follower);
    relay(&mut world, leader);
    assert_eq!(refusal(&refused), not_leader(leader));
    assert!(kept.try_recv().unwrap().is_ok());

    let (now, file) = (world.now, FileSettings { delete_keys_max: 1, ..FileSettings::default() });
    world.adjust(follower, |driver| driver.with_settings(now, file, Default::default()));
    let declined = submit(&mut world, follower, &Command::KeepLeaseAlive { id: 1 });
    relay(&mut world, follower);
    relay(&mut world, leader);
    assert_eq!(refusal(&declined), not_leader(leader));
}

const OPEN_SESSION: Command<'_> = Command::OpenSession { ttl_ms: 1_000, sessions_max: 5, answers_max: 5 };

#[test]
fn a_leader_declines_a_follower_with_another_limit_on_sessions() {
    let (mut world, leader, follower) = cluster();
    let values = SettingValues::default().with(Setting::SessionsMax, 5);
    let (now, file) = (world.now, FileSettings { values, ..FileSettings::default() });
    world.adjust(follower, |driver| driver.with_settings(now, file, Default::default()));
    let declined = submit(&mut world, follower, &OPEN_SESSION);
    relay(&mut world, follower);
    relay(&mut world, leader);
    assert_eq!(refusal(&declined), not_leader(leader));
}

#[test]
fn a_follower_that_is_cut_off_soon_lets_a_client_open_its_session_elsewhere() {
    let (mut world, _, follower) = cluster();
    let opened = submit(&mut world, follower, &OPEN_SESSION);
    world.cut_off.insert(follower);
    world.pass(Duration::from_millis(1_600));
    assert_eq!(refusal(&opened), WriteRefusal::OutcomeUnknown);
}

#[test]
fn a_follower_without_a_leader_releases_renewals_soon_and_other_writes_later() {
    let (mut world, _, follower) = cluster();
    let (write, renewal) =
        (put(&mut world, follower, "a"), submit(&mut world, follower, &Command::KeepLeaseAlive { id: 1 }));
    world.cut_off.insert(follower);
    world.pass(Duration::from_millis(500));
    assert_eq!(refusal(&renewal), WriteRefusal::OutcomeUnknown);
    assert!(write.try_recv().is_err());
    world.pass(Duration::from_secs(1));
    let unsent = put(&mut world, follower, "b");
    world.pass(Duration::from_secs(11));
    assert_eq!(refusal(&write), WriteRefusal::OutcomeUnknown);
    assert!(matches!(refusal(&unsent), WriteRefusal::NotLeader { .. }));
}

#[test]
fn a_follower_keeps_waiting_for_a_write_behind_a_long_apply_job() {
    let (mut world, leader, follower) = cluster();
    let _long = world.write(leader, "stands for a large delete");
    let write = put(&mut world, follower, "a");
    world.nodes[follower].driver.flush(world.now);
    let messages = world.take_replica_messages(follower);
    world.deliver_replica_messages(follower, &messages);
    for _ in 0..150 {
        world.now = world.now + Duration::from_millis(100);
        for node in 0..world.nodes.len() {
            world.nodes[node].driver.flush(world.now);
        }
        while (0..world.nodes.len()).fold(false, |is_busy, node| is_busy | world.persist(node) | world.deliver(node)) {}
    }
    assert!(write.try_recv().is_err());
    world.settle();
    assert!(write.try_recv().unwrap().is_ok());
}

#[test]
fn a_snapshot_makes_the_outcome_of_a_write_unknown() {
    let (mut world, leader, follower) = cluster();
    let outcome = put(&mut world, follower, "a");
    world.take_replica_messages(follower);
    let node = &mut world.nodes[follower];
    node.host.0.borrow_mut().expects_snapshot = true;
    let status = node.driver.status();
    let position = LogPosition { term: status.term, index: LogIndex(status.log_last.0 + 10) };
    let message = Message::new(status.term, Body::SnapshotOffer { position });
    for input in [
        Input::Message { from: NodeId(leader as u64 + 1), message, permit: InboundPermit::unmetered() },
        Input::SnapshotFetched { position, membership: status.membership },
        Input::SnapshotInstalled { position, log_bytes: 0 },
    ] {
        node.driver.handle(world.now, input);
    }
    assert_eq!(refusal(&outcome), WriteRefusal::OutcomeUnknown);
}

#[test]
fn a_leader_that_is_about_to_stop_declines() {
    let (mut world, leader, follower) = cluster();
    world.nodes[leader].driver.handle(world.now, Input::Draining);
    let outcome = put(&mut world, follower, "a");
    relay(&mut world, follower);
    relay(&mut world, leader);
    assert_eq!(refusal(&outcome), not_leader(leader));
}

#[test]
fn callers_take_turns_at_a_link_with_a_backlog_and_a_flood_is_rejected() {
    let sizes = DriverSizes { entry_bytes_max: 100_000, queue_bytes_max: 2_000_000, ..DriverSizes::default() };
    let mut world = World::with_sizes(sizes);
    let follower = (world.elect() + 1) % 3;
    let mut send = |name: &str, bytes: usize| {
        let source = Some(Source::new(Some(name.into()), None));
        let outcome =
            submit_as(&mut world, follower, source, &Command::Put(Put::new(name.as_bytes(), &vec![7; bytes])));
        world.nodes[follower].driver.flush(world.now);
        outcome
    };
    let flood: Vec<_> = (0..20).map(|_| send("flood", 100_000)).collect();
    let _light = send("light", 1);
    assert_eq!(refusal(&flood[19]), WriteRefusal::Overloaded);
    for _ in 0..4 {
        relay(&mut world, follower);
        world.now = world.now + Duration::from_millis(5);
    }
    assert!(keys(&world, follower).starts_with("fflf"), "{}", keys(&world, follower));
    assert!(flood[9].try_recv().is_err());
    world.pass(Duration::from_secs(3));
    assert_eq!(refusal(&flood[9]), WriteRefusal::Overloaded, "the link has stood still");
}
