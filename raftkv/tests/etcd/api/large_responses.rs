//! Responses that are larger than the buffers of a small node arrive complete.

use super::put;
use crate::common::https::{grpc, request};
use crate::common::{Cluster, DEADLINE};
use etcd_api::etcdserverpb::kv_client::KvClient;
use etcd_api::etcdserverpb::watch_client::WatchClient;
use etcd_api::etcdserverpb::watch_request::RequestUnion;
use etcd_api::etcdserverpb::{
    DeleteRangeRequest, PutRequest, RangeRequest, RequestOp, TxnRequest, WatchCreateRequest, WatchRequest, request_op,
};
use futures_util::future::join_all;
use futures_util::stream::iter;
use hyper::Request;
use protocol::proto::client as wire;
use tokio::time::timeout;
use transport::after;

const KEYS: u8 = 120;
const VALUE_BYTES: usize = 99_999;

#[tokio::test(flavor = "multi_thread")]
async fn a_large_list_in_json_and_a_large_revision_of_a_watch_are_streamed_whole() {
    let mut cluster = Cluster::provision(1);
    cluster.nodes[0].set("resources", "memory_mib", 128);
    cluster.start_all().await;
    let channel = grpc(&cluster, &cluster.nodes[0], true).await;
    let mut kv = KvClient::new(channel.clone());
    for number in 0..KEYS {
        let (key, value) = (vec![b'a', number].into(), vec![number; VALUE_BYTES].into());
        kv.put(PutRequest { key, value, ..put("", "") }).await.unwrap();
    }

    let list = Request::post("/v3/kv/range").body(r#"{"key": "YQ==", "range_end": "Yg=="}"#.into()).unwrap();
    let list = request(&cluster, &cluster.nodes[0], list).await.json();
    let lengths = list["kvs"].as_array().unwrap().iter().map(|kv| kv["value"].as_str().unwrap().len());
    assert!(lengths.eq([VALUE_BYTES / 3 * 4; KEYS as usize]));
    assert_eq!((list["count"].as_str(), list["header"]["revision"].as_str()), (Some("120"), Some("121")));

    let create = WatchCreateRequest { key: "a".into(), range_end: "b".into(), prev_kv: true, ..Default::default() };
    let requests = iter([WatchRequest { request_union: Some(RequestUnion::CreateRequest(create)) }]);
    let mut watches = WatchClient::new(channel).max_decoding_message_size(usize::MAX);
    let mut stream = watches.watch(requests).await.unwrap().into_inner();
    assert!(stream.message().await.unwrap().unwrap().created);
    kv.delete_range(DeleteRangeRequest { key: "a".into(), range_end: "b".into(), ..Default::default() }).await.unwrap();
    kv.put(put("a", "later")).await.unwrap();

    let mut next = async || timeout(DEADLINE, stream.message()).await.unwrap().unwrap().unwrap();
    let deleted = next().await;
    assert!(!deleted.fragment && deleted.events.len() == usize::from(KEYS), "{} events", deleted.events.len());
    for (number, event) in (0..).zip(deleted.events) {
        assert!(event.prev_kv.unwrap().value == vec![number; VALUE_BYTES]);
    }
    assert_eq!(next().await.events[0].kv.as_ref().unwrap().value, "later");
}

#[tokio::test(flavor = "multi_thread")]
async fn gets_and_transactions_beyond_the_budget_wait_for_memory_on_every_api() {
    let mut cluster = Cluster::provision(1);
    cluster.nodes[0].set("resources", "memory_mib", 128);
    cluster.start_all().await;
    let (kv, native) = (KvClient::new(grpc(&cluster, &cluster.nodes[0], true).await), cluster.connection(0).await);
    let value = vec![7; 500_000];
    kv.clone().put(PutRequest { value: value.clone().into(), ..put("a", "") }).await.unwrap();

    // Each API alone needs four times the budget.
    let range = RangeRequest { key: "a".into(), ..RangeRequest::default() };
    let transactions = (0..64).map(async |_| {
        let success = vec![RequestOp { request: Some(request_op::Request::RequestRange(range.clone())) }];
        let response = kv.clone().txn(TxnRequest { success, ..TxnRequest::default() }).await.unwrap().into_inner();
        assert!(prost::Message::encoded_len(&response) > value.len());
    });
    join_all(transactions).await;
    let gets = (0..64).map(async |_| {
        assert!(kv.clone().range(range.clone()).await.unwrap().into_inner().kvs[0].value == value);
    });
    join_all(gets).await;
    let native_gets = (0..64).map(async |_| {
        let get = protocol::Request::Get(wire::GetRequest { key: "a".into(), ..wire::GetRequest::default() });
        let protocol::Response::Get(reply) = native.call(get, None, after(DEADLINE)).await.unwrap() else {
            panic!("the get has failed")
        };
        assert!(reply.kv.unwrap().value == value);
    });
    join_all(native_gets).await;
}
