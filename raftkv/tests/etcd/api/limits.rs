//! Tests large requests and responses, many concurrent calls, and invalid calls.

use super::{Watches, get, put, refusal};
use crate::common::https::{grpc, http2, url};
use crate::common::{Cluster, DEADLINE, eventually};
use axum::body::Body;
use etcd_api::etcdserverpb::kv_client::KvClient;
use etcd_api::etcdserverpb::watch_client::WatchClient;
use etcd_api::etcdserverpb::watch_request::RequestUnion;
use etcd_api::etcdserverpb::{DeleteRangeRequest, PutRequest, RangeRequest, WatchCreateRequest};
use futures_util::future::join_all;
use tokio::time::timeout;
use tonic::transport::{Channel, Endpoint};
use tonic::{Code, Request, Status};

fn all() -> RangeRequest {
    RangeRequest { range_end: "k0".into(), ..get("k/") }
}

/// Writes the keys `k/000` and so on. Each value is filled with the number of its key.
async fn fill(channel: &Channel, count: u8, value_bytes: usize) {
    for number in 0..count {
        let (key, value) = (format!("k/{number:03}").into(), vec![number; value_bytes].into());
        KvClient::new(channel.clone()).put(PutRequest { key, value, ..PutRequest::default() }).await.unwrap();
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn bad_calls_get_the_errors_of_etcd() {
    let cluster = Cluster::start(1).await;
    let node = &cluster.nodes[0];
    let mut kv = KvClient::new(grpc(&cluster, node, true).await);
    let of = |bytes| PutRequest { value: vec![0; bytes].into(), ..put("k", "") };
    kv.put(of(1_500_000)).await.unwrap();
    let too_large = (Code::InvalidArgument, "etcdserver: request is too large".to_owned());
    assert_eq!(refusal(kv.put(of(1_600_000)).await), too_large);
    let unread = "grpc: received message larger than max (3000008 vs. 2097152)".to_owned();
    assert_eq!(refusal(kv.put(of(3_000_000)).await), (Code::ResourceExhausted, unread));

    let mut connection = http2(&cluster, node).await;
    for (path, text) in [
        ("/etcdserverpb.KV/Nothing", "unknown method Nothing for service etcdserverpb.KV"),
        ("/etcdserverpb.Nothing/Range", "unknown service etcdserverpb.Nothing"),
    ] {
        let call = hyper::Request::post(url(node, path)).header("content-type", "application/grpc");
        let answer = connection.send_request(call.body(Body::from(vec![0; 5])).unwrap()).await.unwrap();
        let status = Status::from_header_map(answer.headers()).unwrap();
        assert_eq!((status.code(), status.message()), (Code::Unimplemented, text));
    }

    let without_tls = Endpoint::from_shared(url(node, "").replace("https", "http")).unwrap().connect_lazy();
    assert!(timeout(DEADLINE, KvClient::new(without_tls).put(put("k", "v"))).await.unwrap().is_err());
    assert_eq!(kv.range(get("k")).await.unwrap().get_ref().kvs[0].version, 1, "nothing else was written");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_call_that_needs_a_leader_is_refused_without_one() {
    let mut cluster = Cluster::start(2).await;
    KvClient::new(grpc(&cluster, &cluster.nodes[0], true).await).put(put("k", "v")).await.unwrap();
    cluster.nodes[1].kill();
    eventually("no leader", async || cluster.nodes[0].status().await.filter(|it| it.leader.is_none())).await;
    let mut kv = KvClient::new(grpc(&cluster, &cluster.nodes[0], true).await);
    let stale = RangeRequest { serializable: true, ..get("k") };
    kv.range(stale.clone()).await.unwrap();
    let mut request = Request::new(stale);
    request.metadata_mut().insert("hasleader", "true".parse().unwrap());
    assert_eq!(refusal(kv.range(request).await), (Code::Unavailable, "etcdserver: no leader".to_owned()));
}

#[tokio::test(flavor = "multi_thread")]
async fn large_answers_arrive_whole_or_in_the_fragments_asked_for() {
    let cluster = Cluster::start(1).await;
    let channel = grpc(&cluster, &cluster.nodes[0], true).await;
    fill(&channel, 100, 100_000).await;
    let mut kv = KvClient::new(channel.clone()).max_decoding_message_size(usize::MAX);
    for (limit, length) in [(0, 100), (70, 70), (3, 3)] {
        let list = kv.range(RangeRequest { limit, ..all() }).await.unwrap().into_inner();
        assert_eq!((list.kvs.len(), list.count, list.more), (length, 100, limit > 0));
        assert_eq!(list.header.unwrap().revision, 101);
        assert!(list.kvs.iter().zip(0..).all(|(kv, number)| kv.value == vec![number; 100_000]));
    }

    // This creates a revision of 10 MB for a client that accepts messages of up to 4 MiB.
    let mut watches = Watches::open(channel).await;
    let RangeRequest { key, range_end, .. } = all();
    let delete = DeleteRangeRequest { key: key.clone(), range_end: range_end.clone(), prev_kv: false };
    let create = WatchCreateRequest { key, range_end, prev_kv: true, fragment: true, ..WatchCreateRequest::default() };
    watches.ask(RequestUnion::CreateRequest(create)).await;
    assert!(watches.next().await.created);
    kv.delete_range(delete).await.unwrap();
    let mut events = 0;
    while events < 100 {
        let part = watches.next().await;
        events += part.events.len();
        assert_eq!(part.fragment, events < 100);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn each_page_of_a_list_counts_the_rest_at_its_revision() {
    let cluster = Cluster::start(1).await;
    let channel = grpc(&cluster, &cluster.nodes[0], true).await;
    fill(&channel, 10, 1).await;
    let mut kv = KvClient::new(channel);
    let mut request = RangeRequest { limit: 3, ..all() };
    for rest in [10, 7, 4, 1] {
        let page = kv.range(request.clone()).await.unwrap().into_inner();
        assert_eq!((page.count, page.more), (rest, rest > 3));
        request.key = [&page.kvs.last().unwrap().key[..], &[0]].concat().into();
        request.revision = 11;
        let revision = kv.put(put("k/later", "")).await.unwrap().into_inner().header.unwrap().revision;
        let later = kv.range(RangeRequest { revision, ..request.clone() }).await.unwrap().into_inner();
        assert_eq!(later.count, (rest - 3).max(0) + 1);
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow: make test-all"]
async fn a_client_that_opens_streams_without_end_is_refused() {
    const STREAMS_MAX: usize = 1 << 15;
    const PER_CONNECTION: usize = 4096;
    let cluster = Cluster::start(1).await;
    let connect = async || grpc(&cluster, &cluster.nodes[0], true).await;
    let open = async |channel: &Channel| WatchClient::new(channel.clone()).watch(tokio_stream::empty()).await;
    let mut streams = Vec::new();
    while streams.len() < STREAMS_MAX {
        let channel = connect().await;
        let opened = (0..PER_CONNECTION).map(async |_| open(&channel).await.unwrap());
        streams.extend(timeout(DEADLINE, join_all(opened)).await.unwrap());
    }
    // A further connection gets a part of the reserve.
    let channel = connect().await;
    let reserve = timeout(DEADLINE, join_all((0..PER_CONNECTION).map(|_| open(&channel)))).await.unwrap();
    assert_eq!(reserve.iter().filter(|opened| opened.is_ok()).count(), STREAMS_MAX / 16);
    let too_many = (Code::ResourceExhausted, "etcdserver: too many requests".to_owned());
    assert_eq!(refusal(open(&channel).await), too_many);
    KvClient::new(channel.clone()).range(get("k")).await.unwrap();
    open(&connect().await).await.unwrap();
    drop(streams);
    eventually("a free slot", async || open(&channel).await.ok()).await;
}
