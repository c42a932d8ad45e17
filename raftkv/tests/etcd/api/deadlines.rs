//! Tests `grpc-timeout`. The calls do not use tonic's client, because it has a timer of its own.

use super::{get, put};
use crate::common::https::{grpc, http2, request, url};
use crate::common::{Cluster, DEADLINE, eventually};
use axum::body::Body;
use etcd_api::etcdserverpb::kv_client::KvClient;
use etcd_api::etcdserverpb::watch_request::RequestUnion;
use etcd_api::etcdserverpb::{
    LeaseGrantRequest, LeaseKeepAliveRequest, RangeRequest, WatchCreateRequest, WatchRequest,
};
use etcd_api::v3electionpb::LeaderRequest;
use etcd_api::v3lockpb::LockRequest;
use etcd_api::v3lockpb::lock_client::LockClient;
use futures_util::stream::{StreamExt, iter, pending};
use http_body_util::BodyExt;
use hyper::Request;
use prost::Message;
use serde_json::json;
use std::convert::Infallible;
use tokio::time::timeout;
use tonic::{Code, Status};

const PUT: &str = "/etcdserverpb.KV/Put";
const SHORT: &str = "300m";

fn framed(message: &impl Message) -> Vec<u8> {
    [&[0][..], &u32::try_from(message.encoded_len()).unwrap().to_be_bytes(), &message.encode_to_vec()].concat()
}

/// A request stream that stays open after these bytes.
fn unfinished(bytes: Vec<u8>) -> Body {
    Body::from_stream(iter([Ok::<_, Infallible>(bytes)]).chain(pending()))
}

/// Returns the status with which a call ends.
async fn call(cluster: &Cluster, node: usize, path: &str, grpc_timeout: &str, body: impl Into<Body>) -> Status {
    let node = &cluster.nodes[node];
    let request = Request::post(url(node, path)).header("content-type", "application/grpc");
    let request = request.header("grpc-timeout", grpc_timeout).body(body.into()).unwrap();
    let mut connection = http2(cluster, node).await;
    let status = async {
        let (head, body) = connection.send_request(request).await.unwrap().into_parts();
        let body = body.collect().await.unwrap();
        Status::from_header_map(body.trailers().unwrap_or(&head.headers)).unwrap()
    };
    timeout(DEADLINE, status).await.unwrap_or_else(|_| panic!("{path} does not end"))
}

fn assert_exceeded(status: &Status) {
    assert_eq!((status.code(), status.message()), (Code::DeadlineExceeded, "context deadline exceeded"));
}

