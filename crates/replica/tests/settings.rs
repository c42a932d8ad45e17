//! Settings that change while the drivers run, and the choice of the leader.

use crate::world::World;
use protocol::settings::{Setting, SettingValues};
use raft::{LogIndex, NodeId};
use raftkv_replica::consensus::driver::{FileSettings, Input, SettingsEdit, SettingsRefusal, SpaceSample, Symptoms};
use std::sync::mpsc::{Receiver, channel};
use std::time::Duration;

const SECOND: Duration = Duration::from_secs(1);

fn submit(world: &mut World, node: usize, edit: SettingsEdit) -> Receiver<Result<LogIndex, SettingsRefusal>> {
    let (answer, outcome) = channel();
    let waiter = Box::new(move |result| answer.send(result).unwrap());
    world.nodes[node].driver.handle(world.now, Input::ChangeSettings { edit, waiter });
    outcome
}

fn change(world: &mut World, edit: SettingsEdit) -> Result<(), String> {
    let leader = world.elect();
    let outcome = submit(world, leader, edit);
    world.settle();
    outcome.try_recv().unwrap().map(drop).map_err(|refusal| refusal.to_string())
}

fn set(world: &mut World, setting: Setting, value: u64) -> Result<(), String> {
    change(world, SettingsEdit::Set(setting, value))
}

fn id(node: usize) -> NodeId {
    NodeId(node as u64 + 1)
}

/// Lets time pass, and delivers probes. Those to and from `distant` take 50 ms.
fn probe(world: &mut World, time: Duration, distant: Option<usize>) {
    let (end, mut under_way) = (world.now + time, Vec::new());
    while world.now < end {
        for from in 0..3 {
            for (to, message) in world.take_with_probes(from) {
                let is_between = |node: &usize| *node == from || id(*node) == to;
                let delay = Duration::from_millis(if distant.as_ref().is_some_and(is_between) { 50 } else { 0 });
                if !world.cut_off.iter().any(is_between) {
                    under_way.push((world.now + delay, from, (to, message)));
                }
            }
        }
        for (_, from, message) in under_way.extract_if(.., |(due, ..)| *due <= world.now).collect::<Vec<_>>() {
            world.deliver_replica_messages(from, &[message]);
        }
        world.pass(Duration::from_millis(10));
    }
}

#[test]
fn the_lease_follows_from_the_lowest_timeout_that_a_member_may_still_use() {
    let mut world = World::with_settings(SettingValues::default());
    let leader = world.elect();
    let absent = (leader + 1) % 3;
    set(&mut world, Setting::ElectionTimeout, 400).unwrap();
    world.pass(SECOND);
    world.cut_off.insert(absent);
    set(&mut world, Setting::ElectionTimeout, 8000).unwrap();
    let timing = |node: usize| world.nodes[node].driver.core().timing();
    assert_eq!((timing(leader).election_timeout, timing(absent).election_timeout), (8 * SECOND, 4 * SECOND / 10));
    assert_eq!(timing(leader).election_timeout_min, timing(absent).election_timeout);
}

#[test]
fn a_leader_does_not_use_its_lease_until_it_has_applied_its_change() {
    let mut world = World::with_settings(SettingValues::default().with(Setting::LeaseReads, 1));
    let leader = world.elect();
    let is_served_from_the_lease = |world: &mut World| {
        world.cut_off.insert(leader);
        let read = world.lease_read(leader);
        world.settle();
        read.try_recv() == Ok(Ok(()))
    };
    assert!(is_served_from_the_lease(&mut world));
    let _pending = submit(&mut world, leader, SettingsEdit::Set(Setting::ElectionTimeout, 300));
    assert!(!is_served_from_the_lease(&mut world));
    let second = submit(&mut world, leader, SettingsEdit::Unset(Setting::Quota));
    assert_eq!(second.try_recv().unwrap(), Err(SettingsRefusal::Busy));
}

#[test]
fn values_that_would_stop_the_cluster_are_refused() {
    let mut world = World::with_settings(SettingValues::default());
    let leader = world.elect();
    let refusal = |world: &mut World, setting, value| set(world, setting, value).unwrap_err();
    assert!(refusal(&mut world, Setting::ElectionTimeout, 200).contains("lower heartbeat_interval_ms to 66ms"));
    assert!(refusal(&mut world, Setting::HeartbeatInterval, 1000).contains("raise election_timeout_ms to 3s"));

    probe(&mut world, 6 * SECOND, Some((leader + 1) % 3));
    assert!(refusal(&mut world, Setting::ElectionTimeout, 300).contains("too short to elect a leader"));

    let sample = SpaceSample { bytes: 100 << 20, revision: 1, compacted: 0 };
    world.nodes[leader].driver.handle(world.now, Input::Space(sample));
    assert!(refusal(&mut world, Setting::Quota, 64 << 20).contains("already uses 100.0 MiB"));
}

