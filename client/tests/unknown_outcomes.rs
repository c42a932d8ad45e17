//! Tests the changes that are repeated without a session. A rejected repetition says nothing about an
//! earlier attempt.

use crate::common::{Answer, Cluster, DEADLINE, Script};
use client::{Client, Error};
use protocol::Response;
use protocol::proto::client as wire;
use protocol::proto::control::request::Kind;
use protocol::proto::control::{Empty, Revocation};
use protocol::proto::operations::{self, LogLevel, LogLevelChange};
use raftkv_client as client;
use std::time::Duration;
use wire::ErrorCode;

fn leader(answers: impl IntoIterator<Item = Answer>, timeout: Duration) -> (Cluster, Client) {
    let script = Script::of(answers);
    let members = vec![wire::Member { id: 1, ..wire::Member::default() }];
    *script.status.lock().unwrap() = wire::StatusReply { node: 1, leader: 1, members, ..Default::default() };
    let mut cluster = Cluster::new("main");
    let (address, _) = cluster.start(script);
    let client = cluster.client(&[&address], timeout);
    (cluster, client)
}

fn compacted(revision: u64) -> Answer {
    let code = ErrorCode::Compacted.into();
    Answer::Reply(Response::Error(wire::Error { code, compacted: Some(revision), ..wire::Error::default() }))
}

/// The response of a released node to a control request.
fn leadership_lost() -> Answer {
    let message = "the outcome is unknown: leadership was lost before the write was committed";
    Answer::Reply(Response::error(ErrorCode::Unavailable, message))
}

fn revoke() -> Kind {
    Kind::Revoke(Revocation::default())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_repeated_compaction_succeeds_if_its_history_is_gone() {
    let (_cluster, client) = leader([Answer::Drop, compacted(5), Answer::Drop, compacted(8), compacted(8)], DEADLINE);
    assert_eq!(client.compact(5).await, Ok(5));
    assert_eq!(client.compact(6).await, Ok(8));
    assert!(matches!(client.compact(7).await, Err(Error::CompactedRevision { .. })));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_rejected_repetition_leaves_the_outcome_of_a_compaction_unknown() {
    for code in [ErrorCode::Compacted, ErrorCode::FutureRevision, ErrorCode::Permission] {
        let (_cluster, client) = leader([Answer::Drop, Answer::Error(code)], DEADLINE);
        let error = client.compact(5).await.unwrap_err();
        assert!(!error.is_certainly_not_applied(), "{error:?}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_rejected_repetition_leaves_the_outcome_of_a_control_request_unknown() {
    for first in [leadership_lost(), Answer::Drop, Answer::Error(ErrorCode::Timeout)] {
        let answers = [first, Answer::Error(ErrorCode::Unavailable), Answer::Error(ErrorCode::Permission)];
        let (_cluster, client) = leader(answers, DEADLINE);
        let error = client.control(revoke()).await.unwrap_err();
        assert!(!error.is_certainly_not_applied(), "{error:?}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_control_request_is_repeated_until_it_succeeds() {
    let (_cluster, client) = leader([leadership_lost(), Answer::Drop], DEADLINE);
    client.control(revoke()).await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn rejections_and_lost_reads_leave_no_doubt() {
    for (first, kind) in [(Answer::Error(ErrorCode::Unavailable), revoke()), (Answer::Drop, Kind::Show(Empty {}))] {
        let (_cluster, client) = leader([first, Answer::Error(ErrorCode::Permission)], DEADLINE);
        assert!(matches!(client.control(kind).await, Err(Error::Permission { .. })));
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_change_without_a_response_has_an_unknown_outcome() {
    let (_cluster, client) = leader([Answer::Keep, Answer::Keep, Answer::Keep], Duration::from_secs(3));
    // A change of the log level is not repeated, so it must not depend on how long connecting takes.
    client.status().await.unwrap();
    let address = client.configured_endpoints().remove(0);
    let level = operations::request::Kind::LogLevel(LogLevelChange { filter: Some("debug".into()), duration_ms: 1 });
    let (revoked, audited, logged) =
        tokio::join!(client.control(revoke()), client.set_auditing(None), client.operate::<LogLevel>(&address, level));
    for error in [revoked.unwrap_err(), audited.unwrap_err(), logged.unwrap_err()] {
        assert!(!error.is_certainly_not_applied(), "{error:?}");
    }
}
