//! Tests the driver without threads: how a leader raises the format (`docs/decisions/0047-formats.md`).
//! No state machine takes part, so the members can support a format that does not exist yet.

use crate::world::{WALL_CLOCK_MS, World};
use protocol::settings::Setting;
use raft::{EntryKind, LogIndex, NodeId};
use raftkv_replica::consensus::driver::{
    ChangeBusy, ChangeRefusal, Input, MemberEdit, NewMember, SettingsEdit, SettingsRefusal, SpaceLimits, SpaceSample,
    WriteRefusal,
};
use std::sync::mpsc::channel;
use std::time::Duration;
use storage::payload::{BatchDecoder, Command, EncodedCommand};

const WHILE: Duration = Duration::from_secs(2);
const UP_TO_8: [u32; 6] = [3, 4, 5, 6, 7, 8];
const UP_TO_9: [u32; 7] = [3, 4, 5, 6, 7, 8, 9];

/// Member `peer` tells all nodes the newest format that it supports.
fn announce(world: &mut World, peer: u64, format_max: u32) {
    for node in &mut world.nodes {
        node.driver.handle(world.now, Input::PeerFormat { peer: NodeId(peer), format_max });
    }
}

/// Returns the steps of each raise that `node` has applied.
fn raises(world: &World, node: usize) -> Vec<Vec<u32>> {
    let entries = world.nodes[node].applied.iter().filter(|entry| entry.kind == EntryKind::Command);
    let step = |command| if let Command::RaiseFormat { to } = command { Some(to) } else { None };
    let steps = entries.map(|it| BatchDecoder::new(&it.payload).filter_map(|item| step(item.unwrap().command)));
    steps.map(Vec::from_iter).filter(|steps| !steps.is_empty()).collect()
}

/// Runs the nodes that are not cut off until they are idle, but lets them apply nothing.
fn replicate(world: &mut World) {
    let mut is_busy = true;
    while std::mem::take(&mut is_busy) {
        for node in 0..world.nodes.len() {
            world.nodes[node].driver.flush(world.now);
            is_busy |= world.persist(node) | world.deliver(node);
        }
    }
}

/// Returns a leader that has applied nothing yet.
fn elect_without_applying(world: &mut World) -> usize {
    for _ in 0..1_000 {
        world.now = world.now + Duration::from_millis(10);
        replicate(world);
        if let Some(leader) = world.leader() {
            return leader;
        }
    }
    panic!("no leader was elected");
}

fn learner() -> MemberEdit {
    let (peer_address, client_address) = ("host4:7421".to_owned(), "host4:7420".to_owned());
    MemberEdit::Add(NewMember { id: None, name: "n4".to_owned(), peer_address, client_address, http_address: None })
}

#[test]
fn a_new_cluster_gets_the_newest_format_in_one_entry_as_soon_as_it_has_a_majority() {
    for newest in [8, 9, 10] {
        let (mut three, alone) = (World::supporting(&[newest; 3]), World::supporting(&[newest]));
        three.cut_off.insert(2);
        (1..=2).for_each(|peer| announce(&mut three, peer, newest));
        for mut world in [three, alone] {
            let leader = world.elect();
            assert_eq!(raises(&world, leader), [Vec::from_iter(3..=newest)]);
            world.pass(WHILE);
            assert_eq!(raises(&world, leader).len(), 1);
        }
    }
}

/// A member announces format 8 if it runs version 0.3.0, or if its `node.format_max` says so.
#[test]
fn a_member_that_is_known_to_lack_the_newest_format_holds_a_new_cluster_back() {
    for older in 0..3 {
        let formats: [u32; 3] = std::array::from_fn(|node| if node == older { 8 } else { 9 });
        let mut world = World::supporting(&formats);
        (1..).zip(formats).for_each(|(peer, format)| announce(&mut world, peer, format));
        let leader = world.elect();
        world.pass(WHILE);
        assert_eq!(raises(&world, leader), [UP_TO_8], "node {older} supports format 8, and node {leader} leads");
    }
}

