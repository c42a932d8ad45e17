//! Tests transactions, leases, locks and elections against nodes with scripted responses.
#![allow(clippy::wildcard_enum_match_arm, reason = "a test's node has something to say about few kinds of requests")]

use crate::common::{Answer, Cluster, DEADLINE, Decide, Jumps, SHORT, Script, header, success};
use client::{Compare, Election, Level, Lock, LockError, Operation, OperationOutcome, Put, Range, Scan, Transaction};
use client::{Error, LeaseLoss};
use protocol::proto::client as wire;
use protocol::{Request, Response};
use raftkv_client as client;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::time::{Duration, Instant};
use wire::ErrorCode;

/// Short enough for a test to wait for, and long enough that a busy machine keeps the lease alive.
const TTL: Duration = Duration::from_millis(900);
/// Too long for a test to wait for: it passes only when the clock jumps.
const MINUTE: Duration = Duration::from_secs(60);

fn pair(key: &str, create_revision: u64) -> wire::KeyValue {
    wire::KeyValue { key: key.to_owned().into(), value: "v".into(), create_revision, ..wire::KeyValue::default() }
}

fn found(kvs: Vec<wire::KeyValue>) -> wire::OperationOutcome {
    let count = kvs.len() as u64;
    let range = wire::RangeOutcome { kvs, count, more: false };
    wire::OperationOutcome { kind: Some(wire::operation_outcome::Kind::Range(range)) }
}

fn outcome(succeeded: bool, operations: Vec<wire::OperationOutcome>) -> Response {
    let outcome = Some(wire::TransactionOutcome { succeeded, operations });
    Response::Transaction(wire::TransactionReply { header: Some(header()), outcome })
}

fn kept_alive(ttl: Duration) -> Response {
    let ttl_ms = u64::try_from(ttl.as_millis()).unwrap();
    Response::LeaseKeepAlive(wire::LeaseKeepAliveReply { header: Some(header()), ttl_ms })
}

/// The response to a read of a queue that contains no etcd clients.
fn queue(mut ranges: Vec<wire::OperationOutcome>) -> Response {
    ranges.extend([found(Vec::new()), found(Vec::new())]);
    outcome(true, ranges)
}

/// Responds like the queue of a lock: accepts new waiters, and reports who is ahead of them.
fn line(ahead: impl Fn() -> Vec<wire::OperationOutcome> + Send + Sync + 'static) -> Decide {
    Box::new(move |request| match request {
        Request::LeaseKeepAlive(_) => kept_alive(Duration::from_secs(60)),
        Request::Transaction(transaction) if request.is_write() => {
            assert!(!transaction.transaction.as_ref().unwrap().compares.is_empty(), "a place is taken only once");
            outcome(
                true,
                vec![wire::OperationOutcome {
                    kind: Some(wire::operation_outcome::Kind::Put(wire::PutOutcome::default())),
                }],
            )
        }
        Request::Transaction(_) => queue(ahead()),
        other => success(other.clone()),
    })
}

/// The revocation need not be the last request, because it can overtake a request that the client
/// has abandoned.
fn assert_lease_revoked(script: &Script) {
    let seen = script.seen.lock().unwrap();
    assert!(seen.iter().any(|request| matches!(request, Request::LeaseRevoke(revoke) if revoke.id == 70)), "{seen:?}");
}