#[test]
fn a_setting_cannot_be_unset_while_the_files_would_keep_members_apart() {
    let mut world = World::with_settings(SettingValues::default());
    let leader = world.elect();
    set(&mut world, Setting::ValueBytesMax, 4096).unwrap();
    let mut unset_with = |values: SettingValues| {
        let heard = Input::PeerFile {
            peer: id((leader + 1) % 3),
            file: Box::new(FileSettings { values, ..Default::default() }),
        };
        world.nodes[leader].driver.handle(world.now, heard);
        change(&mut world, SettingsEdit::Unset(Setting::ValueBytesMax))
    };
    let refusal = unset_with(SettingValues::default().with(Setting::ValueBytesMax, 4096)).unwrap_err();
    assert!(refusal.contains("cluster.value_bytes_max is 8MiB"), "{refusal}");
    unset_with(SettingValues::default()).unwrap();
}

#[test]
fn a_node_that_ignores_the_timeouts_of_the_cluster_keeps_those_of_its_file() {
    let mut world = World::with_settings(SettingValues::default());
    set(&mut world, Setting::ElectionTimeout, 300).unwrap();
    let (now, stored) = (world.now, world.nodes[0].settings.clone());
    let file = FileSettings { ignores_cluster_timeouts: true, ..FileSettings::default() };
    world.adjust(0, |driver| driver.with_settings(now, file, stored));
    assert_eq!(world.nodes[0].driver.core().timing().election_timeout, SECOND);
}

#[test]
fn leadership_returns_to_the_highest_priority_and_the_lowest_leads_if_it_must() {
    let mut world = World::with_settings(SettingValues::default());
    let first = world.elect();
    let (preferred, avoided) = ((first + 1) % 3, (first + 2) % 3);
    change(&mut world, SettingsEdit::Priority(id(preferred), 100)).unwrap();
    change(&mut world, SettingsEdit::Priority(id(avoided), 0)).unwrap();
    probe(&mut world, 10 * SECOND, None);
    assert_eq!(world.leader(), Some(preferred));

    // The other two voters cannot lead: one is cut off, and one has a slow disk.
    let _transferred = world.transfer(preferred, Some(id(avoided).0));
    world.settle();
    world.cut_off.insert(preferred);
    world.nodes[first]
        .driver
        .handle(world.now, Input::Symptoms(Box::new(Symptoms { sync_time: SECOND, ..Symptoms::default() })));
    probe(&mut world, 30 * SECOND, None);
    assert_eq!(world.leader(), Some(avoided));

    world.cut_off.clear();
    probe(&mut world, 4 * SECOND, None);
    assert_eq!(world.leader(), Some(avoided), "a voter must be fit for a while");
    probe(&mut world, 9 * SECOND, None);
    let term = world.nodes[preferred].driver.status().term;
    probe(&mut world, 30 * SECOND, None);
    assert_eq!((world.leader(), world.nodes[preferred].driver.status().term), (Some(preferred), term));
}

#[test]
fn a_handover_avoids_a_distant_voter_unless_it_has_a_higher_priority() {
    for (offset, has_priority) in [(1, false), (2, false), (1, true)] {
        let mut world = World::with_settings(SettingValues::default());
        let leader = world.elect();
        let (distant, close) = ((leader + offset) % 3, (leader + 3 - offset) % 3);
        probe(&mut world, 6 * SECOND, Some(distant));
        if has_priority {
            change(&mut world, SettingsEdit::Priority(id(distant), 60)).unwrap();
        }
        let outcome = world.transfer(leader, None);
        world.settle();
        assert_eq!(outcome.try_recv().unwrap(), Ok(id(if has_priority { distant } else { close })));
    }
}

#[test]
fn a_preferred_voter_that_hangs_stops_writes_only_briefly() {
    let mut world = World::with_settings(SettingValues::default());
    let leader = world.elect();
    let preferred = (leader + 1) % 3;
    set(&mut world, Setting::ElectionTimeout, 20_000).unwrap();
    probe(&mut world, 12 * SECOND, None);
    change(&mut world, SettingsEdit::Priority(id(preferred), 100)).unwrap();
    world.cut_off.insert(preferred);
    let is_refused = |_: &u32| {
        probe(&mut world, SECOND / 10, None);
        let written = world.write(leader, "k");
        world.settle();
        written.try_recv().unwrap().is_err()
    };
    let refused_tenths = (0..100).filter(is_refused).count();
    assert!((1..=16).contains(&refused_tenths), "writes were refused for {refused_tenths} tenths of a second");
}

#[test]
fn a_handover_goes_to_another_voter_if_the_preferred_voter_hangs() {
    for silence in [Duration::ZERO, SECOND] {
        let mut world = World::with_settings(SettingValues::default());
        let leader = world.elect();
        let (hanging, other) = ((leader + 1) % 3, (leader + 2) % 3);
        set(&mut world, Setting::ElectionTimeout, 20_000).unwrap();
        change(&mut world, SettingsEdit::Priority(id(other), 0)).unwrap();
        world.cut_off.insert(hanging);
        world.pass(silence);
        let outcome = world.transfer(leader, None);
        world.pass(if silence.is_zero() { 2 * SECOND } else { SECOND / 10 });
        assert_eq!(outcome.try_recv().unwrap(), Ok(id(other)));
    }
}
