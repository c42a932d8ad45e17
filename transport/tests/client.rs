//! The client protocol over real QUIC on loopback.

use crate::common::{DEADLINE, Service, client, get, listener, node, put, until};
use pki::Identity;
use protocol::proto::client::{self as wire, ErrorCode};
use protocol::{CallError, Response};
use raft::NodeId;
use raftkv_transport::{
    AnswerClosed, ClientConnection, ClientLimits, ConnectOptions, OnBehalf, ScanError, SizeLimits, WatchError,
    WatchStream, after,
};
use rustls::NamedGroup;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn connection_is_tls13_with_hybrid_key_exchange_and_a_proved_peer() {
    let authority = crate::common::authority("main");
    let (_listener, address, _) = listener(&node(&authority, 7), ClientLimits::default());
    let (connection, hello) =
        ClientConnection::connect(&address, &client(&authority, "admin"), DEADLINE).await.unwrap();
    let negotiated = connection.negotiated();
    assert_eq!(negotiated.tls_version, "TLS 1.3");
    assert_eq!(negotiated.key_exchange, NamedGroup::X25519MLKEM768);
    assert_eq!(negotiated.alpn, b"raftkv-client/1");
    assert_eq!(negotiated.peer, Identity::node(authority.cluster().clone(), NodeId(7)));
    assert_eq!(hello.name, "raftkv://main/client/admin", "what the node takes the client for");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn ten_thousand_pipelined_requests_each_get_their_own_answer() {
    let authority = crate::common::authority("main");
    let (_listener, address, _) = listener(&node(&authority, 1), ClientLimits::default());
    let (connection, _) = ClientConnection::connect(&address, &client(&authority, "admin"), DEADLINE).await.unwrap();
    let connection = Arc::new(connection);
    let calls: Vec<_> = (0..10_000usize)
        .map(|number| {
            let connection = connection.clone();
            tokio::spawn(async move { (number, connection.call(put("k", number % 700), None, after(DEADLINE)).await) })
        })
        .collect();
    for call in calls {
        let (number, response) = call.await.unwrap();
        let Response::Put(reply) = response.unwrap() else { panic!("a put reply is due") };
        assert_eq!(reply.header.unwrap().revision, (number % 700) as u64);
    }
}

async fn connected(
    limits: ClientLimits,
) -> (raftkv_transport::ClientListener, ClientConnection, Arc<crate::common::Service>) {
    let authority = crate::common::authority("main");
    let (listener, address, service) = listener(&node(&authority, 1), limits);
    let (connection, _) = ClientConnection::connect(&address, &client(&authority, "admin"), DEADLINE).await.unwrap();
    (listener, connection, service)
}

fn error_of(response: Response) -> wire::Error {
    let Response::Error(error) = response else { panic!("an error is due, not {response:?}") };
    error
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_request_that_goes_with_the_hello_is_sent_once_and_answers_the_first_equal_call() {
    let authority = crate::common::authority("main");
    let (_listener, address, service) = listener(&node(&authority, 1), ClientLimits::default());
    let (credentials, early) = (client(&authority, "admin"), get("keep"));
    let (connection, _) = ClientConnection::connect(
        &address,
        &credentials,
        ConnectOptions { wants_forwarding: true, early: Some(&early), ..DEADLINE.into() },
    )
    .await
    .unwrap();
    until("the request has arrived", || service.kept.lock().unwrap().len() == 1).await;
    assert!(matches!(connection.call(get("other"), None, after(DEADLINE)).await, Ok(Response::Get(_))));

    let reply = Response::Get(wire::GetReply::default());
    service.kept.lock().unwrap().remove(0).answer(reply.clone());
    assert_eq!(connection.call(early, None, after(DEADLINE)).await.unwrap(), reply);
    assert!(service.kept.lock().unwrap().is_empty());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn only_a_member_passes_on_requests_of_users() {
    let authority = crate::common::authority("main");
    let (_listener, address, _) = listener(&node(&authority, 1), ClientLimits::default());
    let (member, _) = ClientConnection::connect(&address, &node(&authority, 2), DEADLINE).await.unwrap();
    let Response::Get(reply) = member
        .call(get("k"), Some(&OnBehalf { user: Some("ann"), credential: &[], caller: None }), after(DEADLINE))
        .await
        .unwrap()
    else {
        panic!("no get")
    };
    assert_eq!(reply.kv.unwrap().value, "ann");
    let (client, _) = ClientConnection::connect(&address, &client(&authority, "bob"), DEADLINE).await.unwrap();
    let refused = error_of(
        client
            .call(get("k"), Some(&OnBehalf { user: Some("ann"), credential: &[], caller: None }), after(DEADLINE))
            .await
            .unwrap(),
    );
    assert_eq!(refused.code(), ErrorCode::Permission);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_connection_is_idle_without_requests_and_an_eviction_lets_its_last_request_finish() {
    let (_listener, connection, service) = connected(ClientLimits::default()).await;
    let activity = service.activities.lock().unwrap()[0].clone();
    connection.call(get("other"), None, after(DEADLINE)).await.unwrap();
    until("the connection is idle", || activity.idle_since().is_some()).await;
    let evict = async {
        until("the request is kept", || service.kept.lock().unwrap().len() == 1).await;
        assert_eq!(activity.idle_since(), None);
        activity.evict();
        service.kept.lock().unwrap().remove(0).answer(Response::Put(wire::PutReply::default()));
    };
    assert!(matches!(
        tokio::join!(connection.call(put("keep", 1), None, after(DEADLINE)), evict).0,
        Ok(Response::Put(_))
    ));
    until("the connection is closed", || connection.is_closed()).await;
    let Err(CallError::NotSent { cause }) = connection.call(put("k", 1), None, after(DEADLINE)).await else {
        panic!("it was sent")
    };
    assert!(cause.contains("too many connections"), "{cause}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn answers_come_in_any_order() {
    let (_listener, connection, service) = connected(ClientLimits::default()).await;
    let connection = Arc::new(connection);
    let kept = tokio::spawn({
        let connection = connection.clone();
        async move { connection.call(put("keep", 1), None, after(DEADLINE)).await }
    });
    until("the first request is kept", || service.kept.lock().unwrap().len() == 1).await;
    assert!(
        matches!(connection.call(get("other"), None, after(DEADLINE)).await, Ok(Response::Get(_))),
        "a later request is answered first"
    );
    let responder = service.kept.lock().unwrap().pop().unwrap();
    std::thread::spawn(move || responder.answer(Response::Put(wire::PutReply::default()))).join().unwrap();
    assert!(matches!(kept.await.unwrap(), Ok(Response::Put(_))));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_dropped_responder_answers_and_never_claims_a_write_failed() {
    let (_listener, connection, _) = connected(ClientLimits::default()).await;
    assert_eq!(
        error_of(connection.call(put("drop", 1), None, after(DEADLINE)).await.unwrap()).code(),
        ErrorCode::OutcomeUnknown
    );
    let abandoned = error_of(connection.call(get("drop"), None, after(DEADLINE)).await.unwrap());
    assert_eq!((abandoned.code(), abandoned.reason()), (ErrorCode::Unavailable, wire::ErrorReason::Abandoned));
    let as_in_0_3_0 = abandoned.because(wire::ErrorReason::Unspecified);
    assert_eq!(as_in_0_3_0.received_reason(), wire::ErrorReason::Abandoned);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_oversized_request_is_refused_and_its_neighbours_are_not() {
    let authority = crate::common::authority("main");
    let (_listener, address, service) = listener(&node(&authority, 1), ClientLimits::default());
    *service.sizes.lock().unwrap() = Some(SizeLimits::new(100, 10_000));
    let (connection, _) = ClientConnection::connect(&address, &client(&authority, "admin"), DEADLINE).await.unwrap();
    let (before, large, later) = tokio::join!(
        connection.call(put("a", 5), None, after(DEADLINE)),
        connection.call(put("b", 5_000_000), None, after(DEADLINE)),
        connection.call(put("c", 6), None, after(DEADLINE)),
    );
    assert!(matches!(before, Ok(Response::Put(_))) && matches!(later, Ok(Response::Put(_))));
    let error = error_of(large.unwrap());
    assert_eq!((error.code(), error.limit), (ErrorCode::TooLarge, 10_000));
    assert!(error.message.contains("10000"), "{}", error.message);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn values_of_the_largest_size_travel_both_ways() {
    let (_listener, connection, _) = connected(ClientLimits::default()).await;
    let Ok(Response::Put(reply)) = connection.call(put("k", 8 << 20), None, after(DEADLINE)).await else {
        panic!("it is within the limit")
    };
    assert_eq!(reply.header.unwrap().revision, 8 << 20);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn requests_in_flight_are_bounded_by_not_reading_on() {
    let limits = ClientLimits { requests_max: 4, ..ClientLimits::default() };
    let (_listener, connection, service) = connected(limits).await;
    let connection = Arc::new(connection);
    let calls: Vec<_> = (0..10)
        .map(|_| {
            let connection = connection.clone();
            tokio::spawn(async move { connection.call(get("keep"), None, after(DEADLINE)).await })
        })
        .collect();
    for answered in 0..10 {
        until("as many requests as allowed have arrived", || {
            service.kept.lock().unwrap().len() == usize::min(4, 10 - answered)
        })
        .await;
        let responder = service.kept.lock().unwrap().pop().unwrap();
        responder.answer(Response::Get(wire::GetReply::default()));
    }
    for call in calls {
        assert!(matches!(call.await.unwrap(), Ok(Response::Get(_))));
    }
}

/// The test runs on one thread, so that nothing is sent between two responses.
#[tokio::test]
async fn waiting_answers_are_bounded() {
    let limits = ClientLimits { reply_bytes_max: 15_000, ..ClientLimits::default() };
    let (_listener, connection, service) = connected(limits).await;
    let connection = Arc::new(connection);
    let mut calls = Vec::new();
    let requests = [get("keep"), get("keep"), put("keep", 1), put("keep", 1), put("keep", 1)];
    for (number, request) in requests.into_iter().enumerate() {
        let connection = connection.clone();
        calls.push(tokio::spawn(async move { connection.call(request, None, after(DEADLINE)).await }));
        until("the request has arrived", || service.kept.lock().unwrap().len() > number).await;
    }
    let long = || {
        let kvs = vec![wire::KeyValue { value: vec![b'v'; 10_000].into(), ..wire::KeyValue::default() }];
        let range = wire::RangeOutcome { kvs, count: 1, more: false };
        let operation = wire::OperationOutcome { kind: Some(wire::operation_outcome::Kind::Range(range)) };
        let outcome = Some(wire::TransactionOutcome { succeeded: true, operations: vec![operation] });
        Response::Transaction(wire::TransactionReply { header: None, outcome })
    };
    let short = || Response::Put(wire::PutReply::default());
    let said = [long(), long(), long(), long(), short()];
    for (responder, answer) in std::mem::take(&mut *service.kept.lock().unwrap()).into_iter().zip(said) {
        responder.answer(answer);
    }
    let mut answers = Vec::new();
    for call in calls {
        answers.push(call.await.unwrap().unwrap());
    }
    assert_eq!((&answers[0], &answers[2], &answers[4]), (&long(), &long(), &short()));
    let [read, written] = [answers.remove(1), answers.remove(2)].map(error_of);
    assert_eq!((read.code(), written.code()), (ErrorCode::Unavailable, ErrorCode::OutcomeUnknown));
    assert!(written.message.contains("retry the write only if it was sent in a session"), "{}", written.message);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn when_a_node_stops_pending_calls_are_unknown_and_later_ones_are_not_sent() {
    let (listener, connection, service) = connected(ClientLimits::default()).await;
    let connection = Arc::new(connection);
    let call = tokio::spawn({
        let connection = connection.clone();
        async move { connection.call(put("keep", 1), None, after(DEADLINE)).await }
    });
    until("the request has arrived", || service.kept.lock().unwrap().len() == 1).await;
    listener.close().await;
    let outcome = call.await.unwrap();
    assert!(
        matches!(&outcome, Err(CallError::OutcomeUnknown { cause }) if cause.contains("shutting down")),
        "{outcome:?}"
    );
    let outcome = connection.call(put("k", 1), None, after(DEADLINE)).await;
    assert!(matches!(&outcome, Err(CallError::NotSent { .. })), "{outcome:?}");
    assert!(connection.is_closed());
}

/// A node that stops reading blocks the current write. The requests behind it are never sent once
/// their calls have timed out.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn what_did_not_leave_in_time_is_withdrawn_and_what_did_is_in_doubt() {
    let limits = ClientLimits { requests_max: 1, ..ClientLimits::default() };
    let (_listener, connection, service) = connected(limits).await;
    let connection = Arc::new(connection);
    let kept = tokio::spawn({
        let connection = connection.clone();
        async move { connection.call(get("keep"), None, after(DEADLINE)).await }
    });
    until("the first request has arrived", || service.kept.lock().unwrap().len() == 1).await;
    // On a busy machine, encoding the two large requests takes much of this timeout.
    let timeout = Duration::from_secs(3);
    let (leaving, behind, further_behind) = tokio::join!(
        connection.call(put("k", 8 << 20), None, after(timeout)),
        connection.call(put("keep", 8 << 20), None, after(timeout)),
        // This call is dropped, as if its caller had been cancelled.
        tokio::time::timeout(timeout, connection.call(put("keep", 100), None, after(DEADLINE))),
    );
    assert_eq!(leaving, Err(CallError::NoAnswer { after: timeout }));
    assert!(matches!(&behind, Err(CallError::NotSent { cause }) if cause.contains("3000 ms")), "{behind:?}");
    assert!(further_behind.is_err(), "{further_behind:?}");
    assert!(!connection.is_closed());
    service.kept.lock().unwrap().pop().unwrap().answer(Response::Get(wire::GetReply::default()));
    assert!(matches!(kept.await.unwrap(), Ok(Response::Get(_))));
    let Ok(Response::Put(reply)) = connection.call(put("k", 5), None, after(DEADLINE)).await else {
        panic!("the connection is well")
    };
    assert_eq!(reply.header.unwrap().revision, 5);
    assert!(service.kept.lock().unwrap().is_empty(), "what was withdrawn has arrived");
}

/// Permits for unwritten bytes are released, and calls that never got a permit do not leak any.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn calls_without_room_time_out_as_not_sent_and_the_connection_still_works() {
    let limits = ClientLimits { requests_max: 1, ..ClientLimits::default() };
    let (_listener, connection, service) = connected(limits).await;
    let connection = Arc::new(connection);
    let kept = tokio::spawn({
        let connection = connection.clone();
        async move { connection.call(get("keep"), None, after(DEADLINE)).await }
    });
    until("the first request has arrived", || service.kept.lock().unwrap().len() == 1).await;
    let calls: Vec<_> = (0..20)
        .map(|_| {
            let connection = connection.clone();
            tokio::spawn(
                async move { connection.call(put("k", 8 << 20), None, after(Duration::from_millis(300))).await },
            )
        })
        .collect();
    let mut in_doubt = 0;
    for call in calls {
        match call.await.unwrap() {
            Err(CallError::NotSent { .. }) => {}
            Err(CallError::NoAnswer { .. }) => in_doubt += 1,
            other => panic!("{other:?}"),
        }
    }
    assert_eq!(in_doubt, 1, "one was being sent");
    service.kept.lock().unwrap().pop().unwrap().answer(Response::Get(wire::GetReply::default()));
    assert!(matches!(kept.await.unwrap(), Ok(Response::Get(_))));
    for _ in 0..6 {
        assert!(matches!(connection.call(put("k", 8 << 20), None, after(DEADLINE)).await, Ok(Response::Put(_))));
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn scans_are_streamed_end_and_fail_visibly() {
    let (_listener, connection, _) = connected(ClientLimits::default()).await;
    let mut scan = connection.scan(&wire::ScanRequest { limit: 200, ..Default::default() }).await.unwrap();
    let mut versions = Vec::new();
    while let Some(reply) = scan.next().await.unwrap() {
        versions.extend(reply.kvs.iter().map(|kv| kv.version));
    }
    assert_eq!(versions, (1..=200).collect::<Vec<_>>());
    let mut refused = connection.scan(&wire::ScanRequest { count_only: true, ..Default::default() }).await.unwrap();
    let Err(ScanError::Node(error)) = refused.next().await else { panic!("the scan is refused") };
    assert_eq!(error.code(), ErrorCode::Compacted);
    // There is no reply at all, because the responder is dropped before it has finished.
    let mut broken = connection.scan(&wire::ScanRequest { limit: 0, ..Default::default() }).await.unwrap();
    assert!(matches!(broken.next().await, Err(ScanError::Broken { .. })));
    // A scan that nobody reads does not block other requests.
    let _unread = connection.scan(&wire::ScanRequest { limit: 1000, ..Default::default() }).await.unwrap();
    assert!(matches!(connection.call(put("k", 1), None, after(DEADLINE)).await, Ok(Response::Put(_))));
}

async fn watch_from(connection: &ClientConnection, revision: u64) -> WatchStream {
    let range = Some(wire::KeyRange { start: "k".into(), end: None });
    let request = wire::WatchRequest { range, from_revision: Some(revision), ..Default::default() };
    connection.watch(&request).await.unwrap()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn watches_are_streamed_until_the_client_stops_them() {
    let (_listener, connection, service) = connected(ClientLimits::default()).await;
    let mut watch = watch_from(&connection, 5).await;
    for revision in 5..60 {
        let reply = watch.next(DEADLINE).await.unwrap();
        assert_eq!(reply.header.unwrap().revision, revision);
        assert_eq!(reply.events[0].kv.as_ref().unwrap().key, "k");
        assert_eq!(reply.events[0].previous, None, "it was not asked for");
    }
    assert_eq!(service.watching.load(Ordering::SeqCst), 1);
    drop(watch);
    until("the node hears that nobody reads", || service.watching.load(Ordering::SeqCst) == 0).await;
    let range = Some(wire::KeyRange::default());
    let refused = wire::WatchRequest { range, no_puts: true, ..Default::default() };
    let outcome = connection.watch(&refused).await.unwrap().next(DEADLINE).await;
    assert!(matches!(&outcome, Err(WatchError::Node(error)) if error.code() == ErrorCode::Compacted), "{outcome:?}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_unread_watch_does_not_block_others_on_its_connection() {
    let (_listener, connection, _) = connected(ClientLimits::default()).await;
    let _unread = watch_from(&connection, 1).await;
    let mut read = watch_from(&connection, 1).await;
    // This is more than the connection's flow-control window.
    for revision in 1..=200 {
        assert_eq!(read.next(DEADLINE).await.unwrap().header.unwrap().revision, revision);
    }
    // From here on nobody reads this stream either, and two such streams fill the connection's
    // window.
    drop(read);
    assert!(matches!(connection.call(put("k", 1), None, after(DEADLINE)).await, Ok(Response::Put(_))));
}

/// A watch with only one reply.
async fn quiet_watch(connection: &ClientConnection) -> WatchStream {
    let range = Some(wire::KeyRange::default());
    let request = wire::WatchRequest { range, no_deletes: true, ..Default::default() };
    connection.watch(&request).await.unwrap()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_watch_over_the_limit_is_refused_until_another_ends() {
    let authority = crate::common::authority("main");
    let limits = ClientLimits { watches_max: 2, watches_total_max: 3, ..ClientLimits::default() };
    let (_listener, address, service) = listener(&node(&authority, 1), limits);
    let connect =
        || async { ClientConnection::connect(&address, &client(&authority, "admin"), DEADLINE).await.unwrap().0 };
    let (one, other) = (connect().await, connect().await);
    let mut watches = Vec::new();
    for (connection, words) in
        [(&one, None), (&one, None), (&one, Some("connection")), (&other, None), (&other, Some("node"))]
    {
        let mut watch = quiet_watch(connection).await;
        match (words, watch.next(DEADLINE).await) {
            (None, Ok(_)) => watches.push(watch),
            (Some(word), Err(WatchError::Node(error))) => {
                assert_eq!(error.code(), ErrorCode::TooMany);
                assert!(error.message.contains(word), "{}", error.message);
            }
            (_, outcome) => panic!("with {} watches: {outcome:?}", watches.len()),
        }
    }
    drop(watches);
    until("the node hears that nobody reads", || service.watching.load(Ordering::SeqCst) == 0).await;
    let mut again = quiet_watch(&other).await;
    assert!(again.next(DEADLINE).await.is_ok());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_oversized_watch_request_is_refused_before_its_body_is_read() {
    let (_listener, connection, service) = connected(ClientLimits::default()).await;
    *service.sizes.lock().unwrap() = Some(SizeLimits::new(100, 8 << 20));
    let range = Some(wire::KeyRange { start: vec![1; 100_000].into(), end: None });
    let request = wire::WatchRequest { range, ..Default::default() };
    let outcome = connection.watch(&request).await.unwrap().next(DEADLINE).await;
    let Err(WatchError::Node(error)) = outcome else { panic!("{outcome:?}") };
    assert_eq!((error.code(), error.limit), (ErrorCode::TooLarge, 100));
    assert_eq!(service.watching.load(Ordering::SeqCst), 0);
}

fn gave_up(service: &Service) -> bool {
    matches!(service.ended.lock().unwrap()[..], [Err(AnswerClosed::NotTaken { .. })])
}

/// An overloaded watch frees its slot for another watch.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_watch_that_is_not_read_is_ended_as_overloaded() {
    let limits = ClientLimits { watches_max: 1, not_taken_max: Duration::from_millis(100), ..ClientLimits::default() };
    let (_listener, connection, service) = connected(limits).await;
    let request = wire::WatchRequest { range: Some(wire::KeyRange::default()), ..Default::default() };
    let mut stuck = connection.watch(&request).await.unwrap();
    until("the node gives it up", || gave_up(&service)).await;
    let error = loop {
        match stuck.next(DEADLINE).await {
            Ok(_) => {}
            Err(WatchError::Node(error)) => break error,
            Err(other) => panic!("{other:?}"),
        }
    };
    assert_eq!(error.code(), ErrorCode::WatchOverloaded);
    assert!(error.message.contains("stopped reading"), "{}", error.message);
    let mut next = quiet_watch(&connection).await;
    assert!(next.next(DEADLINE).await.is_ok());
}

/// Each watch holds a reply of more than 200 KB, which does not fit into its stream's window.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn unread_watches_are_limited_in_their_total_bytes() {
    let limits = ClientLimits { unread_bytes_max: 1_000_000, ..ClientLimits::default() };
    let (_listener, connection, service) = connected(limits).await;
    let range = Some(wire::KeyRange::default());
    let request = wire::WatchRequest { range, previous: true, ..Default::default() };
    let mut stuck = Vec::new();
    for _ in 0..10 {
        stuck.push(connection.watch(&request).await.unwrap());
    }
    until("enough are given up", || {
        let ended = service.ended.lock().unwrap();
        ended.len() >= 6 && ended.iter().all(|end| matches!(end, Err(AnswerClosed::NotTaken { .. })))
    })
    .await;
    assert!(service.watching.load(Ordering::SeqCst) >= 1, "no more than it takes");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_scan_that_is_not_read_is_ended() {
    let limits = ClientLimits { not_taken_max: Duration::from_millis(100), ..ClientLimits::default() };
    let (_listener, connection, service) = connected(limits).await;
    let request = wire::ScanRequest { limit: 1_000, ..Default::default() };
    let mut stuck = connection.scan(&request).await.unwrap();
    until("the node gives it up", || gave_up(&service)).await;
    let cause = loop {
        match stuck.next().await {
            Ok(Some(_)) => {}
            Err(ScanError::Broken { cause }) => break cause,
            other => panic!("{other:?}"),
        }
    };
    assert!(cause.contains("stopped reading"), "{cause}");
}
