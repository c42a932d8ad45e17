//! Rates, slots and the memory for responses.

use super::node::{Leader, Node};
use super::{APIS, caller, code, get, put, user};
use protocol::Request;
use protocol::proto::client::{self as wire, ErrorCode};
use raft::NodeId;
use raftkv_replica::gate::{Api, Intent, Operation, Permission, Principal, RateClass, Slot};
use raftkv_replica::serving::refusal::Refusal;
use std::mem::take;
use std::time::Duration;

#[test]
fn every_operation_that_is_not_free_is_charged_once() {
    let node = Node::new();
    for operation in Operation::ALL {
        let ticket = node.enter(caller(Principal::Member(NodeId(3)), Api::Maintenance), *operation).unwrap();
        assert_eq!(take(&mut node.script().records), 1, "{operation:?}");
        if operation.row().rate == RateClass::Free {
            assert_eq!(node.script().charges, 0, "{operation:?}");
            continue;
        }
        // Either the route pays or its part does.
        node.run(ticket.part(Intent::Get(&get()))).unwrap();
        assert_eq!(take(&mut node.script().charges), 1, "{operation:?}");
        node.script().records = 0;
    }
}

#[test]
fn inspections_and_maintenance_are_limited_by_the_rate() {
    use Operation::{Diagnose, FollowLog, LogEnd, Metrics, OpenSnapshot, Purge, RaiseAlarm, ShowLog, Times};
    let node = Node::new();
    node.script().rate_exceeded_until = Duration::MAX;
    for operation in [ShowLog, Times, Metrics, LogEnd, Diagnose, FollowLog, OpenSnapshot, Purge, RaiseAlarm] {
        assert!(matches!(node.enter(user("admin", Api::Http), operation), Err(Refusal::Quota(_))), "{operation:?}");
    }
}

#[test]
fn a_native_call_is_charged_once_whether_or_not_it_waits() {
    let admin = user("admin", Api::Native);
    for start in [Node::new, || Node::crashed(Leader::Confirms)] {
        let node = start();
        node.call(&admin, Request::Get(get())).unwrap();
        assert_eq!(node.script().charges, 1);
        assert_eq!(node.script().records, 1);

        let node = start();
        assert!(node.call_batch(&admin, vec![get(); 3]).iter().all(Result::is_ok));
        assert_eq!(node.script().charges, 3);
        assert_eq!(node.script().records, 3);
    }
}

#[test]
fn a_put_pays_under_the_ticket_of_its_route_once_it_has_been_read() {
    let node = Node::new();
    node.script().rate_exceeded_until = Duration::MAX;
    let ticket = node.enter(user("admin", Api::Grpc), Operation::Put).unwrap();
    assert!(matches!(node.run(ticket.begin(&put())), Err(Refusal::Quota(_))));
    assert!(!ticket.may_have_written());
    node.script().rate_exceeded_until = Duration::ZERO;
    node.run(ticket.begin(&put())).unwrap();
    assert!(ticket.may_have_written());
    assert_eq!(node.script().charges, 1);
}

#[test]
fn the_ticket_of_a_route_admits_no_other_operation_and_no_write_before_a_leader_is_heard() {
    let node = Node::new();
    let ticket = node.enter(user("guest", Api::Grpc), Operation::Put).unwrap();
    assert_eq!(code(node.run(ticket.begin(&Request::Compact(Default::default())))), Some(ErrorCode::Permission));
    node.script().has_just_started = true;
    node.script().leader = Leader::Unknown;
    assert_eq!(code(node.run(ticket.begin(&put()))), Some(ErrorCode::NotLeader));
}

#[test]
fn the_rate_does_not_interrupt_a_request_that_has_written() {
    let node = Node::new();
    let lock = node.enter(user("admin", Api::EtcdJson), Operation::Coordinate).unwrap();
    node.run(lock.part(Intent::Request(&put()))).unwrap();
    node.script().rate_exceeded_until = Duration::MAX;
    node.run(lock.part(Intent::Get(&get()))).unwrap();
    assert_eq!(node.script().charges, 1);
}

#[test]
fn an_exceeded_rate_refuses_a_put_without_effect_and_admits_a_release() {
    let node = Node::new();
    let admin = user("admin", Api::Native);
    let before = node.call(&admin, Request::Get(get())).unwrap();
    node.script().rate_exceeded_until = Duration::MAX;
    assert!(matches!(node.call(&admin, put()), Err(Refusal::Quota(_))));
    for release in [Request::Delete(Default::default()), Request::LeaseRevoke(Default::default())] {
        node.run(node.gate.enter(admin.clone(), Intent::Request(&release))).unwrap();
    }
    node.script().rate_exceeded_until = Duration::ZERO;
    assert_eq!(node.call(&admin, Request::Get(get())), Ok(before));
}

