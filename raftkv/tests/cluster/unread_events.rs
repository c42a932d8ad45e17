//! Watchers that stop reading take a bounded amount of memory, and do not keep events from other watchers.

use crate::common::https::{grpc, request};
use crate::common::stalled::WatchApi;
use crate::common::{Cluster, DEADLINE, eventually};
use axum::body::Body;
use etcd_api::etcdserverpb::watch_client::WatchClient;
use etcd_api::etcdserverpb::watch_request::RequestUnion;
use etcd_api::etcdserverpb::{WatchCreateRequest, WatchRequest};
use futures_util::stream::iter;
use hyper::Request;
use tokio::time::timeout;

const MEMORY_MIB: i64 = 128;
const LIMIT_BYTES: f64 = (MEMORY_MIB << 20) as f64 / 16.0;
const VALUES: usize = 6;

async fn start_with_large_values(key: impl Fn(usize) -> String) -> Cluster {
    let mut cluster = Cluster::provision(1);
    cluster.nodes[0].set("resources", "memory_mib", MEMORY_MIB);
    cluster.start_all().await;
    let client = cluster.client();
    for number in 0..VALUES {
        client.put((key(number), vec![b'v'; 500_000])).await.unwrap();
    }
    cluster
}

async fn unread_bytes(cluster: &Cluster) -> f64 {
    let metrics = request(cluster, &cluster.nodes[0], Request::get("/metrics").body(Body::empty()).unwrap()).await;
    let metrics = String::from_utf8_lossy(&metrics.body);
    let value =
        metrics.lines().find_map(|it| it.strip_prefix("raftkv_memory_part_used_bytes{part=\"unread_events\"} "));
    value.unwrap().parse().unwrap()
}

/// Creates watches on one stream, and checks that each of them gets exactly the events of these revisions.
async fn read_events(cluster: &Cluster, watches: usize, revisions: &[i64]) {
    let create = |number: usize| WatchCreateRequest {
        key: "k".into(),
        range_end: "l".into(),
        start_revision: revisions[0],
        prev_kv: true,
        fragment: number % 2 == 1,
        ..WatchCreateRequest::default()
    };
    let request = |create| WatchRequest { request_union: Some(RequestUnion::CreateRequest(create)) };
    let requests: Vec<_> = (0..watches).map(create).map(request).collect();
    let mut client = WatchClient::new(grpc(cluster, &cluster.nodes[0], true).await);
    let mut stream = client.watch(iter(requests)).await.unwrap().into_inner();
    let mut received = vec![Vec::new(); watches];
    while received.iter().any(|own| own.len() < revisions.len()) {
        let response = timeout(DEADLINE, stream.message()).await.unwrap().unwrap().unwrap();
        let own = &mut received[usize::try_from(response.watch_id).unwrap()];
        own.extend(response.events.into_iter().map(|event| event.kv.unwrap().mod_revision));
    }
    assert_eq!(received, vec![revisions; watches]);
}

#[tokio::test(flavor = "multi_thread")]
async fn stalled_watchers_are_charged_and_yield_to_a_watcher_that_looks_the_same() {
    let cluster = start_with_large_values(|_| "k".to_owned()).await;
    for api in WatchApi::ALL {
        let stalled = api.stall(&cluster, 30, 2).await;
        let is_full = async || Some(unread_bytes(&cluster).await).filter(|bytes| *bytes > LIMIT_BYTES / 2.0);
        let charged = eventually(&format!("the events of {api:?}"), is_full).await;
        assert!(charged < 4.0 * LIMIT_BYTES, "{api:?}: {charged}");
        read_events(&cluster, 1, &[6, 7]).await;
        drop(stalled);
        let is_free = async || (unread_bytes(&cluster).await == 0.0).then_some(());
        eventually(&format!("the memory of {api:?}"), is_free).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn watches_on_one_stream_complete_a_large_revision_although_they_exceed_the_memory_together() {
    let cluster = start_with_large_values(|number| format!("k{number}")).await;
    cluster.run("del --prefix k");
    read_events(&cluster, 12, &[8; VALUES]).await;
}
