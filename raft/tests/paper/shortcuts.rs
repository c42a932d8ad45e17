//! The rules of `docs/decisions/0045-one-round-trip.md`.

use super::*;
use crate::common::small_config;
use raftkv_raft::{Config, MemberRole, MembershipChange, Promise, RepairId, RepairReport, Restored};

/// Returns a leader whose first entry all peers have acknowledged.
fn leader(size: u64) -> Rig {
    let (mut rig, _) = Rig::leader(size, &[]);
    rig.node.use_shortcuts(true);
    (2..=size).for_each(|peer| _ = rig.acknowledge(peer, 1, 0));
    rig
}

fn follower() -> Rig {
    let mut rig = Rig::follower(1, &[1]);
    rig.node.use_shortcuts(true);
    rig
}

fn promises(rig: &mut Rig) -> Vec<(u64, u64)> {
    std::iter::from_fn(|| rig.node.next_promise()).map(|(to, promise)| (to.0, promise.index.0)).collect()
}

fn promises_after_a_write(rig: &mut Rig) -> Vec<(u64, u64)> {
    rig.propose("a");
    assert_eq!(promises(rig), [], "the entry is not durable yet");
    rig.durable();
    promises(rig)
}

fn promise(rig: &mut Rig, term: u64, index: u64) {
    rig.node.on_promise(Promise { term: Term(term), index: LogIndex(index) });
    rig.step(Event::Wake);
}

/// Begins a read on a follower, and returns its request.
fn request(rig: &mut Rig, token: u64) -> u64 {
    rig.step(Event::Read { token });
    let [Body::ReadIndex { request }] = rig.sent_to(2)[..] else { panic!("{:?}", rig.actions.send) };
    *request
}

/// Returns the index with which a leader responds to a request without a round.
fn immediate_index(rig: &mut Rig, from: u64, request: u64) -> Option<u64> {
    rig.receive(from, rig.term(), Body::ReadIndex { request });
    rig.sent_to(from).into_iter().find_map(|body| match body {
        Body::ReadIndexReply { index, .. } => index.map(|index| index.0),
        _ => None,
    })
}

#[test]
fn request_needs_no_round_if_its_sender_completes_a_quorum() {
    let intact = request(&mut follower(), 1);
    assert_eq!(immediate_index(&mut leader(3), 2, intact), Some(1));
    assert_eq!(immediate_index(&mut leader(5), 2, intact), None);
    assert_eq!(immediate_index(&mut Rig::leader(3, &[1]).0, 2, intact), None, "nothing is committed in this term");
}

#[test]
fn request_of_a_node_under_repair_needs_a_round() {
    let mut repairing = follower();
    repairing.node.begin_repair(RepairId(1));
    assert_eq!(immediate_index(&mut leader(3), 2, request(&mut repairing, 1)), None);
}

#[test]
fn rounds_overlap_and_each_confirms_only_its_own_reads() {
    let mut rig = leader(3);
    rig.step(Event::Read { token: 1 });
    assert!(rig.step(Event::Read { token: 2 }).send.is_empty());
    let wait = rig.node.next_deadline().unwrap().since(rig.now);
    assert_eq!(wait, HEARTBEAT / 100);
    rig.wait(wait);
    assert!(matches!(rig.sent_to(2)[..], [Body::Append { read_round: 2, .. }]));
    assert_eq!(rig.acknowledge(2, 1, 1).reads, [ReadReady { token: 1, index: LogIndex(1) }]);
    assert_eq!(rig.acknowledge(3, 1, 2).reads, [ReadReady { token: 2, index: LogIndex(1) }]);
}

#[test]
fn requests_overlap_and_a_reply_serves_the_earlier_reads_but_no_later_one() {
    let mut rig = follower();
    let requests = [1, 2, 3].map(|token| {
        rig.now = rig.now + HEARTBEAT / 100;
        request(&mut rig, token)
    });
    let reads = &rig.receive(2, 1, Body::ReadIndexReply { request: requests[1], index: Some(LogIndex(1)) }).reads;
    assert!(reads.iter().map(|read| read.token).eq([1, 2]));
}