#[test]
fn only_grpc_and_maintenance_callers_wait_for_the_rate() {
    for api in APIS {
        let node = Node::new();
        let watch = || node.run(node.gate.enter(user("admin", api), Intent::Watch(&Default::default()))).err();
        let waits = matches!(api, Api::Grpc | Api::Maintenance);
        node.script().rate_exceeded_until = Duration::from_millis(500);
        assert_eq!(watch().is_none(), waits, "{api:?}");
        assert_eq!(node.script().now > Duration::ZERO, waits, "{api:?}");
        assert_eq!(node.script().charges, usize::from(waits), "{api:?}");
        node.script().rate_exceeded_until = Duration::MAX;
        assert!(matches!(watch(), Some(Refusal::Quota(_))), "{api:?}: the wait is bounded");
    }
}

#[test]
fn a_ticket_holds_its_slot_until_it_is_dropped() {
    for operation in Operation::ALL.iter().filter(|it| it.row().slot != Slot::Nothing) {
        let node = Node::new();
        let enter = || {
            let route = node.enter(user("admin", Api::Http), *operation)?;
            // A watch takes its slot when its request has been read.
            let part =
                (*operation == Operation::Watch).then(|| node.run(route.part(Intent::Watch(&Default::default()))));
            part.transpose().map(|part| (route, part))
        };
        let tickets = enter().unwrap();
        assert_eq!(node.slots(), 1, "{operation:?}");
        drop(tickets);
        if operation.row().permission == Permission::Root {
            assert!(node.enter(user("guest", Api::Http), *operation).is_err());
        }
        assert_eq!(node.slots(), 0, "{operation:?}");
        let _all = node.take_all_slots();
        assert!(matches!(enter(), Err(Refusal::Busy(_) | Refusal::ShareUsedUp(_))), "{operation:?}");
    }
}

/// `Gate::call` reserves no slot, so it would ignore a resource in such a row.
#[test]
fn no_native_request_has_a_resource() {
    use wire::access_change_request::Change;
    use wire::operation::Kind;
    macro_rules! empty {
        ($type:ident: $($variant:ident)*) => { [$($type::$variant(Default::default())),*] };
    }
    let plain = empty!(Request: Put Delete Get Status MemberChange NodeConfig LeaderTransfer Transaction Compact
        LeaseGrant LeaseKeepAlive LeaseRevoke LeaseShow LeaseList SessionOpen SessionClose AccessShow AccessChange);
    let changes = empty!(Change: AddUser DeleteUser SetPassword GrantRole RevokeRole AddRole DeleteRole
        GrantPermission RevokePermission Enable Disable);
    let changes =
        changes.map(|it| Request::AccessChange(wire::AccessChangeRequest { change: Some(it), session: None }));
    let transactions = empty!(Kind: Put Delete).map(|kind| {
        let transaction =
            wire::Transaction { success: vec![wire::Operation { kind: Some(kind) }], ..Default::default() };
        Request::Transaction(wire::TransactionRequest { transaction: Some(transaction), ..Default::default() })
    });
    for request in plain.iter().chain(&changes).chain(&transactions) {
        assert_eq!(Intent::Request(request).row().slot, Slot::Nothing, "{request:?}");
    }
}

#[test]
fn a_response_that_is_lost_after_a_write_does_not_invite_a_retry() {
    let node = Node::new();
    let ticket = node.enter(user("admin", Api::EtcdJson), Operation::Coordinate).unwrap();
    node.run(ticket.part(Intent::Get(&get()))).unwrap();
    node.script().rate_exceeded_until = Duration::MAX;
    assert!(node.run(ticket.part(Intent::Request(&put()))).is_err());
    assert!(ticket.lose_response().is_transient(), "neither a read nor a refused write has changed anything");

    node.script().rate_exceeded_until = Duration::ZERO;
    node.run(ticket.part(Intent::Request(&put()))).unwrap();
    node.run(ticket.part(Intent::Get(&get()))).unwrap();
    assert_eq!(ticket.lose_response(), Refusal::ResponseLost);
    assert_eq!(ticket.lose_response().code(), ErrorCode::OutcomeUnknown);
}
