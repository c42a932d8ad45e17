//! A stream is checked again while it runs.

use super::{add_root, authorized, get};
use crate::common::https::{grpc, http2, http2_with, url};
use crate::common::{Cluster, DEADLINE};
use axum::body::{Body, to_bytes};
use etcd_api::etcdserverpb::SnapshotRequest;
use etcd_api::etcdserverpb::maintenance_client::MaintenanceClient;
use futures_util::StreamExt;
use serde_json::Value;
use tokio::time::timeout;

/// Far more than the buffers between a node and its client hold.
const DATA_MIB: usize = 24;
const REVOKE_ROLE: &str = "raftkv-cli --cert boss/client.crt --key boss/client.key user revoke admin root";

async fn cluster_with_data() -> Cluster {
    let cluster = Cluster::start(1).await;
    cluster.sh("raftkv-cli auth enable --become-root");
    add_root(&cluster, "boss");
    let client = cluster.client();
    // Random bytes keep their size in a snapshot.
    let value: Vec<u8> = (0..1 << 16).flat_map(|_| rand::random::<u128>().to_be_bytes()).collect();
    for number in 0..DATA_MIB {
        client.put((format!("data/{number:02}"), value.clone())).await.unwrap();
    }
    cluster
}

#[tokio::test(flavor = "multi_thread")]
async fn a_snapshot_ends_when_its_role_is_revoked() {
    let cluster = cluster_with_data().await;
    let mut maintenance = MaintenanceClient::new(grpc(&cluster, &cluster.nodes[0], true).await);
    let mut stream = maintenance.snapshot(SnapshotRequest {}).await.unwrap().into_inner();
    let first = stream.message().await.unwrap().unwrap();
    assert!(first.remaining_bytes > (DATA_MIB as u64) << 19, "the snapshot is too small for this test");
    cluster.sh(REVOKE_ROLE);
    loop {
        match timeout(DEADLINE, stream.message()).await.unwrap() {
            Ok(part) => assert!(part.is_some_and(|part| part.remaining_bytes > 0), "the whole snapshot has arrived"),
            Err(status) => break assert_eq!(status.code(), tonic::Code::PermissionDenied, "{status}"),
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_scan_ends_when_its_role_is_revoked() {
    let cluster = cluster_with_data().await;
    let node = &cluster.nodes[0];
    let mut scan = cluster.client().scan(client::Scan::new(client::Range::prefix("data/"))).await.unwrap();
    scan.next().await.unwrap().unwrap();
    let range = http2(&cluster, node).await.send_request(get(&url(node, "/v1/range?prefix=data/"))).await.unwrap();
    assert_eq!(range.status(), 200);
    cluster.sh(REVOKE_ROLE);
    loop {
        match scan.next().await {
            Ok(kv) => assert!(kv.is_some(), "the whole range has arrived"),
            Err(error) => break assert!(error.is_permission(), "{error}"),
        }
    }
    let body = timeout(DEADLINE, to_bytes(Body::new(range.into_body()), usize::MAX)).await.unwrap();
    assert!(body.is_err(), "the HTTP response looks complete");
}

/// Opens a stream with a token, revokes the token, writes a key, and reads the stream to its end. `reveals`
/// receives the text so far and the index of that write.
async fn assert_ends_with_its_token(path: &str, reveals: impl Fn(&str, u64) -> bool) {
    let cluster = Cluster::start(1).await;
    let node = &cluster.nodes[0];
    let bearer = format!("Bearer {}", cluster.sh("raftkv-cli token create admin"));
    let record = pki::token::record_of(&cluster.sh("raftkv-cli token list | cut -f 1"));
    let mut connection = http2_with(&cluster, node, None).await;
    let response = connection.send_request(authorized(get(&url(node, path)), &bearer)).await.unwrap();
    assert_eq!(response.status(), 200);
    let mut parts = Body::new(response.into_body()).into_data_stream();

    // One client makes both requests, so that a periodic check would come too late.
    let client = cluster.client();
    client.change_record(protocol::proto::control::RecordChange::removal(record)).await.unwrap();
    let index = client.put(("app/secret", "1")).await.unwrap().index;
    let mut text = String::new();
    let read = async {
        while let Some(Ok(part)) = parts.next().await {
            text.push_str(&String::from_utf8_lossy(&part));
            assert!(!reveals(&text, index), "the write at index {index} was delivered: {text}");
        }
    };
    timeout(DEADLINE, read).await.expect("the stream ends");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_watch_delivers_nothing_after_its_token_is_revoked() {
    assert_ends_with_its_token("/v1/watch?prefix=app/", |text, _| text.contains("app/secret")).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn an_event_stream_delivers_nothing_after_its_token_is_revoked() {
    let index_of = |line: &str| serde_json::from_str::<Value>(line.strip_prefix("data:")?).ok()?["index"].as_u64();
    assert_ends_with_its_token("/raft/events", |text, index| text.lines().any(|line| index_of(line) >= Some(index)))
        .await;
}
