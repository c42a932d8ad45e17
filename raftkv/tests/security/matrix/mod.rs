//! Sends every operation, through every API that offers it, as every kind of caller, to nodes in
//! every condition, and compares the outcomes with `expected.txt`.
//!
//! | file | contents |
//! |---|---|
//! | `cases` | the requests of each operation |
//! | `fixture` | the cluster, and how its nodes get into their conditions |
//! | `native`, `web` | sending a request over QUIC or HTTP |
//! | `outcome` | the classes of responses |
//! | `revoked` | callers who were just revoked, at nodes that lag or have replaced another |
//! | `expected` | reading `expected.txt` |
//!
//! To compare two versions word for word, set `MATRIX_SERVER` to the path of a server program, and
//! `MATRIX_RECORD` to a file that receives all responses.

mod cases;
mod expected;
mod fixture;
mod native;
mod outcome;
mod revoked;
mod web;

use crate::common::eventually;
use cases::{Case, Message};
use expected::Expected;
use fixture::{Caller, Condition, Fixture};
use futures_util::future::join_all;
use native::NativeClient;
use outcome::{Class, Outcome};
use replica::gate::Operation;
use std::collections::BTreeMap;
use std::time::Duration;
use tokio::sync::Semaphore;
use tokio::time::{sleep, timeout};
use web::WebClient;

/// How long a request may take. A node without a leader holds a request for up to 7 seconds.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(30);
/// The interval between the starts of concurrent cases. A single burst would make handshakes time out.
const PACE: Duration = Duration::from_millis(10);
/// The operations that share a small limit on concurrent requests.
const COSTLY: [Operation; 6] = [
    Operation::ShowLog,
    Operation::FollowLog,
    Operation::Times,
    Operation::Metrics,
    Operation::ReadAudit,
    Operation::Diagnose,
];
/// How many requests for those operations a caller has in progress at one node.
const COSTLY_REQUESTS_MAX: usize = 6;

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow: make test-all"]
async fn every_operation_has_its_expected_outcome_for_every_caller_at_every_node() {
    let cases = cases::all();
    let mut fixture = Fixture::start().await;
    let mut cells = send_with_leader(&fixture, &cases).await;
    fixture.lose_majority().await;
    cells.extend(send_without_leader(&fixture, &cases).await);
    fixture.assert_no_leader().await;
    if let Some(path) = std::env::var_os("MATRIX_RECORD") {
        let line = |it: &Cell| format!("{} | {:?} {:?} | {}\n", it.case, it.condition, it.caller, it.outcome);
        let mut lines: Vec<_> = cells.iter().map(line).collect();
        lines.sort();
        std::fs::write(path, lines.concat()).unwrap();
    }
    let mismatches = mismatches(&cells);
    assert!(mismatches.is_empty(), "these outcomes differ from expected.txt:\n{mismatches}");
}

#[test]
fn every_line_of_the_expected_results_applies_to_a_request() {
    assert_eq!(Expected::load().unused_lines(&cases::all()), [""; 0]);
}

#[test]
fn every_etcd_method_is_sent() {
    let cases = cases::all();
    for method in web::etcd_methods() {
        let is_sent = |case: &Case| matches!(&case.message, Message::Web(web::Message::Grpc(it, _)) if *it == method);
        assert!(cases.iter().any(is_sent), "no case calls {}", method.full_name());
    }
}

#[test]
fn every_http_route_is_sent() {
    let cases = cases::all();
    let openapi: serde_json::Value = serde_json::from_str(include_str!("../../../src/api/http/openapi.json")).unwrap();
    for (template, methods) in openapi["paths"].as_object().unwrap() {
        for method in methods.as_object().unwrap().keys().filter(|key| *key != "parameters") {
            let route = format!("{} {template}", method.to_uppercase());
            let is_sent = |case: &Case| {
                let Message::Web(web::Message::Http(line, _)) = &case.message else { return false };
                let sent = line.split('?').next().unwrap();
                route.split_once('{').map_or(sent == route, |(prefix, _)| sent.starts_with(prefix))
            };
            assert!(cases.iter().any(is_sent), "no case sends {route}");
        }
    }
}

/// The outcome of one request of one caller at one node.
struct Cell<'a> {
    case: &'a Case,
    condition: Condition,
    caller: Caller,
    outcome: Outcome,
}