fn own() -> wire::OperationOutcome {
    // The script always grants lease 70 (hexadecimal 46), and its revision is always 7.
    found(vec![pair("backup/@0000000000000046", 7)])
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_transaction_says_which_way_it_went_and_what_each_operation_did() {
    use wire::operation_outcome::Kind;
    let of = |kind| wire::OperationOutcome { kind: Some(kind) };
    let inner = wire::TransactionOutcome { succeeded: false, operations: vec![found(vec![pair("n", 3)])] };
    let reply = outcome(
        true,
        vec![
            of(Kind::Put(wire::PutOutcome { previous: Some(pair("k", 2)) })),
            of(Kind::Delete(wire::DeleteOutcome { deleted: 4, previous: Vec::new() })),
            of(Kind::Transaction(inner)),
        ],
    );
    let mut cluster = Cluster::new("main");
    let (address, script) = cluster.start(Script::of([Answer::Reply(reply)]));
    let client = cluster.client(&[&address], DEADLINE);
    let transaction = Transaction::new().when(Compare::exists("k")).then(Operation::put(("k", "v")));
    let outcome = client.transaction(transaction).await.unwrap();
    assert_eq!((outcome.succeeded, outcome.revision, outcome.index), (true, 7, Some(9)));
    assert_eq!(outcome.operations[0].pairs()[0].create_revision, 2);
    assert_eq!(outcome.operations[1], OperationOutcome::Delete { deleted: 4, previous: Vec::new() });
    let OperationOutcome::Transaction { succeeded: false, operations } = &outcome.operations[2] else {
        panic!("{outcome:?}")
    };
    assert_eq!(operations[0].pairs()[0].key, "n");
    assert_eq!(script.numbers(), [(1, 1, 1)], "what can write comes in the session");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_transaction_that_only_reads_is_a_read() {
    let mut cluster = Cluster::new("main");
    let (address, script) = cluster.start(Script::of([Answer::Error(ErrorCode::Timeout)]));
    let client = cluster.client(&[&address], DEADLINE);
    let reads = Transaction::new().then(Operation::range(Scan::new(Range::all()))).level(Level::Lease);
    let outcome = client.transaction(reads).await.unwrap();
    assert_eq!((outcome.index, script.openings.load(Ordering::SeqCst)), (None, 0));
    assert_eq!(script.requests(), 2, "a read whose answer was lost goes again");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn keys_and_values_of_a_transaction_have_the_same_limits() {
    let mut cluster = Cluster::new("main");
    let (address, script) = cluster.start(Script { value_bytes_max: 8, ..Script::default() });
    let client = cluster.client(&[&address], DEADLINE);
    let inner = Transaction::new().then(Operation::put(Put::new("k", "123456789")));
    let error = client.transaction(Transaction::new().otherwise(Operation::transaction(inner))).await.unwrap_err();
    assert!(matches!(error, Error::TooLarge { limit: 8, .. }), "{error:?}");
    let compare = Transaction::new().when(Compare::value("k").equals("123456789")).then(Operation::put(("k", "v")));
    assert!(client.transaction(compare).await.is_err());
    assert_eq!(script.requests(), 0);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_lease_is_kept_alive_while_its_handle_is_there_and_no_longer() {
    let alive = Arc::new(AtomicU64::new(0));
    let counter = alive.clone();
    let decide: Decide = Box::new(move |request| match request {
        Request::LeaseKeepAlive(request) => {
            assert_eq!(request.id, 70);
            counter.fetch_add(1, Ordering::SeqCst);
            kept_alive(TTL)
        }
        other => success(other.clone()),
    });
    let mut cluster = Cluster::new("main");
    let (address, _) = cluster.start(Script { decide: Some(decide), ..Script::default() });
    let client = cluster.client(&[&address], DEADLINE);
    let began = Instant::now();
    let lease = client.grant_lease(TTL).await.unwrap();
    assert_eq!((lease.id(), lease.ttl()), (70, TTL));
    while alive.load(Ordering::SeqCst) < 4 {
        assert!(!lease.is_lost(), "lost after {:?}", began.elapsed());
        assert!(began.elapsed() < DEADLINE, "it is not kept alive");
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
    assert!(began.elapsed() > TTL, "four thirds of its time have passed");
    drop(lease);
    let then = alive.load(Ordering::SeqCst);
    tokio::time::sleep(TTL).await;
    assert!(alive.load(Ordering::SeqCst) <= then + 1, "one may have been under way");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_lease_whose_keep_alives_are_not_answered_is_lost_when_its_time_is_over() {
    let mut cluster = Cluster::new("main");
    let grant = wire::LeaseGrantReply { header: Some(header()), id: 70, ttl_ms: 900 };
    // If the grant is slow, the client renews the lease before it returns it.
    let script = Script {
        decide: Some(Box::new(|_| kept_alive(TTL))),
        ..Script::of([Answer::Reply(Response::LeaseGrant(grant))])
    };
    let (address, script) = cluster.start(script);
    let client = cluster.client(&[&address], DEADLINE);
    let began = Instant::now();
    let lease = client.grant_lease(TTL).await.unwrap();
    script.answers.lock().unwrap().extend((0..99).map(|_| Answer::Keep));
    let loss = tokio::time::timeout(DEADLINE, lease.lost()).await.unwrap();
    assert!(matches!(loss, LeaseLoss::NotKeptAlive { ttl: TTL, .. }), "{loss:?}");
    assert!(began.elapsed() >= TTL, "it was given up before its time");
    assert!(lease.is_lost() && lease.held_until().is_none());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_lease_that_the_cluster_has_ended_is_lost_at_once() {
    let decide: Decide = Box::new(|request| match request {
        Request::LeaseKeepAlive(_) => Response::error(ErrorCode::LeaseUnknown, "no lease 70"),
        other => success(other.clone()),
    });
    let mut cluster = Cluster::new("main");
    let (address, _) = cluster.start(Script { decide: Some(decide), ..Script::default() });
    let client = cluster.client(&[&address], DEADLINE);
    let lease = client.grant_lease(TTL).await.unwrap();
    let loss = tokio::time::timeout(DEADLINE, lease.lost()).await.unwrap();
    assert_eq!(loss, LeaseLoss::Ended { cause: "no lease 70".into() });
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_lease_counts_from_the_moment_at_which_it_was_asked_for() {
    let mut cluster = Cluster::new("main");
    let (address, script) = cluster.start(Script::of([Answer::Keep]));
    let client = cluster.client(&[&address], DEADLINE);
    let began = Instant::now();
    let granting = tokio::spawn(async move { client.grant_lease(Duration::from_secs(60)).await });
    let responder = loop {
        if let Some(responder) = script.kept.lock().unwrap().pop() {
            break responder;
        }
        tokio::task::yield_now().await;
    };
    let asked_before = Instant::now();
    // The response is delayed.
    tokio::time::sleep(Duration::from_millis(300)).await;
    responder.answer(Response::LeaseGrant(wire::LeaseGrantReply { header: Some(header()), id: 70, ttl_ms: 60_000 }));
    let lease = granting.await.unwrap().unwrap();
    let until = lease.held_until().unwrap();
    assert!(until >= began + Duration::from_secs(60) && until <= asked_before + Duration::from_secs(60));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn what_a_lease_holds_is_lost_once_the_machine_has_slept_for_its_time_to_live() {
    let mut cluster = Cluster::new("main");
    let decide = line(|| vec![own(), found(Vec::new())]);
    let (address, _) = cluster.start(Script { decide: Some(decide), ..Script::default() });
    let jumps = Jumps::default();
    let client = cluster.builder(&[&address], DEADLINE).clock(jumps.clock()).build().unwrap();
    let lease = client.grant_lease(MINUTE).await.unwrap();
    let guard = client.lock(Lock::new("backup").ttl(MINUTE)).await.unwrap();
    let leadership = client.campaign(Election::new("backup").ttl(MINUTE), "here").await.unwrap();
    assert!(!lease.is_lost() && !guard.is_lost() && !leadership.is_lost());
    jumps.forward(MINUTE);
    assert!(lease.is_lost() && guard.is_lost() && leadership.is_lost());
    assert_eq!(lease.held_until(), None);
    let losses = async { [lease.lost().await, guard.lost().await, leadership.lost().await] };
    for loss in tokio::time::timeout(DEADLINE, losses).await.unwrap() {
        assert!(matches!(loss, LeaseLoss::StoodStill { standstill, .. } if standstill >= MINUTE / 2), "{loss:?}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_lease_that_outlives_the_sleep_of_its_machine_is_kept_alive_at_once() {
    let alive = Arc::new(AtomicU64::new(0));
    let counter = alive.clone();
    let decide: Decide = Box::new(move |request| match request {
        Request::LeaseKeepAlive(_) => {
            counter.fetch_add(1, Ordering::SeqCst);
            kept_alive(MINUTE)
        }
        other => success(other.clone()),
    });
    let mut cluster = Cluster::new("main");
    let (address, _) = cluster.start(Script { decide: Some(decide), ..Script::default() });
    let jumps = Jumps::default();
    let client = cluster.builder(&[&address], DEADLINE).clock(jumps.clock()).build().unwrap();
    let lease = client.grant_lease(MINUTE).await.unwrap();
    jumps.forward(MINUTE / 2);
    assert!(lease.held_until().unwrap() < Instant::now() + MINUTE / 2);
    let began = Instant::now();
    while alive.load(Ordering::SeqCst) == 0 {
        assert!(began.elapsed() < DEADLINE, "it is not kept alive");
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
    assert!(!lease.is_lost());
}

/// This happens when the nodes are still starting.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_lease_that_took_longer_than_its_time_to_live_to_get_is_held_all_the_same() {
    let decide = || -> Decide {
        Box::new(|request| match request {
            Request::LeaseKeepAlive(_) => kept_alive(MINUTE),
            other => success(other.clone()),
        })
    };
    // In the second round, the lease has already expired when the response arrives.
    for over in [false, true] {
        let mut cluster = Cluster::new("main");
        let script = Script { decide: Some(decide()), ..Script::of([Answer::Keep]) };
        if over {
            script.answers.lock().unwrap().push_back(Answer::Error(ErrorCode::LeaseUnknown));
        }
        let (address, script) = cluster.start(script);
        let jumps = Jumps::default();
        let client = cluster.builder(&[&address], DEADLINE).clock(jumps.clock()).build().unwrap();
        let granting = tokio::spawn(async move { client.grant_lease(MINUTE).await });
        let responder = loop {
            if let Some(responder) = script.kept.lock().unwrap().pop() {
                break responder;
            }
            tokio::task::yield_now().await;
        };
        jumps.forward(MINUTE * 2);
        let grant = wire::LeaseGrantReply { header: Some(header()), id: 70, ttl_ms: 60_000 };
        responder.answer(Response::LeaseGrant(grant));
        let lease = granting.await.unwrap().unwrap();
        assert!(!lease.is_lost());
        let seen = script.seen.lock().unwrap();
        let grants = seen.iter().filter(|request| matches!(request, Request::LeaseGrant(_))).count();
        assert_eq!(grants, if over { 2 } else { 1 }, "{seen:?}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_lock_without_a_value_names_its_holder_and_since_when_it_is_held() {
    let mut cluster = Cluster::new("main");
    let jumps = Jumps::default();
    // Getting the lock takes five seconds.
    let waits = jumps.clone();
    let decide = line(move || {
        waits.forward(Duration::from_secs(5));
        vec![own(), found(Vec::new())]
    });
    let (address, script) = cluster.start(Script { decide: Some(decide), ..Script::default() });
    let client = cluster.builder(&[&address], DEADLINE).clock(jumps.clock()).build().unwrap();
    let _guard = client.lock(Lock::new("backup").ttl(MINUTE)).await.unwrap();
    let described = || -> Vec<wire::PutRequest> {
        let seen = script.seen.lock().unwrap();
        let transactions = seen.iter().filter_map(|request| match request {
            Request::Transaction(request) => request.transaction.clone(),
            _ => None,
        });
        let operations = transactions.flat_map(|transaction| transaction.success);
        operations
            .filter_map(|operation| match operation.kind {
                Some(wire::operation::Kind::Put(put)) => Some(put),
                _ => None,
            })
            .collect()
    };
    let began = Instant::now();
    while described().len() < 2 {
        assert!(began.elapsed() < DEADLINE, "it says since when it waited, not since when it has the lock");
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
    let process = format!(", process {}, since ", std::process::id());
    for put in described() {
        let value = String::from_utf8(put.value.to_vec()).unwrap();
        assert!(value.contains('@') && value.contains(&process), "{value}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_lock_that_nobody_else_wants_is_held_with_its_revision_as_the_token() {
    let mut cluster = Cluster::new("main");
    let decide = line(|| vec![own(), found(Vec::new())]);
    let (address, script) = cluster.start(Script { decide: Some(decide), ..Script::default() });
    let client = cluster.client(&[&address], DEADLINE);
    let guard = client.lock(Lock::new("backup").value("me")).await.unwrap();
    assert_eq!((guard.token(), guard.key().as_ref()), (7, b"backup/@0000000000000046".as_slice()));
    guard.unlock().await.unwrap();
    let seen = script.seen.lock().unwrap();
    let revoked = seen.iter().filter(|request| matches!(request, Request::LeaseRevoke(revoke) if revoke.id == 70));
    assert_eq!(revoked.count(), 1, "{seen:?}");
    let put = seen.iter().find_map(|request| match request {
        Request::Transaction(request) => request.transaction.as_ref().unwrap().success.first().cloned(),
        _ => None,
    });
    let Some(wire::operation::Kind::Put(put)) = put.unwrap().kind else { panic!("the place is taken by a put") };
    assert_eq!((put.lease, put.value.as_ref()), (Some(wire::put_request::Lease::LeaseId(70)), b"me".as_slice()));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_lock_waits_for_the_place_before_its_own_and_looks_again() {
    let (looked, read) = (Arc::new(AtomicUsize::new(0)), Arc::new(AtomicUsize::new(0)));
    let (looks, reads) = (looked.clone(), read.clone());
    // First another client is ahead, then a client that was further ahead, and then nobody.
    let places = line(move || match looks.fetch_add(1, Ordering::SeqCst) {
        0 => vec![own(), found(vec![pair("backup/@b", 6)])],
        1 => vec![own(), found(vec![pair("backup/@a", 5)])],
        _ => vec![own(), found(Vec::new())],
    });
    let decide: Decide = Box::new(move |request| match request {
        Request::Get(get) => {
            let times = reads.fetch_add(1, Ordering::SeqCst);
            // The first key still exists when the watch begins. The second key was deleted and
            // created again in the meantime, so nobody is left at that position in the queue.
            let kv = if times == 0 { pair("backup/@b", 6) } else { pair("backup/@a", 9) };
            assert_eq!(get.key, kv.key);
            let kv = Some(kv);
            Response::Get(wire::GetReply { header: Some(header()), kv })
        }
        other => places(other),
    });
    let mut cluster = Cluster::new("main");
    let (address, _) = cluster.start(Script { decide: Some(decide), ..Script::default() });
    let client = cluster.client(&[&address], DEADLINE);
    let guard = tokio::time::timeout(DEADLINE, client.lock(Lock::new("backup"))).await.unwrap().unwrap();
    assert_eq!((guard.token(), looked.load(Ordering::SeqCst), read.load(Ordering::SeqCst)), (7, 3, 2));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_place_that_is_gone_is_no_lock() {
    let mut cluster = Cluster::new("main");
    let decide = line(|| vec![found(Vec::new()), found(Vec::new())]);
    let (address, _) = cluster.start(Script { decide: Some(decide), ..Script::default() });
    let client = cluster.client(&[&address], DEADLINE);
    let error = client.lock(Lock::new("backup")).await.unwrap_err();
    assert!(matches!(error, LockError::Lost(LeaseLoss::KeyGone { .. })), "{error:?}");
}

/// The missing key alone does not tell why it is gone. The client has to ask the cluster whether
/// the lease still exists.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_place_that_went_with_its_lease_says_so() {
    let mut cluster = Cluster::new("main");
    let places = line(|| vec![found(Vec::new()), found(Vec::new())]);
    let decide: Decide = Box::new(move |request| match request {
        Request::LeaseShow(_) => Response::error(ErrorCode::LeaseUnknown, "there is no lease 70"),
        other => places(other),
    });
    let (address, _) = cluster.start(Script { decide: Some(decide), ..Script::default() });
    let client = cluster.client(&[&address], DEADLINE);
    let LockError::Lost(LeaseLoss::Ended { cause }) = client.lock(Lock::new("backup")).await.unwrap_err() else {
        panic!("it was lost with its lease")
    };
    assert!(cause.contains("lease 70 was revoked or has expired"), "{cause}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn waiting_for_a_lock_ends_when_the_lease_of_the_place_is_lost() {
    let decide: Decide = Box::new(|request| match request {
        Request::LeaseKeepAlive(_) => Response::error(ErrorCode::LeaseUnknown, "it is over"),
        Request::Get(_) => Response::Get(wire::GetReply { header: Some(header()), kv: Some(pair("backup/@a", 5)) }),
        Request::Transaction(_) if !request.is_write() => queue(vec![own(), found(vec![pair("backup/@a", 5)])]),
        other => success(other.clone()),
    });
    let mut cluster = Cluster::new("main");
    let (address, _) = cluster.start(Script { decide: Some(decide), ..Script::default() });
    let client = cluster.client(&[&address], DEADLINE);
    let waiting = client.lock(Lock::new("backup").ttl(TTL));
    let error = tokio::time::timeout(DEADLINE, waiting).await.unwrap().unwrap_err();
    assert_eq!(error, LockError::Lost(LeaseLoss::Ended { cause: "it is over".into() }));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn whoever_does_not_want_to_wait_any_longer_leaves_the_line() {
    let mut cluster = Cluster::new("main");
    let places = line(|| vec![own(), found(vec![pair("backup/@a", 5)])]);
    let decide: Decide = Box::new(move |request| match request {
        Request::Get(_) => Response::Get(wire::GetReply { header: Some(header()), kv: Some(pair("backup/@a", 5)) }),
        other => places(other),
    });
    let (address, script) = cluster.start(Script { decide: Some(decide), ..Script::default() });
    let client = cluster.client(&[&address], DEADLINE);
    let waiting = async {
        while !script.seen.lock().unwrap().iter().any(|request| matches!(request, Request::Get(_))) {
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    };
    let taken = tokio::time::timeout(DEADLINE, client.lock_unless(Lock::new("backup"), waiting)).await.unwrap();
    assert!(taken.unwrap().is_none());
    assert_lease_revoked(&script);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn whoever_gives_up_while_entering_the_line_leaves_nothing_behind() {
    let mut cluster = Cluster::new("main");
    let grant = wire::LeaseGrantReply { header: Some(header()), id: 70, ttl_ms: 60_000 };
    let (address, script) = cluster.start(Script::of([Answer::Reply(Response::LeaseGrant(grant)), Answer::Keep]));
    let client = cluster.client(&[&address], DEADLINE);
    let entering = async {
        while script.kept.lock().unwrap().is_empty() {
            tokio::task::yield_now().await;
        }
    };
    let taken = client.lock_unless(Lock::new("backup").ttl(MINUTE), entering).await.unwrap();
    assert!(taken.is_none());
    assert_lease_revoked(&script);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn trying_a_lock_that_somebody_has_takes_no_place() {
    let mut cluster = Cluster::new("main");
    let decide = line(|| vec![found(vec![pair("backup/@a", 5)])]);
    let (address, script) = cluster.start(Script { decide: Some(decide), ..Script::default() });
    let client = cluster.client(&[&address], DEADLINE);
    assert!(client.try_lock(Lock::new("backup")).await.unwrap().is_none());
    assert_eq!(script.requests(), 1, "nothing but a look");
    assert!(client.try_lock(Lock::new("")).await.is_err(), "a lock has a name");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_leader_that_was_deposed_cannot_proclaim() {
    let mut cluster = Cluster::new("main");
    let decide = line(|| vec![own(), found(Vec::new())]);
    let (address, script) = cluster.start(Script { decide: Some(decide), ..Script::default() });
    let client = cluster.client(&[&address], DEADLINE);
    let leadership = client.campaign(Election::new("backup"), "here").await.unwrap();
    assert_eq!(leadership.proclaim("there").await.unwrap(), 7);
    script.answers.lock().unwrap().push_back(Answer::Reply(outcome(false, Vec::new())));
    let error = leadership.proclaim("elsewhere").await.unwrap_err();
    assert!(matches!(error, client::ElectionError::Lost(_)), "{error:?}");
    leadership.resign().await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_observer_is_told_of_each_leader_once() {
    let looked = Arc::new(AtomicUsize::new(0));
    let decide = line(move || match looked.fetch_add(1, Ordering::SeqCst) {
        0 => vec![found(Vec::new())],
        1 | 2 => vec![found(vec![pair("backup/@a", 5)])],
        _ => vec![found(vec![pair("backup/@b", 6)])],
    });
    let mut cluster = Cluster::new("main");
    let (address, _) = cluster.start(Script { decide: Some(decide), ..Script::default() });
    let client = cluster.client(&[&address], DEADLINE);
    let mut observer = client.observe("backup").unwrap();
    let mut tokens = Vec::new();
    for _ in 0..3 {
        let elected = tokio::time::timeout(DEADLINE, observer.next()).await.unwrap().unwrap();
        tokens.push(elected.map(|elected| elected.token));
    }
    assert_eq!(tokens, [None, Some(5), Some(6)]);
    assert!(tokio::time::timeout(SHORT, observer.next()).await.is_err(), "nothing has changed since");
}
