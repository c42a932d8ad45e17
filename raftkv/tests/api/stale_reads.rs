//! Tests stale reads on a node that restarts without a majority.

use crate::common::https::{grpc, request_as_nobody};
use crate::common::{Cluster, TestNode, eventually, get_stale};
use axum::body::Body;
use etcd_api::etcdserverpb::watch_client::WatchClient;
use etcd_api::etcdserverpb::watch_request::RequestUnion;
use etcd_api::etcdserverpb::{WatchCreateRequest, WatchRequest};

/// Returns a cluster in which only the first node runs, and has applied the key `precious`.
async fn last_survivor() -> Cluster {
    let mut cluster = Cluster::start(3).await;
    cluster.client().put(("precious", "value")).await.unwrap();
    let client = cluster.client_at(0);
    eventually("the first node to apply it", || get_stale(&client, "precious")).await;
    cluster.nodes[1].kill();
    cluster.nodes[2].kill();
    cluster
}

async fn start_survivor(cluster: &mut Cluster) {
    cluster.nodes[0].start();
    eventually("the node to serve", || cluster.nodes[0].status()).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn after_a_crash_they_are_refused_until_a_leader_has_brought_the_state_back() {
    let mut cluster = last_survivor().await;
    cluster.nodes[0].kill();
    start_survivor(&mut cluster).await;
    // A graceful shutdown does not make up for the crash before it.
    assert!(cluster.nodes[0].stop().success());
    start_survivor(&mut cluster).await;
    let options = format!("--level stale --timeout 2s --endpoints {}", cluster.nodes[0].client_address());
    for command in ["export", "snapshot save"] {
        cluster.says(&format!("raftkv-cli {command} {options} rescued"), 5, "raftkv recover");
        assert!(!cluster.path("rescued").exists());
    }
    cluster.sh("{ raftkv-cli status -o table --timeout 2s 2>&1 || true; } | grep 'is out of date'");
    cluster.nodes[1].start();
    assert!(get_stale(&cluster.client_at(0), "precious").await.is_some());
}

#[tokio::test(flavor = "multi_thread")]
async fn after_a_graceful_shutdown_they_are_served() {
    let mut cluster = last_survivor().await;
    // If the survivor is the leader, this leaves an entry in its log that is never applied.
    let options = format!("--timeout 1s --endpoints {}", cluster.nodes[0].client_address());
    cluster.sh(&format!("! raftkv-cli put {options} uncommitted value"));
    assert!(cluster.nodes[0].stop().success());
    start_survivor(&mut cluster).await;
    assert!(get_stale(&cluster.client_at(0), "precious").await.is_some());
}

#[tokio::test(flavor = "multi_thread")]
async fn after_a_crash_tokens_allow_monitoring_and_no_watch_starts_in_the_past() {
    let mut cluster = Cluster::start(3).await;
    let token = cluster.sh("raftkv-cli token create prometheus");
    cluster.settled().await;
    // The graceful shutdown flushes the token, and the crash loses the write after it.
    assert!(cluster.nodes[0].stop().success());
    cluster.nodes[0].start();
    cluster.client().put(("k", "unflushed")).await.unwrap();
    cluster.settled().await;
    cluster.nodes.iter_mut().for_each(TestNode::kill);
    start_survivor(&mut cluster).await;

    let scrape = hyper::Request::get("/metrics").header("authorization", format!("Bearer {}", token.trim()));
    assert_eq!(request_as_nobody(&cluster, &cluster.nodes[0], scrape.body(Body::empty()).unwrap()).await.status, 200);

    let create = RequestUnion::CreateRequest(WatchCreateRequest { key: "k".into(), ..Default::default() });
    let mut client = WatchClient::new(grpc(&cluster, &cluster.nodes[0], true).await);
    let responses = client.watch(tokio_stream::once(WatchRequest { request_union: Some(create) })).await;
    assert_eq!(responses.unwrap().into_inner().message().await.unwrap_err().code(), tonic::Code::Unavailable);
}