#[tokio::test(flavor = "multi_thread")]
async fn calls_and_streams_end_at_their_deadlines() {
    let mut cluster = Cluster::provision(1);
    cluster.nodes[0].set("api", "etcd_metrics", true);
    cluster.start_all().await;
    let channel = grpc(&cluster, &cluster.nodes[0], true).await;
    let grant = framed(&LeaseGrantRequest { ttl: 600, id: 7 });
    assert_eq!(call(&cluster, 0, "/etcdserverpb.Lease/LeaseGrant", "99999999H", grant).await.code(), Code::Ok);
    let held = LockClient::new(channel.clone()).lock(LockRequest { name: "l".into(), lease: 7 }).await.unwrap();

    let create = WatchCreateRequest { key: "key".into(), ..WatchCreateRequest::default() };
    let watch = WatchRequest { request_union: Some(RequestUnion::CreateRequest(create)) };
    for (path, body) in [
        ("/etcdserverpb.Watch/Watch", unfinished(framed(&watch))),
        ("/etcdserverpb.Lease/LeaseKeepAlive", unfinished(framed(&LeaseKeepAliveRequest { id: 7 }))),
        ("/v3electionpb.Election/Observe", framed(&LeaderRequest { name: "e".into() }).into()),
        ("/grpc.health.v1.Health/Watch", framed(&()).into()),
        (PUT, unfinished(vec![0])),
    ] {
        assert_exceeded(&call(&cluster, 0, path, SHORT, body).await);
    }

    // This call needs the time to join the queue.
    let lock = framed(&LockRequest { name: "l".into(), lease: 0 });
    assert_exceeded(&call(&cluster, 0, "/v3lockpb.Lock/Lock", "3S", lock).await);
    let queue = RangeRequest { range_end: "l0".into(), ..get("l/") };
    eventually("the waiter has left the queue", async || {
        let keys = KvClient::new(channel.clone()).range(queue.clone()).await.unwrap().into_inner().kvs;
        keys.iter().map(|kv| &kv.key).eq([&held.get_ref().key]).then_some(())
    })
    .await;
    let metrics = request(&cluster, &cluster.nodes[0], Request::get("/metrics").body(Body::empty()).unwrap()).await;
    let metrics = str::from_utf8(&metrics.body).unwrap();
    for method in ["Watch", "Lock"] {
        let series = format!("grpc_server_handled_total{{grpc_code=\"DeadlineExceeded\",grpc_method=\"{method}\"");
        assert!(metrics.lines().any(|line| line.starts_with(&series) && line.ends_with(" 1")), "{metrics}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_write_with_a_malformed_or_expired_timeout_is_not_applied() {
    let cluster = Cluster::start(1).await;
    let write = || framed(&put("key", "value"));
    assert_exceeded(&call(&cluster, 0, PUT, "0n", write()).await);
    for malformed in ["", "5s", "-1S", "123456789S"] {
        let status = call(&cluster, 0, PUT, malformed, write()).await;
        assert_eq!(status.code(), Code::Internal);
        assert!(status.message().starts_with(&format!("malformed grpc-timeout: \"{malformed}\"")), "{status}");
    }
    assert_eq!(call(&cluster, 0, PUT, "1H", write()).await.code(), Code::Ok);
    let mut kv = KvClient::new(grpc(&cluster, &cluster.nodes[0], true).await);
    assert_eq!(kv.range(get("key")).await.unwrap().into_inner().kvs[0].version, 1);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_write_that_exceeds_its_deadline_is_applied_at_most_once() {
    let mut cluster = Cluster::start(3).await;
    let follower = (cluster.agreed_leader().await + 1) % 3;
    let kv = KvClient::new(grpc(&cluster, &cluster.nodes[follower], true).await);
    let write = async || eventually("a write", async || kv.clone().put(put("other", "")).await.ok()).await;
    write().await;
    let others = [1, 2].map(|step| &cluster.nodes[(follower + step) % 3]);
    for node in others {
        node.pause().await;
    }
    assert_exceeded(&call(&cluster, follower, PUT, SHORT, framed(&put("key", ""))).await);
    others.iter().for_each(|node| node.resume());
    // The abandoned write does not block the session in which the follower forwards writes.
    write().await;
    let read = eventually("a read", async || kv.clone().range(get("key")).await.ok()).await.into_inner();
    assert!(read.kvs.iter().all(|kv| kv.version == 1), "{read:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn calls_to_the_json_gateway_have_deadlines_too() {
    let cluster = Cluster::start(1).await;
    let post = async |path: &str, grpc_timeout: &str, body: serde_json::Value| {
        let post = Request::post(path).header("Grpc-Timeout", grpc_timeout).body(body.to_string().into()).unwrap();
        timeout(DEADLINE, request(&cluster, &cluster.nodes[0], post)).await.unwrap()
    };
    let exceeded = json!({ "code": 4, "message": "context deadline exceeded" });
    assert_eq!(post("/v3/lock/lock", "1H", json!({ "name": "bA==" })).await.status, 200);
    let late = post("/v3beta/lock/lock", SHORT, json!({ "name": "bA==" })).await;
    assert_eq!((late.status.as_u16(), late.json()), (504, exceeded.clone()));
    let malformed = post("/v3/lock/lock", "soon", json!({ "name": "bA==" })).await;
    assert_eq!((malformed.status.as_u16(), &malformed.json()["code"]), (400, &json!(3)));

    // On a busy machine, the deadline may pass before the stream has begun.
    let watch = async || {
        let watch = post("/v3/watch", SHORT, json!({ "create_request": { "key": "bA==" } })).await;
        (watch.status == 200).then_some(watch.body)
    };
    let lines = eventually("a watch", watch).await;
    let last = str::from_utf8(&lines).unwrap().lines().last().unwrap();
    assert_eq!(last, json!({ "error": exceeded }).to_string());
}
