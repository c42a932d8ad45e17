//! Tests the client's watches against nodes with scripted responses, over real QUIC on loopback:
//! from which revision the client resumes a watch, and which errors end it.

use client::{Client, Error, Range, Scan, Watch, WatchEvent};
use pki::{Authority, ClusterId, Identity, LEAF_VALIDITY, Validity};
use protocol::proto::client as wire;
use protocol::sharing::Ledger;
use protocol::{Request, Response};
use raft::NodeId;
use raftkv_client as client;
use std::collections::VecDeque;
use std::net::SocketAddr;
use std::sync::atomic::AtomicUsize;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};
use transport::{
    AnswerClosed, ClientLimits, ClientListener, ClientService, Credentials, EncodedWatchEvent, Responder,
    ScanResponder, SizeLimits, WatchResponder,
};
use wire::ErrorCode;

/// Longer than any step takes, even on a busy machine with two cores.
const DEADLINE: Duration = Duration::from_secs(20);

/// One step of a scripted node on the stream of a watch.
enum Act {
    /// Sends one reply with puts at these revisions. The reply says that the watch is complete up
    /// to the revision in the first field.
    Reply(u64, Vec<u64>),
    /// Sends one put for each revision from the first field to the second. Each put has its own
    /// reply, and the third field is the size of its value in bytes.
    Puts(u64, u64, usize),
    /// Sends several puts at one revision in one reply. The last field is the size of each value in
    /// bytes.
    Together(u64, usize, usize),
    /// Sends nothing more until the client closes the stream.
    Hang,
    /// Ends the stream with this error.
    Error(wire::Error),
}

/// A node that follows one script for each watch, and resets the stream at the end of the script.
#[derive(Default)]
struct Script {
    watches: Mutex<VecDeque<Vec<Act>>>,
    asked: Mutex<Vec<wire::WatchRequest>>,
    /// Notified when the client stops a stream that the node is still writing to.
    stopped: Arc<tokio::sync::Notify>,
}

impl ClientService for Script {
    fn hello(&self, _client: &Identity) -> wire::HelloReply {
        wire::HelloReply::default()
    }

    fn memory(&self) -> (Arc<Ledger>, Arc<AtomicUsize>) {
        crate::common::memory()
    }

    fn size_limits(&self) -> SizeLimits {
        SizeLimits::new(4 << 10, 8 << 20)
    }

    fn call(&self, _client: &Identity, _request: Request, responder: Responder) {
        responder.answer(Response::Status(wire::StatusReply::default()));
    }

    /// Takes five seconds, and reports progress meanwhile.
    fn scan(&self, _client: &Identity, _request: wire::ScanRequest, mut responder: ScanResponder) {
        tokio::spawn(async move {
            for _ in 0..25 {
                tokio::time::sleep(Duration::from_millis(200)).await;
                responder.send(wire::ScanReply::default()).await?;
            }
            let header = Some(wire::Header { revision: 7, index: 0 });
            responder.send(wire::ScanReply { header, count: 12, last: true, ..Default::default() }).await
        });
    }

    fn watch(&self, _client: &Identity, request: wire::WatchRequest, responder: WatchResponder) {
        self.asked.lock().unwrap().push(request);
        // After its last script, a node accepts watches but sends nothing.
        let acts = self.watches.lock().unwrap().pop_front().unwrap_or(vec![Act::Hang]);
        let stopped = self.stopped.clone();
        tokio::spawn(async move {
            if play(acts, responder).await.is_err() {
                stopped.notify_one();
            }
        });
    }
}

fn put(revision: u64, bytes: usize) -> EncodedWatchEvent {
    let kv =
        wire::KeyValue { key: "k".into(), value: vec![1; bytes].into(), mod_revision: revision, ..Default::default() };
    EncodedWatchEvent::new(wire::WatchEvent { deleted: false, kv: Some(kv), previous: None })
}

async fn play(acts: Vec<Act>, mut responder: WatchResponder) -> Result<(), AnswerClosed> {
    for act in acts {
        match act {
            Act::Reply(through, revisions) => {
                let events: Vec<EncodedWatchEvent> = revisions.into_iter().map(|revision| put(revision, 1)).collect();
                responder.send(responder.reply(through, events.iter(), false)).await?;
            }
            Act::Puts(first, last, bytes) => {
                for revision in first..=last {
                    responder.send(responder.reply(revision, [put(revision, bytes)].iter(), false)).await?;
                }
            }
            Act::Together(revision, count, bytes) => {
                let events = vec![put(revision, bytes); count];
                responder.send(responder.reply(revision, events.iter(), false)).await?;
            }
            Act::Hang => responder.closed().await,
            Act::Error(error) => return responder.send_error(error).await,
        }
    }
    // The stream is reset, which may discard replies that the client has not read yet.
    Ok(())
}

struct Cluster {
    authority: Authority,
    nodes: Vec<(ClientListener, String, Arc<Script>)>,
}

