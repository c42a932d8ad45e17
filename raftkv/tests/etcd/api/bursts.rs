//! Tests bursts of requests on one stream, each in its own frame, as etcd's Go client sends them.

use crate::common::https::{http2, url};
use crate::common::{Cluster, DEADLINE};
use axum::body::Body;
use bytes::{Buf, BytesMut};
use client::NewLease;
use etcd_api::etcdserverpb::watch_request::RequestUnion;
use etcd_api::etcdserverpb::{
    LeaseKeepAliveRequest, LeaseKeepAliveResponse, WatchCancelRequest, WatchCreateRequest, WatchRequest, WatchResponse,
};
use prost::Message;
use std::convert::Infallible;
use std::time::Duration;
use tokio::time::timeout;
use tokio_stream::StreamExt;

/// Sends the requests, and returns one response for each. tonic would join them into large frames.
async fn call<R: Message + Default>(cluster: &Cluster, path: &str, requests: &[impl Message]) -> Vec<R> {
    let framed = |message: Vec<u8>| [&[0], &u32::try_from(message.len()).unwrap().to_be_bytes()[..], &message].concat();
    let frames: Vec<_> = requests.iter().map(|request| Ok::<_, Infallible>(framed(request.encode_to_vec()))).collect();
    let request = hyper::Request::post(url(&cluster.nodes[0], path)).header("content-type", "application/grpc");
    let request = request.body(Body::from_stream(tokio_stream::iter(frames))).unwrap();
    let mut connection = http2(cluster, &cluster.nodes[0]).await;
    let mut body = Body::new(connection.send_request(request).await.unwrap().into_body()).into_data_stream();
    let (mut received, mut responses) = (BytesMut::new(), Vec::new());
    while responses.len() < requests.len() {
        received.extend_from_slice(&timeout(DEADLINE, body.next()).await.unwrap().unwrap().unwrap());
        while let Some(&[_, a, b, c, d]) = received.first_chunk()
            && let length = u32::from_be_bytes([a, b, c, d]) as usize
            && received.len() >= 5 + length
        {
            received.advance(5);
            responses.push(R::decode(received.split_to(length)).unwrap());
        }
    }
    responses
}

#[tokio::test(flavor = "multi_thread")]
async fn every_keep_alive_of_a_burst_gets_its_response_in_order() {
    let cluster = Cluster::start(1).await;
    let lease = cluster.client().create_lease(NewLease::new(Duration::from_secs(600))).await.unwrap();
    let ids = [i64::try_from(lease.id).unwrap()].into_iter().chain(1 << 40..(1 << 40) + 999);
    let requests: Vec<_> = ids.cycle().take(8000).map(|id| LeaseKeepAliveRequest { id }).collect();
    let responses: Vec<LeaseKeepAliveResponse> = call(&cluster, "/etcdserverpb.Lease/LeaseKeepAlive", &requests).await;
    for (request, response) in requests.iter().zip(responses) {
        assert_eq!((response.id, response.ttl), (request.id, if request.id == requests[0].id { 600 } else { 0 }));
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn thousands_of_watches_are_created_and_canceled_at_once() {
    const WATCHES: i64 = 3000;
    let cluster = Cluster::start(1).await;
    let create = |_| RequestUnion::CreateRequest(WatchCreateRequest { key: "k".into(), ..Default::default() });
    let cancel = |watch_id| RequestUnion::CancelRequest(WatchCancelRequest { watch_id });
    let requests = (0..WATCHES).map(create).chain((0..WATCHES).map(cancel));
    let requests: Vec<_> = requests.map(|request| WatchRequest { request_union: Some(request) }).collect();
    let responses: Vec<WatchResponse> = call(&cluster, "/etcdserverpb.Watch/Watch", &requests).await;
    assert!(responses.iter().filter(|response| response.canceled).map(|response| response.watch_id).eq(0..WATCHES));
}
