//! Sends every operation as callers whose credentials were just revoked: root's certificate and the metrics token.
//!
//! Such a caller gets what a stranger gets. Only a node that has not learned of the revocation may still serve what it
//! would serve without a leader.

use super::expected::Expected;
use super::fixture::{Caller, Condition, Fixture};
use super::outcome::Class;
use super::{Cell, Client, Operation, PACE, cases};
use futures_util::future::join_all;
use std::time::Duration;
use tokio::time::sleep;

const CALLERS: [Caller; 2] = [Caller::Root, Caller::Metrics];
/// These conditions only select the nodes, which all have a leader here.
const LAGGING: Condition = Condition::Restarting;
const REPLACEMENT: Condition = Condition::Joining;

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow: make test-all"]
async fn a_revoked_caller_is_refused_by_every_node() {
    // An enrolment presents a token of its own.
    let cases: Vec<_> = cases::all().into_iter().filter(|case| case.operation != Operation::Enrol).collect();
    let mut fixture = Fixture::start().await;
    let connect = async |fixture, conditions: &[Condition]| {
        let mut clients = Client::connect_all(fixture, conditions).await;
        clients.retain(|client| CALLERS.contains(&client.caller));
        clients
    };
    let send = async |clients: &[Client<'_>], pace| {
        let requests = cases.iter().zip(0..).map(async |(case, position)| {
            sleep(pace * position).await;
            join_all(clients.iter().map(|client| client.send(case))).await
        });
        join_all(requests).await.into_iter().flatten().flatten().collect::<Vec<_>>()
    };

    let open = connect(&fixture, &[Condition::Leader, LAGGING]).await;
    fixture.node(LAGGING).pause().await;
    fixture.revoke();
    // All requests wait at the paused node, so they race with the entries that it has missed.
    let resume = async {
        sleep(PACE * 10).await;
        fixture.node(LAGGING).resume();
    };
    let (mut cells, ()) = tokio::join!(send(&open, Duration::ZERO), resume);
    drop(open);

    fixture.replace_member().await;
    cells.extend(send(&Client::connect_all(&fixture, &[REPLACEMENT]).await, PACE).await);

    let expected = Expected::load();
    let is_wrong = |cell: &&Cell| {
        let is_admitted = |class| matches!(class, Class::Served | Class::Partial | Class::Failed);
        let is_public = is_admitted(expected.class(cell.case, Condition::Leader, Caller::Stranger));
        let may_lag =
            || cell.condition == LAGGING && is_admitted(expected.class(cell.case, Condition::CutOff, cell.caller));
        CALLERS.contains(&cell.caller) && is_admitted(cell.outcome.class) && !is_public && !may_lag()
    };
    let describe = |it: &Cell| format!("{}: {:?} at {:?}: {}", it.case, it.caller, it.condition, it.outcome);
    assert_eq!(cells.iter().filter(is_wrong).map(describe).collect::<Vec<_>>(), [""; 0]);
    let is_served = |it: &&Cell| it.caller == Caller::User && it.case.operation == Operation::OpenSession;
    assert!(cells.iter().filter(is_served).any(|it| it.outcome.class == Class::Served), "the new node serves nobody");
}