impl Cluster {
    fn of(scripts: Vec<Vec<Vec<Act>>>) -> Cluster {
        let authority = Authority::create(&ClusterId::new("main").unwrap(), pki::Algorithm::default()).unwrap();
        let nodes = (1..).zip(scripts).map(|(id, watches)| {
            let issued = authority.issue_node(NodeId(id), Validity::lasting(LEAF_VALIDITY)).unwrap();
            let credentials =
                Credentials::from_pem(authority.certificate_pem(), &issued.certificate_pem, &issued.key_pem).unwrap();
            let script = Arc::new(Script { watches: Mutex::new(watches.into()), ..Script::default() });
            let bind = SocketAddr::from(([127, 0, 0, 1], 0));
            let listener = ClientListener::start(bind, &credentials, ClientLimits::default(), script.clone()).unwrap();
            let address = listener.local_address().unwrap().to_string();
            (listener, address, script)
        });
        let nodes = nodes.collect();
        Cluster { authority, nodes }
    }

    fn client(&self) -> Client {
        self.client_that_waits(DEADLINE)
    }

    fn client_that_waits(&self, timeout: Duration) -> Client {
        let issued = self.authority.issue_client("test", Validity::lasting(LEAF_VALIDITY)).unwrap();
        let credentials =
            Credentials::from_pem(self.authority.certificate_pem(), &issued.certificate_pem, &issued.key_pem).unwrap();
        let endpoints = self.nodes.iter().map(|(_, address, _)| address.clone());
        Client::builder().endpoints(endpoints).credentials(credentials).timeout(timeout).build().unwrap()
    }

    /// Returns the revisions from which a node was asked to watch.
    fn asked(&self, node: usize) -> Vec<Option<u64>> {
        self.nodes[node].2.asked.lock().unwrap().iter().map(|request| request.from_revision).collect()
    }
}

