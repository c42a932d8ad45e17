//! Watchers that never read their events.

use super::Cluster;
use super::https::{http2, stream, url};
use axum::body::Body;
use etcd_api::etcdserverpb::watch_request::RequestUnion;
use etcd_api::etcdserverpb::{WatchCreateRequest, WatchRequest};
use hyper::Request;
use prost::Message;
use protocol::proto::client as wire;
use std::any::Any;

#[derive(Debug, Clone, Copy)]
pub(crate) enum WatchApi {
    Grpc,
    EtcdJson,
    Http,
    Native,
}

impl WatchApi {
    pub(crate) const ALL: [WatchApi; 4] = [WatchApi::Grpc, WatchApi::EtcdJson, WatchApi::Http, WatchApi::Native];

    /// Watches the key `k` at the first node from this revision on, until the result is dropped.
    pub(crate) async fn stall(self, cluster: &Cluster, count: usize, revision: u64) -> Vec<Box<dyn Any>> {
        let node = &cluster.nodes[0];
        let mut grpc = http2(cluster, node).await;
        let native = cluster.connection(0).await;
        let mut held: Vec<Box<dyn Any>> = Vec::new();
        for _ in 0..count {
            held.push(match self {
                WatchApi::Grpc => {
                    let start_revision = revision.cast_signed();
                    let create = WatchCreateRequest { key: "k".into(), start_revision, ..Default::default() };
                    let request = WatchRequest { request_union: Some(RequestUnion::CreateRequest(create)) };
                    let body = [vec![0; 4], request.encode_length_delimited_to_vec()].concat();
                    let call = Request::post(url(node, "/etcdserverpb.Watch/Watch"));
                    let call = call.header("content-type", "application/grpc").body(body.into()).unwrap();
                    Box::new(grpc.send_request(call).await)
                }
                WatchApi::EtcdJson => {
                    let body = format!(r#"{{"create_request":{{"key":"aw==","start_revision":{revision}}}}}"#);
                    Box::new(stream(cluster, node, Request::post("/v3/watch").body(body.into()).unwrap()).await)
                }
                WatchApi::Http => {
                    let watch = Request::get(format!("/v1/watch?prefix=k&rev={revision}"));
                    Box::new(stream(cluster, node, watch.body(Body::empty()).unwrap()).await)
                }
                WatchApi::Native => {
                    let range = Some(wire::KeyRange { start: "k".into(), end: Some("l".into()) });
                    let request = wire::WatchRequest { range, from_revision: Some(revision), ..Default::default() };
                    Box::new(native.watch(&request).await.unwrap())
                }
            });
        }
        held.push(Box::new((grpc, native)));
        held
    }
}
