//! Tests the etcd API on the members of a running cluster. `../comparison/` compares its
//! responses with those of a real etcd, if etcd is installed.

mod access;
mod bursts;
mod deadlines;
mod elections;
mod forwarding;
mod large_responses;
mod limits;
mod maintenance;
mod mixed_locks;
mod settings;
mod slow_watches;
mod watch_order;

use crate::common::https::{grpc, request, request_as_nobody};
use crate::common::{Cluster, DEADLINE, eventually};
use axum::body::Body;
use etcd_api::etcdserverpb::kv_client::KvClient;
use etcd_api::etcdserverpb::maintenance_client::MaintenanceClient;
use etcd_api::etcdserverpb::watch_client::WatchClient;
use etcd_api::etcdserverpb::watch_request::RequestUnion;
use etcd_api::etcdserverpb::{
    CompactionRequest, HashKvRequest, PutRequest, RangeRequest, StatusRequest, WatchCancelRequest, WatchCreateRequest,
    WatchProgressRequest, WatchRequest, WatchResponse,
};
use etcd_api::v3electionpb::election_client::ElectionClient;
use etcd_api::v3electionpb::{CampaignRequest, LeaderRequest, ProclaimRequest};
use etcd_api::v3lockpb::lock_client::LockClient;
use etcd_api::v3lockpb::{LockRequest, UnlockRequest};
use tokio::sync::mpsc;
use tokio::time::timeout;
use tokio_stream::StreamExt;
use tokio_stream::wrappers::ReceiverStream;
use tonic::transport::Channel;
use tonic::{Code, Status, Streaming};
use tonic_health::pb::HealthCheckRequest;
use tonic_health::pb::health_check_response::ServingStatus;
use tonic_health::pb::health_client::HealthClient;

fn put(key: &'static str, value: &'static str) -> PutRequest {
    PutRequest { key: key.into(), value: value.into(), ..PutRequest::default() }
}