#[test]
fn leader_promises_its_durable_entries_to_each_peer_that_completes_a_quorum() {
    assert_eq!(promises_after_a_write(&mut leader(3)), [(2, 2), (3, 2)]);
    assert_eq!(promises_after_a_write(&mut leader(5)), []);
}

#[test]
fn read_index_includes_the_promises() {
    let mut rig = leader(3);
    promises_after_a_write(&mut rig);
    assert_eq!(immediate_index(&mut rig, 2, request(&mut follower(), 1)), Some(2));
    rig.step(Event::Read { token: 7 });
    assert_eq!(rig.acknowledge(2, 1, 1).reads, [ReadReady { token: 7, index: LogIndex(2) }]);
}

/// Raft §5.4.2: a follower could otherwise commit an entry of an earlier term by counting its copies.
#[test]
fn nothing_is_promised_before_a_commit_in_this_term() {
    let (mut rig, _) = Rig::leader(3, &[1, 1]);
    rig.node.use_shortcuts(true);
    rig.acknowledge(2, 2, 0);
    assert_eq!(promises(&mut rig), []);
}

#[test]
fn nothing_is_promised_during_a_membership_change() {
    let mut rig = leader(3);
    let change = MembershipChange { roles: vec![(NodeId(3), MemberRole::Learner)], context: None };
    rig.step(Event::ChangeMembership { change });
    assert_eq!(promises_after_a_write(&mut rig), []);
}

#[test]
fn nothing_is_promised_with_lease_reads() {
    let config = Config { lease_reads: true, ..small_config(NodeId(1)) };
    let mut rig = Rig::with(config, Restored::new(Membership::new((1..=3).map(NodeId))));
    rig.node.use_shortcuts(true);
    rig.campaign();
    rig.receive(2, 1, Body::VoteReply { granted: true });
    rig.durable();
    rig.acknowledge(2, 1, 0);
    assert_eq!((promises_after_a_write(&mut rig), rig.commit()), (vec![], 1));
}

#[test]
fn follower_commits_what_is_promised_and_matches_and_is_durable() {
    let mut rig = Rig::follower(2, &[1, 1]);
    promise(&mut rig, 2, 3);
    assert_eq!(rig.commit(), 0, "its own entries need not be the leader's");
    rig.append(2, 2, position(1, 1), &[2, 2, 2], 0);
    assert_eq!(rig.commit(), 1);
    rig.durable();
    assert_eq!(rig.commit(), 3);
}

#[test]
fn promise_counts_only_in_its_term() {
    let mut rig = follower();
    promise(&mut rig, 1, 2);
    rig.append(3, 2, position(1, 1), &[2], 0);
    rig.durable();
    promise(&mut rig, 1, 2);
    assert_eq!(rig.commit(), 0);
}

#[test]
fn node_under_repair_ignores_promises() {
    let mut rig = follower();
    rig.node.begin_repair(RepairId(1));
    rig.append(2, 1, position(1, 1), &[1], 0);
    rig.durable();
    promise(&mut rig, 1, 2);
    assert_eq!(rig.commit(), 0);
}

#[test]
fn peer_that_has_reported_a_repair_completes_no_quorum() {
    let mut rig = leader(3);
    let earlier_request = request(&mut follower(), 1);
    let outcome = AppendOutcome::Durable { match_index: LogIndex(1) };
    let repair = Some(RepairReport { id: RepairId(1), done: false });
    // The leader believes a report once it is repeated in a later round.
    for read_round in [0, 1] {
        rig.receive(2, rig.term(), Body::AppendReply { outcome, read_round, repair });
    }
    assert_eq!(immediate_index(&mut rig, 2, earlier_request), None);
}

#[test]
fn follower_commits_no_promise_while_a_snapshot_replaces_its_log() {
    let mut rig = follower();
    rig.append(2, 1, position(1, 1), &[1], 0);
    rig.durable();
    rig.receive(2, 1, Body::SnapshotOffer { position: position(8, 1) });
    rig.step(Event::SnapshotFetched { position: position(9, 1), membership: Membership::new((1..=3).map(NodeId)) });
    promise(&mut rig, 1, 2);
    assert_eq!(rig.commit(), 0);
}