async fn revisions(watch: &mut client::WatchStream, count: usize) -> Vec<u64> {
    let mut revisions = Vec::new();
    while revisions.len() < count {
        let batch = tokio::time::timeout(DEADLINE, watch.next()).await.expect("more events are due").unwrap();
        revisions.extend(batch.events.iter().map(WatchEvent::revision));
    }
    revisions
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_watch_goes_on_after_the_last_revision_that_came_whole() {
    let first = vec![Act::Reply(9, vec![]), Act::Reply(12, vec![11, 12]), Act::Reply(20, vec![]), Act::Hang];
    let second = vec![Act::Reply(20, vec![]), Act::Reply(21, vec![21]), Act::Hang];
    let cluster = Cluster::of(vec![vec![first], vec![second]]);
    let watch = Watch::range(Range::all()).progress_every(Duration::from_secs(1)).with_previous();
    let mut watch = cluster.client().watch(watch).await.unwrap();
    assert_eq!(watch.first_revision(), 10);
    // The first node goes silent, so the client continues at the second.
    assert_eq!(revisions(&mut watch, 3).await, [11, 12, 21]);
    assert_eq!((cluster.asked(0), cluster.asked(1)), (vec![None], vec![Some(21)]));
    let resumed = cluster.nodes[1].2.asked.lock().unwrap()[0].clone();
    assert!(resumed.previous && resumed.progress_interval_ms == 1000);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_refusal_that_passes_is_waited_out_and_compaction_is_not() {
    let unavailable = || wire::Error { code: ErrorCode::Unavailable.into(), ..wire::Error::default() };
    let compacted = wire::Error {
        code: ErrorCode::Compacted.into(),
        compacted: Some(40),
        message: "gone".into(),
        ..wire::Error::default()
    };
    let cluster = Cluster::of(vec![vec![
        vec![Act::Reply(9, vec![]), Act::Reply(10, vec![10]), Act::Error(unavailable())],
        vec![Act::Error(unavailable())],
        vec![Act::Error(wire::Error { code: ErrorCode::WatchOverloaded.into(), ..wire::Error::default() })],
        vec![Act::Reply(10, vec![]), Act::Reply(11, vec![11]), Act::Error(compacted)],
    ]]);
    let mut watch = cluster.client().watch(Watch::key("k").from_revision(10)).await.unwrap();
    assert_eq!(revisions(&mut watch, 2).await, [10, 11]);
    for _ in 0..2 {
        let error = tokio::time::timeout(DEADLINE, watch.next()).await.unwrap().unwrap_err();
        assert!(matches!(error, Error::CompactedRevision { compacted: Some(40), .. }), "{error:?}");
    }
    assert_eq!(cluster.asked(0), [Some(10), Some(11), Some(11), Some(11)]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_watch_ends_when_its_client_is_not_let_in_any_more() {
    let mut cluster = Cluster::of(vec![vec![vec![Act::Reply(9, vec![]), Act::Reply(10, vec![10]), Act::Hang]]]);
    let mut watch = cluster.client().watch(Watch::key("k").from_revision(10)).await.unwrap();
    assert_eq!(revisions(&mut watch, 1).await, [10]);
    let (listener, address, script) = cluster.nodes.pop().unwrap();
    drop(listener);
    // The node comes back at the same address, with a certificate from another CA.
    let others = Authority::create(&ClusterId::new("main").unwrap(), pki::Algorithm::default()).unwrap();
    let issued = others.issue_node(NodeId(1), Validity::lasting(LEAF_VALIDITY)).unwrap();
    let credentials =
        Credentials::from_pem(others.certificate_pem(), &issued.certificate_pem, &issued.key_pem).unwrap();
    let deadline = Instant::now() + DEADLINE;
    let _listener = loop {
        let bind = address.parse().unwrap();
        match ClientListener::start(bind, &credentials, ClientLimits::default(), script.clone()) {
            Ok(listener) => break listener,
            Err(error) => assert!(Instant::now() < deadline, "the port is not free: {error}"),
        }
        tokio::time::sleep(Duration::from_millis(10)).await;
    };
    let error = tokio::time::timeout(DEADLINE, watch.next()).await.unwrap().unwrap_err();
    assert!(error.is_permission(), "{error:?}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_program_that_takes_no_events_gives_the_stream_back_and_loses_none() {
    // This is more than fits into the flow-control window of a stream.
    let puts = vec![Act::Reply(0, vec![]), Act::Puts(1, 100, 100_000), Act::Hang];
    let rest = |from| vec![Act::Reply(from - 1, vec![]), Act::Puts(from, 100, 100_000), Act::Hang];
    let cluster = Cluster::of(vec![vec![puts, rest(3)]]);
    let mut watch = cluster.client().watch(Watch::key("k").from_revision(1)).await.unwrap();
    let stopped = cluster.nodes[0].2.stopped.clone();
    let notified = tokio::time::timeout(DEADLINE, stopped.notified()).await;
    notified.expect("the node hears that its stream is not wanted");
    // The client had two batches in memory.
    assert_eq!(revisions(&mut watch, 100).await, (1..=100).collect::<Vec<_>>());
    assert_eq!(cluster.asked(0), [Some(1), Some(3)]);
}

/// The timeout limits how long the node may be silent, not how long the count takes.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_count_may_take_longer_than_the_timeout_while_the_node_is_at_it() {
    let cluster = Cluster::of(vec![vec![]]);
    let client = cluster.client_that_waits(Duration::from_secs(3));
    let begun = Instant::now();
    let mut scan = client.scan(Scan::new(Range::all()).count_only()).await.unwrap();
    assert_eq!((scan.next().await.unwrap(), scan.revision(), scan.summary().unwrap().count), (None, 7, 12));
    assert!(begun.elapsed() > Duration::from_secs(3));
}

/// A frame holds about 8 MiB of events.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_revision_larger_than_a_frame_comes_as_a_whole() {
    let acts = vec![Act::Reply(4, vec![]), Act::Together(5, 9, 3 << 20), Act::Reply(6, vec![6]), Act::Hang];
    let cluster = Cluster::of(vec![vec![acts]]);
    let mut watch = cluster.client().watch(Watch::key("k").from_revision(5)).await.unwrap();
    let batch = tokio::time::timeout(DEADLINE, watch.next()).await.unwrap().unwrap();
    assert_eq!((batch.revision, batch.events.len()), (5, 9));
    assert_eq!(revisions(&mut watch, 1).await, [6]);
    assert_eq!(cluster.asked(0), [Some(5)]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_next_that_is_given_up_loses_nothing() {
    let cluster = Cluster::of(vec![vec![vec![Act::Reply(0, vec![]), Act::Puts(1, 200, 1000), Act::Hang]]]);
    let mut watch = cluster.client().watch(Watch::key("k").from_revision(1)).await.unwrap();
    let (mut seen, deadline) = (Vec::new(), Instant::now() + DEADLINE);
    while seen.len() < 200 {
        assert!(Instant::now() < deadline, "only {} events came", seen.len());
        if let Ok(batch) = tokio::time::timeout(Duration::from_micros(50), watch.next()).await {
            seen.extend(batch.unwrap().events.iter().map(WatchEvent::revision));
        }
    }
    assert_eq!(seen, (1..=200).collect::<Vec<_>>());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_that_repeats_itself_is_not_believed() {
    let cluster = Cluster::of(vec![vec![vec![
        Act::Reply(9, vec![]),
        Act::Reply(10, vec![10]),
        Act::Reply(11, vec![10]),
        Act::Hang,
    ]]]);
    let mut watch = cluster.client().watch(Watch::key("k").from_revision(10)).await.unwrap();
    assert_eq!(revisions(&mut watch, 1).await, [10]);
    let error = tokio::time::timeout(DEADLINE, watch.next()).await.unwrap().unwrap_err();
    assert!(matches!(error, Error::Internal { .. }), "{error:?}");
}
