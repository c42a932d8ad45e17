//! How current a state must be before it decides. The lists of operations do not come from the gate's
//! table, so that a wrong row is noticed.

use super::node::{Leader, Node};
use super::{APIS, caller, code, get, put, user};
use protocol::proto::client::ErrorCode;
use raftkv_replica::gate::Operation::{self, *};
use raftkv_replica::gate::{Api, CALL_TIMEOUT, Principal};
use raftkv_replica::serving::refusal::Refusal;
use std::time::Duration;

/// Operations that need root and a leader.
const CURRENT: [Operation; 6] = [RaiseAlarm, OpenSnapshot, Compact, Purge, ChangeMembers, FollowLog];
/// Operations that need root, and must work during an outage.
const RECENT: [Operation; 4] = [OpenStaleSnapshot, LogLevel, Diagnose, Inspect];

fn through_all_apis(operations: &[&[Operation]]) -> Vec<(Operation, Api)> {
    operations.concat().into_iter().flat_map(|operation| APIS.map(|api| (operation, api))).collect()
}

#[test]
fn a_state_that_has_gone_back_decides_nothing() {
    for leader in [Leader::Unknown, Leader::Refuses, Leader::FarAhead] {
        let node = Node::crashed(leader);
        assert!(!node.gate.is_guarded());
        for (operation, api) in through_all_apis(&[&CURRENT, &RECENT, &[TransferLeader, Get, Put, LogIn, AuthStatus]]) {
            let start = node.script().now;
            let refusal = node.enter(user("guest", api), operation).err();
            assert!(
                refusal.as_ref().is_some_and(Refusal::is_transient),
                "{leader:?} {operation:?} {api:?}: {refusal:?}"
            );
            assert!(node.script().now - start <= CALL_TIMEOUT, "{leader:?} {operation:?} {api:?}");
        }
        let guest = user("guest", Api::Native);
        assert!(node.call(&guest, put()).unwrap_err().is_transient());
        assert!(node.call_batch(&guest, vec![get()]).remove(0).unwrap_err().is_transient());
    }
}

#[test]
fn a_state_that_has_gone_back_decides_once_it_has_caught_up() {
    for (operation, api) in CURRENT.into_iter().chain(RECENT).flat_map(|it| [(it, Api::Maintenance), (it, Api::Grpc)]) {
        let enter = |name| code(Node::crashed(Leader::Confirms).enter(user(name, api), operation));
        assert_eq!(enter("guest"), Some(ErrorCode::Permission), "{operation:?} {api:?}");
        assert_eq!(enter("admin"), None, "{operation:?} {api:?}");
    }
    let unnamed = caller(Principal::Unnamed, Api::Http);
    assert_eq!(Node::crashed(Leader::Confirms).enter(unnamed, ShowLog).err(), Some(Refusal::NoCredential));
}

#[test]
fn probes_and_diagnosis_work_at_once_on_a_state_that_has_gone_back() {
    let node = Node::crashed(Leader::Unknown);
    for operation in [Probe, HealthCheck] {
        assert_eq!(node.enter(caller(Principal::Unnamed, Api::Http), operation).err(), None, "{operation:?}");
    }
    for operation in [Status, Report, Metrics, CheckLinks, LogEnd] {
        assert_eq!(node.enter(user("guest", Api::Maintenance), operation).err(), None, "{operation:?}");
    }
    assert_eq!(node.script().now, Duration::ZERO);
}

#[test]
fn etcd_status_is_refused_after_a_crash_until_the_node_has_caught_up() {
    let node = Node::crashed(Leader::Unknown);
    for (leader, refusal) in [
        (Leader::Unknown, Some(ErrorCode::NotLeader)),
        (Leader::FarAhead, Some(ErrorCode::Unavailable)),
        (Leader::Confirms, None),
        (Leader::Unknown, None),
    ] {
        node.script().leader = leader;
        assert_eq!(code(node.enter(user("admin", Api::Grpc), EtcdStatus)), refusal, "{leader:?}");
    }
}

#[test]
fn a_failed_catch_up_is_not_ignored() {
    for (operation, api) in through_all_apis(&[&CURRENT, &[LogIn, AuthStatus]]) {
        let node = Node::new();
        node.script().leader = Leader::Unknown;
        assert!(node.enter(user("admin", api), operation).is_err_and(|it| it.is_transient()), "{operation:?} {api:?}");
    }
}

#[test]
fn a_role_that_was_revoked_at_another_member_is_seen() {
    for (operation, api) in through_all_apis(&[&CURRENT, &RECENT]) {
        let node = Node::new();
        node.commit_user("admin", &[]);
        assert_eq!(
            code(node.enter(user("admin", api), operation)),
            Some(ErrorCode::Permission),
            "{operation:?} {api:?}"
        );
    }
}

#[test]
fn a_certificate_that_was_revoked_at_another_member_is_seen() {
    for (operation, api) in through_all_apis(&[&CURRENT, &RECENT]) {
        let node = Node::new();
        let refusal = node.enter(node.commit_revocation(api), operation).err();
        assert!(matches!(refusal, Some(Refusal::Revoked(_))), "{operation:?} {api:?}: {refusal:?}");
    }
}

#[test]
fn a_node_falls_back_to_its_own_state_only_without_a_leader() {
    for (operation, api) in through_all_apis(&[&RECENT]) {
        for leader in [Leader::Unknown, Leader::Refuses, Leader::FarAhead] {
            let node = Node::new();
            node.script().leader = leader;
            let refusal = (leader != Leader::Unknown).then_some(Refusal::Behind);
            assert_eq!(node.enter(user("admin", api), operation).err(), refusal, "{leader:?} {operation:?} {api:?}");
            assert!(node.script().now >= Duration::from_secs(3), "an election is not an outage");
            assert_eq!(code(node.enter(user("guest", api), operation)), Some(ErrorCode::Permission));
        }
    }
}

#[test]
fn a_denial_is_confirmed_so_that_a_fresh_role_works() {
    for (operation, api) in through_all_apis(&[&CURRENT, &RECENT, &[TransferLeader, ReadSnapshot]]) {
        let node = Node::new();
        node.commit_user("guest", &["root"]);
        assert_eq!(node.enter(user("guest", api), operation).err(), None, "{operation:?} {api:?}");
    }
}

#[test]
fn a_node_that_is_far_behind_refuses_in_time() {
    for (operation, api) in through_all_apis(&[&CURRENT]) {
        let node = Node::new();
        node.script().leader = Leader::FarAhead;
        assert!(node.enter(user("admin", api), operation).is_err_and(|it| it.is_transient()), "{operation:?} {api:?}");
        assert!(node.script().now < Duration::from_secs(8));
    }
    let node = Node::crashed(Leader::FarAhead);
    assert_eq!(node.enter(user("admin", Api::Grpc), RenewLease).err(), Some(Refusal::Behind));
    assert!(node.script().now < Duration::from_secs(1), "the lease must be renewed elsewhere in time");
}

#[test]
fn a_follower_forwards_no_change_for_a_credential_that_it_may_not_know_to_be_revoked() {
    for (operation, has_just_started) in [(GrantRole, false), (ChangeMembers, false), (Put, true)] {
        let node = Node::new();
        let revoked = node.commit_revocation(Api::Grpc);
        node.script().has_just_started = has_just_started;
        assert_eq!(code(node.enter(revoked, operation)), Some(ErrorCode::Permission), "{operation:?}");
    }
}
