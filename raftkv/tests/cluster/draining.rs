//! Tests the clients of a node that shuts down, is removed or is partitioned.

use crate::common::https::{grpc, stream};
use crate::common::{Cluster, DEADLINE, eventually};
use axum::body::{Body, to_bytes};
use etcd_api::etcdserverpb::watch_client::WatchClient;
use etcd_api::etcdserverpb::watch_request::RequestUnion;
use etcd_api::etcdserverpb::{WatchCreateRequest, WatchRequest};
use etcd_api::v3electionpb::CampaignRequest;
use etcd_api::v3electionpb::election_client::ElectionClient;
use protocol::proto::client as wire;
use protocol::{CallError, Request, Response};
use std::collections::BTreeSet;
use std::sync::Arc;
use tokio::task::JoinSet;
use tokio::time::timeout;
use tokio_stream::StreamExt;
use tonic::Code;
use transport::after;

async fn http_watch(cluster: &Cluster, node: usize) -> Body {
    stream(cluster, &cluster.nodes[node], hyper::Request::get("/v1/watch?prefix=k").body(Body::empty()).unwrap()).await
}

async fn assert_ends_as_unavailable(watch: Body) {
    let text = timeout(DEADLINE, to_bytes(watch, usize::MAX)).await.unwrap().unwrap();
    let text = String::from_utf8_lossy(&text);
    assert!(text.contains("event: problem") && text.contains(r#""code":"unavailable""#), "{text}");
}

#[tokio::test(flavor = "multi_thread")]
async fn every_write_without_a_session_has_a_known_outcome() {
    let mut cluster = Cluster::start(1).await;
    let (connection, mut writers) = (Arc::new(cluster.connection(0).await), JoinSet::new());
    for writer in 0..32 {
        let connection = connection.clone();
        writers.spawn(async move {
            let mut written = Vec::new();
            loop {
                let key = bytes::Bytes::from(format!("{writer}/{}", written.len()));
                match connection
                    .call(
                        Request::Put(wire::PutRequest { key: key.clone(), ..Default::default() }),
                        None,
                        after(DEADLINE),
                    )
                    .await
                {
                    Ok(Response::Put(_)) => written.push(key),
                    Ok(Response::Error(error)) if error.code() == wire::ErrorCode::Unavailable => return written,
                    Err(CallError::NotSent { .. }) => return written,
                    other => panic!("{other:?}"),
                }
            }
        });
    }
    eventually("writes", async || cluster.nodes[0].status().await.filter(|status| status.revision > 200)).await;
    assert!(cluster.nodes[0].stop().success());
    let acknowledged: BTreeSet<_> = writers.join_all().await.into_iter().flatten().collect();
    cluster.start_all().await;
    let (mut scan, mut found) =
        (cluster.client().scan(client::Scan::new(client::Range::all())).await.unwrap(), BTreeSet::new());
    while let Some(kv) = scan.next().await.unwrap() {
        found.insert(kv.key);
    }
    assert_eq!(found, acknowledged);
}

#[tokio::test(flavor = "multi_thread")]
async fn watches_end_with_an_error_on_which_clients_try_another_member() {
    let mut cluster = Cluster::start(3).await;
    let follower = (cluster.agreed_leader().await + 1) % 3;
    for is_removed in [false, true] {
        let create = RequestUnion::CreateRequest(WatchCreateRequest { key: "k".into(), ..Default::default() });
        let mut request = tonic::Request::new(tokio_stream::once(WatchRequest { request_union: Some(create) }));
        request.metadata_mut().insert("hasleader", "true".parse().unwrap());
        let mut client = WatchClient::new(grpc(&cluster, &cluster.nodes[follower], true).await);
        let mut responses = client.watch(request).await.unwrap().into_inner();
        assert!(responses.next().await.unwrap().unwrap().created);
        if is_removed {
            cluster.sh(&format!("raftkv-cli member remove {}", cluster.nodes[follower].name));
            assert!(cluster.nodes[follower].wait().success());
        } else {
            let over_http = http_watch(&cluster, follower).await;
            assert!(cluster.nodes[follower].stop().success());
            assert_ends_as_unavailable(over_http).await;
            cluster.nodes[follower].start();
            cluster.agreed_leader().await;
        }
        let error = timeout(DEADLINE, responses.next()).await.unwrap().unwrap().unwrap_err();
        assert!(error.code() == Code::Unavailable && !error.message().contains("no leader"), "{error:?}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_watch_over_http_ends_when_its_node_is_cut_off() {
    let mut cluster = Cluster::start(3).await;
    let watch = http_watch(&cluster, 0).await;
    cluster.nodes[1].kill();
    cluster.nodes[2].kill();
    assert_ends_as_unavailable(watch).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_waiting_candidate_keeps_its_place_when_its_member_shuts_down() {
    let mut cluster = Cluster::start(3).await;
    let follower = (cluster.agreed_leader().await + 1) % 3;
    let client = cluster.client();
    client.put(("vote/first", "the leader")).await.unwrap();
    let lease = client.create_lease(client::NewLease::new(10 * DEADLINE)).await.unwrap().id;
    let key = format!("vote/{lease:x}");
    let mut election = ElectionClient::new(grpc(&cluster, &cluster.nodes[follower], true).await);
    let request = CampaignRequest { name: "vote".into(), lease: lease.try_into().unwrap(), value: "next".into() };
    let campaign = tokio::spawn(async move { election.campaign(request).await });
    eventually("the candidate's key", async || client.get(key.clone()).await.ok()?.kv).await;
    assert!(cluster.nodes[follower].stop().success());
    let error = campaign.await.unwrap().unwrap_err();
    assert_eq!(error.code(), Code::Unavailable, "{error:?}");
    assert!(client.get(key).await.unwrap().kv.is_some());
}