/// The connections of one caller to one node.
struct Client<'a> {
    fixture: &'a Fixture,
    condition: Condition,
    caller: Caller,
    native: NativeClient<'a>,
    web: WebClient<'a>,
    costly: Semaphore,
}

impl<'a> Client<'a> {
    async fn connect(fixture: &'a Fixture, condition: Condition, caller: Caller) -> Client<'a> {
        let native = NativeClient::connect(fixture, fixture.node(condition), caller).await;
        let web = WebClient::connect(fixture, fixture.node(condition), caller).await;
        Client { fixture, condition, caller, native, web, costly: Semaphore::new(COSTLY_REQUESTS_MAX) }
    }

    async fn connect_all(fixture: &'a Fixture, conditions: &[Condition]) -> Vec<Client<'a>> {
        let mut clients = Vec::new();
        for &condition in conditions {
            for caller in Caller::ALL {
                clients.push(Client::connect(fixture, condition, caller).await);
            }
        }
        clients
    }

    /// Returns `None` if the API has no way to present the caller's credential.
    async fn send<'c>(&self, case: &'c Case) -> Option<Cell<'c>> {
        let _permit = if COSTLY.contains(&case.operation) { self.costly.acquire().await.ok() } else { None };
        let response = async {
            let outcome = self.attempt(&case.message).await?;
            if outcome.class != Class::Broken {
                return Some(outcome);
            }
            // A QUIC connection ends if a busy machine stalls either side for a few seconds.
            Box::pin(Client::connect(self.fixture, self.condition, self.caller)).await.attempt(&case.message).await
        };
        let outcome =
            timeout(RESPONSE_TIMEOUT, response).await.unwrap_or_else(|_| Some(Outcome::broken("no response")))?;
        Some(Cell { case, condition: self.condition, caller: self.caller, outcome })
    }

    async fn attempt(&self, message: &Message) -> Option<Outcome> {
        match message {
            Message::Native(message) => self.native.send(message).await,
            Message::Enrol => Some(self.native.enrol().await),
            Message::Web(message) => self.web.send(message).await,
        }
    }
}

/// Sends one request at a time, because the effects of some requests must be undone.
async fn send_with_leader<'a>(fixture: &Fixture, cases: &'a [Case]) -> Vec<Cell<'a>> {
    let clients = Client::connect_all(fixture, &[Condition::Leader, Condition::Follower]).await;
    let mut cells = Vec::new();
    for case in cases {
        for client in &clients {
            let Some(mut cell) = client.send(case).await else { continue };
            // On a busy machine, a node may rightly report for a while that its disk is slow.
            if case.operation == Operation::Probe && cell.outcome.class == Class::Unavailable {
                let recovered = async || client.send(case).await.filter(|it| it.outcome.class != Class::Unavailable);
                cell = eventually(&case.to_string(), recovered).await;
            }
            if cell.outcome.class == Class::Served {
                fixture.undo(case.operation).await;
            }
            cells.push(cell);
        }
    }
    cells
}

/// Sends the requests concurrently, because many of them wait for a leader.
async fn send_without_leader<'a>(fixture: &Fixture, cases: &'a [Case]) -> Vec<Cell<'a>> {
    let clients = Client::connect_all(fixture, &Condition::WITHOUT_LEADER).await;
    let requests = cases.iter().zip(0..).map(async |(case, position)| {
        sleep(PACE * position).await;
        join_all(clients.iter().map(|client| client.send(case))).await
    });
    join_all(requests).await.into_iter().flatten().flatten().collect()
}

/// Describes the unexpected outcomes, grouped by request.
fn mismatches(cells: &[Cell]) -> String {
    let expected = Expected::load();
    let mut groups = BTreeMap::<String, Vec<String>>::new();
    for Cell { case, condition, caller, outcome } in cells {
        let class = expected.class(case, *condition, *caller);
        if class != outcome.class {
            let mismatch = format!("{case}: expected {class:?}, got {outcome}");
            groups.entry(mismatch).or_default().push(format!("{caller:?} at {condition:?}"));
        }
    }
    let lines: Vec<_> =
        groups.iter().map(|(mismatch, cells)| format!("{mismatch}\n    {}", cells.join(", "))).collect();
    lines.join("\n")
}
