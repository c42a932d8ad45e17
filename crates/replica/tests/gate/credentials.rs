//! Whose permissions a request has, and for how long.

use super::node::{Leader, Node};
use super::{caller, code, put, user};
use pki::token::{TokenRow, record_of};
use protocol::proto::client::{self as wire, ErrorCode};
use raft::NodeId;
use raftkv_replica::gate::{Api, Caller, Operation, Principal};
use raftkv_replica::serving::access::Permissions;
use raftkv_replica::serving::refusal::Refusal;
use std::future::ready;
use std::time::Duration;
use storage::payload::{Command, RecordChange};

const MINUTE_MS: u64 = 60_000;

#[test]
fn a_forwarded_request_keeps_its_caller() {
    let node = Node::new();
    for api in [Api::Native, Api::Maintenance] {
        let forwarded = |name: &str| node.gate.on_behalf_of(member(3, api), Some(name), &[]).unwrap();
        assert_eq!(code(node.enter(forwarded("guest"), Operation::RaiseAlarm)), Some(ErrorCode::Permission));
        assert_eq!(code(node.call(&forwarded("guest"), put())), Some(ErrorCode::Permission));
        assert_eq!(
            node.enter(forwarded("admin"), Operation::RaiseAlarm).unwrap().permissions(),
            Permissions::of_user("admin")
        );
        assert_eq!(code(node.call(&forwarded("admin"), put())), None);
        assert_eq!(code(node.enter(forwarded(""), Operation::RaiseAlarm)), Some(ErrorCode::Unavailable));
    }
}

#[test]
fn a_forwarded_request_keeps_its_credential() {
    let node = Node::new();
    let credential = node.commit_revocation(Api::Grpc).credential;
    let forwarded = |credential: &[u8]| node.gate.on_behalf_of(member(3, Api::Native), Some("admin"), credential);
    let caller = forwarded(credential.bytes()).unwrap();
    assert!(matches!(node.enter(caller, Operation::RaiseAlarm), Err(Refusal::Revoked(_))));
    assert_eq!(code(forwarded(&credential.bytes()[..3])), Some(ErrorCode::Invalid));
}

#[test]
fn only_a_member_can_speak_for_somebody_else() {
    let node = Node::new();
    for sender in [user("guest", Api::Maintenance), member(9, Api::Maintenance)] {
        let claimed = node.gate.on_behalf_of(sender.clone(), Some("admin"), &[]).unwrap();
        assert_eq!(code(node.enter(claimed, Operation::RaiseAlarm)), Some(ErrorCode::Permission), "{sender:?}");
    }
}

#[test]
fn a_member_has_root_rights_only_for_its_own_maintenance() {
    let node = Node::new();
    let without_user = |api| node.gate.on_behalf_of(member(3, api), None, &[]).unwrap();
    assert_eq!(code(node.enter(without_user(Api::Maintenance), Operation::RaiseAlarm)), None);
    for api in [Api::Native, Api::Forwarded] {
        // The member may not have known of access control yet, so its client is told to retry.
        assert_eq!(code(node.enter(without_user(api), Operation::Compact)), Some(ErrorCode::Unavailable));
        assert_eq!(code(node.call(&without_user(api), put())), Some(ErrorCode::Unavailable));
    }
}

#[test]
fn a_stream_ends_when_its_caller_loses_the_permission() {
    let keys = wire::KeyRange { start: "a".into(), end: Some("b".into()) };
    for (operation, keys) in [(Operation::OpenSnapshot, None), (Operation::Observe, Some(&keys))] {
        let node = Node::new();
        let ticket = node.enter(user("admin", Api::Grpc), operation).unwrap();
        assert_eq!(ticket.check(keys), Ok(()));
        node.commit_user("admin", &[]);
        node.catch_up();
        assert_eq!(code(ticket.check(keys)), Some(ErrorCode::Permission), "{operation:?}");
    }
}

#[test]
fn the_metrics_token_reads_only_monitoring() {
    use Operation::{DeniedStream, Enrol, Events, HealthCheck, LogIn, Metrics, Probe, Report, Status};
    let node = Node::new();
    // The name of this token must not give it the roles of the user with that name.
    let token = commit_token(&node, "admin", TokenRow::for_metrics);
    let monitor = caller(node.run(node.gate.bearer(&token, Metrics)).unwrap().0, Api::Http);
    for operation in Operation::ALL {
        let is_monitoring = [Status, Report, Metrics, Events].contains(operation);
        let is_public = [Probe, HealthCheck, Enrol, LogIn, DeniedStream].contains(operation);
        let expected = (!is_monitoring && !is_public).then_some(ErrorCode::Permission);
        assert_eq!(code(node.enter(monitor.clone(), *operation)), expected, "{operation:?}");
    }
    assert_eq!(code(node.call(&monitor, put())), Some(ErrorCode::Permission));
}