#[test]
fn the_format_is_raised_to_8_at_once_and_further_when_every_member_supports_that() {
    for old in [2, 4, 7] {
        let mut world = World::supporting(&[9; 3]);
        for node in &mut world.nodes {
            (node.facts.format, node.facts.is_new) = (old, false);
        }
        world.cut_off.insert(2);
        (1..=2).for_each(|peer| announce(&mut world, peer, 9));
        let leader = world.elect();
        let first = Vec::from_iter(old + 1..=8);
        assert_eq!(raises(&world, leader), [&first[..]]);
        world.pass(WHILE);
        assert_eq!(world.nodes[leader].facts.format, 8, "one member has announced nothing");
        announce(&mut world, 3, 8);
        world.pass(WHILE);
        assert_eq!(world.nodes[leader].facts.format, 8, "one member does not support format 9");
        announce(&mut world, 3, 9);
        world.pass(WHILE);
        assert_eq!(raises(&world, leader), [first, vec![9]]);
    }
}

#[test]
fn a_learner_holds_the_format_back_too() {
    let mut world = World::supporting(&[9; 3]);
    world.nodes.iter_mut().for_each(|node| node.facts.is_new = false);
    world.cut_off.insert(3);
    let leader = world.elect();
    world.pass(WHILE);
    let added = world.change(leader, &[learner()]);
    world.settle();
    assert!(added.try_recv().unwrap().is_ok());
    (1..=3).for_each(|peer| announce(&mut world, peer, 9));
    world.pass(WHILE);
    assert_eq!(world.nodes[leader].facts.format, 8);
    announce(&mut world, 4, 9);
    world.pass(WHILE);
    assert_eq!(world.nodes[leader].facts.format, 9);
}

#[test]
fn nothing_enters_the_log_until_the_raise_is_applied_and_no_write_fails() {
    let mut world = World::with_space(SpaceLimits { keep_revisions: Some(100), ..SpaceLimits::default() });
    let leader = elect_without_applying(&mut world);
    world.let_something_end_at(1);
    let mut writes = Vec::new();
    // The first entry of the term is followed by the raise.
    for log_last in [LogIndex(1), LogIndex(2)] {
        writes.push(world.write(leader, "k"));
        writes.push(world.command(leader, EncodedCommand::of(&Command::KeepLeaseAlive { id: 7 }, None)));
        let added = world.change(leader, &[learner()]);
        assert_eq!(added.try_recv().unwrap(), Err(ChangeRefusal::Busy(ChangeBusy::TooEarly)));
        let (respond, changed) = channel();
        let (edit, waiter) = (SettingsEdit::Set(Setting::LeasesMax, 5), Box::new(move |it| respond.send(it).unwrap()));
        let driver = &mut world.nodes[leader].driver;
        driver.handle(world.now, Input::ChangeSettings { edit, waiter });
        assert_eq!(changed.try_recv().unwrap(), Err(SettingsRefusal::Busy));
        driver.handle(world.now, Input::Space(SpaceSample { bytes: 0, revision: 500, compacted: 0 }));
        replicate(&mut world);
        assert_eq!(world.nodes[leader].driver.status().log_last, log_last);
        assert!(world.apply(leader));
    }
    world.settle();
    assert!(writes.iter().all(|write| write.try_recv().unwrap().is_ok()));
    assert_eq!(raises(&world, leader), [UP_TO_9]);
    assert_eq!(BatchDecoder::new(&world.nodes[leader].applied[1].payload).time_ms(), Some(WALL_CLOCK_MS));
}

#[test]
fn the_next_leader_repeats_the_raise_only_if_it_was_lost() {
    for is_replicated in [false, true] {
        let mut world = World::new();
        let old = elect_without_applying(&mut world);
        assert!(world.apply(old));
        let waiting = world.write(old, "k");
        if is_replicated {
            replicate(&mut world);
        }
        world.cut_off.insert(old);
        // The old leader's apply thread hangs.
        world.nodes[old].host.0.borrow_mut().applies.clear();
        let new = world.elect();
        world.pass(WHILE);
        assert_eq!(raises(&world, new), [UP_TO_9]);
        assert!(matches!(waiting.try_recv().unwrap(), Err(WriteRefusal::NotLeader { .. })), "it never entered the log");
    }
}