fn get(key: &'static str) -> RangeRequest {
    RangeRequest { key: key.into(), ..RangeRequest::default() }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_member_that_does_not_lead_answers_a_write_once_it_has_it() {
    let mut cluster = Cluster::start(3).await;
    let follower = (cluster.agreed_leader().await + 1) % 3;
    let channel = grpc(&cluster, &cluster.nodes[follower], true).await;
    let mut kv = KvClient::new(channel.clone());
    for (number, value) in ["one", "two", "three"].into_iter().enumerate() {
        let written = kv.put(put("key", value)).await.unwrap().into_inner().header.unwrap();
        assert_eq!(written.member_id, cluster.nodes[follower].config.node.id);
        // A serializable read uses this member's state, without contacting the leader.
        let read = kv.range(RangeRequest { serializable: true, ..get("key") }).await.unwrap().into_inner();
        assert_eq!((&read.kvs[0].value[..], read.kvs[0].mod_revision), (value.as_bytes(), written.revision));
        assert_eq!((read.count, read.kvs[0].version), (1, i64::try_from(number).unwrap() + 1));
    }
    let status = MaintenanceClient::new(channel).status(StatusRequest {}).await.unwrap().into_inner();
    assert!(status.version.starts_with("3.") && status.leader != 0 && status.errors.is_empty(), "{status:?}");
}

/// The watches of one client.
struct Watches {
    requests: mpsc::Sender<WatchRequest>,
    answers: Streaming<WatchResponse>,
}

impl Watches {
    async fn open(channel: Channel) -> Watches {
        let (requests, outgoing) = mpsc::channel(1);
        let answers = WatchClient::new(channel).watch(ReceiverStream::new(outgoing)).await.unwrap().into_inner();
        Watches { requests, answers }
    }

    async fn ask(&self, request: RequestUnion) {
        self.requests.send(WatchRequest { request_union: Some(request) }).await.unwrap();
    }

    async fn create(&self, key: &'static str, start_revision: i64) {
        let create = WatchCreateRequest { key: key.into(), start_revision, ..WatchCreateRequest::default() };
        self.ask(RequestUnion::CreateRequest(create)).await;
    }

    async fn next(&mut self) -> WatchResponse {
        timeout(DEADLINE, self.answers.next()).await.unwrap().unwrap().unwrap()
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn one_stream_has_many_watches() {
    let cluster = Cluster::start(1).await;
    let channel = grpc(&cluster, &cluster.nodes[0], true).await;
    let mut kv = KvClient::new(channel.clone());
    let mut watches = Watches::open(channel).await;
    for (key, id) in [("a", 0), ("b", 1)] {
        watches.create(key, 0).await;
        let created = watches.next().await;
        assert!(created.created && created.watch_id == id && created.events.is_empty(), "{created:?}");
    }
    kv.put(put("b", "1")).await.unwrap();
    let event = watches.next().await;
    assert_eq!((event.watch_id, &event.events[0].kv.as_ref().unwrap().value[..]), (1, &b"1"[..]));

    // Nobody watches this key, but the client still learns that the revision has advanced.
    let newest = kv.put(put("c", "1")).await.unwrap().into_inner().header.unwrap().revision;
    watches.ask(RequestUnion::ProgressRequest(WatchProgressRequest {})).await;
    let progress = watches.next().await;
    assert_eq!((progress.watch_id, progress.events.len()), (-1, 0));
    assert!(progress.header.unwrap().revision >= newest, "{progress:?}");

    watches.ask(RequestUnion::CancelRequest(WatchCancelRequest { watch_id: 1 })).await;
    let ended = watches.next().await;
    assert!(ended.canceled && ended.watch_id == 1, "{ended:?}");
    kv.put(put("b", "2")).await.unwrap();
    kv.put(put("a", "2")).await.unwrap();
    assert_eq!(watches.next().await.watch_id, 0, "an event of a watch that was cancelled");

    let compaction = CompactionRequest { revision: newest, physical: false };
    eventually("the cluster takes compactions", || async { kv.clone().compact(compaction).await.ok() }).await;
    watches.create("a", 1).await;
    assert!(watches.next().await.created);
    let refused = watches.next().await;
    assert!(refused.canceled && refused.compact_revision == newest && refused.cancel_reason.is_empty(), "{refused:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_lock_goes_to_the_next_in_line() {
    let cluster = Cluster::start(1).await;
    let channel = grpc(&cluster, &cluster.nodes[0], true).await;
    let (mut locks, kv) = (LockClient::new(channel.clone()), KvClient::new(channel));
    let request = LockRequest { name: "l".into(), lease: 0 };
    let first = locks.lock(request.clone()).await.unwrap().into_inner().key;
    let mut other = locks.clone();
    let second = tokio::spawn(async move { other.lock(request).await.unwrap().into_inner().key });
    let line = RangeRequest { range_end: "l0".into(), count_only: true, ..get("l/") };
    eventually("the second one waits in line", || async {
        let waiting = kv.clone().range(line.clone()).await.unwrap().into_inner();
        (waiting.count == 2).then_some(())
    })
    .await;
    assert!(!second.is_finished());
    locks.unlock(UnlockRequest { key: first.clone() }).await.unwrap();
    assert_ne!(timeout(DEADLINE, second).await.unwrap().unwrap(), first);
}

#[tokio::test(flavor = "multi_thread")]
async fn an_observer_sees_every_value_of_the_leader() {
    let cluster = Cluster::start(1).await;
    let channel = grpc(&cluster, &cluster.nodes[0], true).await;
    let mut elections = ElectionClient::new(channel);
    let campaign = CampaignRequest { name: "e".into(), lease: 0, value: "first".into() };
    let leader = elections.campaign(campaign).await.unwrap().into_inner().leader;
    let mut observed = elections.observe(LeaderRequest { name: "e".into() }).await.unwrap().into_inner();
    let mut next = async || timeout(DEADLINE, observed.next()).await.unwrap().unwrap().unwrap().kv.unwrap();
    assert_eq!(next().await.value, "first");
    // Send the requests concurrently, so that they are applied together.
    let proclaim = ProclaimRequest { leader, value: "later".into() };
    futures_util::future::join_all((0..20).map(async |_| elections.clone().proclaim(proclaim.clone()).await.unwrap()))
        .await;
    for version in 2..=21 {
        assert_eq!(next().await.version, version);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn the_hash_of_a_revision_is_the_same_on_all_members_for_good() {
    let cluster = Cluster::start(3).await;
    let mut hashes = Vec::new();
    for node in &cluster.nodes {
        let channel = grpc(&cluster, node, true).await;
        KvClient::new(channel.clone()).put(put("key", "value")).await.unwrap();
        for revision in [2, 0] {
            let answer = MaintenanceClient::new(channel.clone()).hash_kv(HashKvRequest { revision }).await.unwrap();
            hashes.push((answer.get_ref().hash_revision, answer.get_ref().hash));
        }
    }
    for (revision, hash) in &hashes {
        assert_eq!(*hash == hashes[0].1, *revision == 2, "{hashes:?}");
    }
}

fn refusal<T: std::fmt::Debug>(answer: Result<T, Status>) -> (Code, String) {
    let status = answer.unwrap_err();
    (status.code(), status.message().to_owned())
}

/// Sends a call as JSON. Returns the status and the response.
async fn json(cluster: &Cluster, path: &str, body: &str) -> (u16, serde_json::Value) {
    let call = hyper::Request::post(path).body(body.to_owned().into()).unwrap();
    let answer = request(cluster, &cluster.nodes[0], call).await;
    (answer.status.as_u16(), answer.json())
}

#[tokio::test(flavor = "multi_thread")]
async fn calls_can_be_made_in_json() {
    let cluster = Cluster::start(1).await;
    let (status, written) = json(&cluster, "/v3/kv/put", r#"{"key": "Zm9v", "value": "YmFy"}"#).await;
    assert_eq!(status, 200, "{written}");
    let revision = written["header"]["revision"].as_str().unwrap().to_owned();
    let (_, found) = json(&cluster, "/v3/kv/range", r#"{"key": "Zm9v"}"#).await;
    assert_eq!((&found["count"], &found["kvs"][0]["value"]), (&"1".into(), &"YmFy".into()), "{found}");
    assert_eq!(found["kvs"][0]["mod_revision"], revision.as_str(), "{found}");
    // A watch streams one response per line.
    let watch = format!(r#"{{"create_request": {{"key": "Zm9v", "start_revision": "{revision}"}}}}"#);
    let call = hyper::Request::post("/v3/watch").body(watch.into()).unwrap();
    let mut lines = crate::common::https::stream(&cluster, &cluster.nodes[0], call).await.into_data_stream();
    let mut text = String::new();
    while text.lines().count() < 2 || !text.ends_with('\n') {
        let part = timeout(DEADLINE, lines.next()).await.unwrap().unwrap().unwrap();
        text.push_str(std::str::from_utf8(&part).unwrap());
    }
    let lines: Vec<serde_json::Value> = text.lines().map(|line| serde_json::from_str(line).unwrap()).collect();
    assert_eq!(lines[0]["result"]["created"], true, "{text}");
    assert_eq!(lines[1]["result"]["events"][0]["kv"]["value"], "YmFy", "{text}");

    for (path, body, status, message) in [
        ("/v3/kv/put", "{}", 400, "etcdserver: key is not provided"),
        ("/v3beta/kv/put", "{}", 400, "etcdserver: key is not provided"),
        ("/v3/lease/revoke", r#"{"ID": 5}"#, 404, "etcdserver: requested lease not found"),
        ("/v3/kv/nothing", "{}", 404, "Not Found"),
        ("/v3/cluster/member/add", "", 501, "raftkv-cli member add"),
    ] {
        let (answered, error) = json(&cluster, path, body).await;
        assert!(error["message"].as_str().unwrap().contains(message), "{path}: {error}");
        assert_eq!(answered, status, "{path}: {error}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn health_needs_no_certificate() {
    let mut cluster = Cluster::start(3).await;
    let get = |path: &str| hyper::Request::get(path).body(Body::empty()).unwrap();
    // The verdict may still be from the moment at which the cluster was created.
    let answer = eventually("a healthy node", async || {
        Some(request_as_nobody(&cluster, &cluster.nodes[0], get("/health")).await).filter(|it| it.status != 503)
    })
    .await;
    assert_eq!((answer.status.as_u16(), &answer.body[..]), (200, &br#"{"health":"true","reason":""}"#[..]));
    let version = request_as_nobody(&cluster, &cluster.nodes[0], get("/version")).await.json();
    assert!(version["etcdserver"].as_str().unwrap().starts_with("3."), "{version}");
    let channel = grpc(&cluster, &cluster.nodes[0], false).await;
    let checked = HealthClient::new(channel).check(HealthCheckRequest::default()).await.unwrap().into_inner();
    assert_eq!(checked.status(), ServingStatus::Serving);

    cluster.nodes[1].kill();
    cluster.nodes[2].kill();
    eventually("the cluster is unhealthy", async || {
        let answer = request_as_nobody(&cluster, &cluster.nodes[0], get("/health")).await;
        (answer.status == 503 && answer.json()["health"] == "false").then_some(())
    })
    .await;
    let alone = request_as_nobody(&cluster, &cluster.nodes[0], get("/health?serializable=true")).await;
    assert_eq!(alone.status, 200, "{alone:?}");
}