#[test]
fn a_fresh_token_works_at_a_member_that_is_behind() {
    let node = Node::new();
    let bearer = |token: &str| node.run(node.gate.bearer(token, Operation::Get));
    let token = commit_token(&node, "guest", |row| row);
    node.script().leader = Leader::Unknown;
    assert!(bearer(&token).unwrap_err().is_transient(), "the token may exist");
    node.script().leader = Leader::Confirms;
    assert!(matches!(bearer(&token), Ok((Principal::User(name), _)) if &*name == "guest"));
    let foreign = commit_token(&Node::new(), "guest", |row| row);
    assert!(matches!(bearer(&foreign), Err(Refusal::Unauthenticated(_))));
}

#[test]
fn a_token_expires_even_if_its_row_remains() {
    let expiring: [fn(TokenRow) -> TokenRow; 2] =
        [|row| TokenRow { expires: 60, ..row }, |row| TokenRow { expires: 60, ..row.for_metrics() }];
    for restrict in expiring {
        let node = Node::new();
        let token = commit_token(&node, "guest", restrict);
        node.script().wall_clock_ms = MINUTE_MS;
        assert!(node.run(node.gate.bearer(&token, Operation::Metrics)).is_ok());
        node.script().wall_clock_ms = MINUTE_MS + 1000;
        let refusal = node.run(node.gate.bearer(&token, Operation::Metrics));
        assert!(matches!(refusal, Err(Refusal::Unauthenticated(why)) if why.contains("expired")));
    }
}

#[test]
fn a_fresh_login_works_at_a_member_that_is_behind() {
    let issuer = Node::new();
    issuer.commit_user("new", &[]);
    issuer.catch_up();
    let token = issuer.login_token("new");
    let node = Node::new();
    assert_eq!(login(&node, &token, [Some(0); 3]), Err(Refusal::InvalidLogin));
    node.commit_user("new", &[]);
    assert_eq!(login(&node, &token, [Some(0); 3]), Ok(Some(("new".to_owned(), 0))));
}

#[test]
fn a_state_that_has_gone_back_judges_no_login() {
    let token = Node::new().login_token("guest");
    assert_eq!(login(&Node::crashed(Leader::Unknown), &token, [Some(0); 3]), Err(Refusal::Recovering));
}

#[test]
fn a_login_works_while_it_is_valid_on_the_clock_of_any_member() {
    let node = Node::new();
    let token = node.login_token("guest");
    for minutes in
        [[Some(1), None, None], [Some(6), Some(1), Some(6)], [Some(6), Some(6), Some(1)], [Some(6), None, Some(1)]]
    {
        assert_eq!(login(&node, &token, minutes), Ok(Some(("guest".to_owned(), MINUTE_MS))), "{minutes:?}");
    }
    for minutes in [[Some(6), Some(5), Some(7)], [Some(6), None, None]] {
        assert_eq!(login(&node, &token, minutes), Err(Refusal::InvalidLogin), "{minutes:?}");
    }
}

fn member(id: u64, api: Api) -> Caller {
    caller(Principal::Member(NodeId(id)), api)
}

/// Creates a token at another member.
fn commit_token(node: &Node, name: &str, restrict: fn(TokenRow) -> TokenRow) -> String {
    let (id, token, row) = TokenRow::create(name.to_owned(), Duration::from_secs(60));
    let row = serde_json::to_vec(&restrict(row)).unwrap();
    let change = RecordChange { name: &record_of(&id), value: Some(&row), expected: None, ttl_ms: None };
    node.commit(&Command::ChangeRecord(change));
    token
}

/// Checks a login while the members' clocks show these minutes. `None` stands for an unreachable member.
fn login(node: &Node, token: &str, minutes: [Option<u64>; 3]) -> Result<Option<(String, u64)>, Refusal> {
    let clock_ms = |id: u64| minutes[id as usize - 1].map(|minutes| minutes * MINUTE_MS);
    node.run(node.gate.login(token, Operation::Get, clock_ms(1).unwrap(), |member| ready(clock_ms(member.id))))
        .map(|login| login.map(|login| (login.user, login.valid_at_ms)))
}
