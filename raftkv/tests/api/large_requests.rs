//! Tests requests that would take far more memory than their size if they were decoded.

use crate::api::streaming::memory_kib;
use crate::common::Cluster;
use crate::common::https::{grpc, request};
use etcd_api::etcdserverpb::kv_client::KvClient;
use etcd_api::etcdserverpb::{RequestOp, TxnRequest};
use protocol::proto::client as wire;
use protocol::{Request, Response};
use transport::after;

/// Covers the noise of the allocator and the buffers of a connection.
const SLACK_BYTES: usize = 24 << 20;

/// Checks that the node's memory grows by at most four times the size of the request.
async fn assert_bounded(cluster: &Cluster, request_bytes: usize, refusal: impl Future<Output = ()>) {
    let node = cluster.nodes[0].child.as_ref().unwrap().id();
    std::fs::write(format!("/proc/{node}/clear_refs"), "5").unwrap();
    let before = memory_kib(node, "VmRSS").unwrap();
    refusal.await;
    let taken = usize::try_from(memory_kib(node, "VmHWM").unwrap().saturating_sub(before) << 10).unwrap();
    assert!(taken <= 4 * request_bytes + SLACK_BYTES, "{taken} bytes for a request of {request_bytes}");
}

#[tokio::test(flavor = "multi_thread")]
async fn too_many_operations_are_refused_before_they_are_decoded() {
    const COUNT: usize = 700_000;
    let cluster = Cluster::start(1).await;
    let node = &cluster.nodes[0];
    let many = vec![r#"{"get":{"key":"k"}}"#; COUNT / 4].join(",");
    for (path, body) in
        [("/v1/txn", format!(r#"{{"then":[{many}]}}"#)), ("/raft/propose", format!(r#"{{"txn":{{"then":[{many}]}}}}"#))]
    {
        assert_bounded(&cluster, body.len(), async {
            let response = request(&cluster, node, hyper::Request::post(path).body(body.clone().into()).unwrap()).await;
            assert!(
                response.status == 413 && response.json()["detail"].to_string().contains("transaction_operations_max")
            );
        })
        .await;
    }
    let body = format!(r#"{{"success":[{}]}}"#, vec!["{}"; COUNT].join(","));
    assert_bounded(&cluster, body.len(), async {
        let post = hyper::Request::post("/v3/kv/txn").body(body.clone().into()).unwrap();
        assert_eq!(
            request(&cluster, node, post).await.json()["message"],
            "etcdserver: too many operations in txn request"
        );
    })
    .await;
    assert_bounded(&cluster, 2 * COUNT, async {
        let transaction = TxnRequest { success: vec![RequestOp::default(); COUNT], ..TxnRequest::default() };
        let error = KvClient::new(grpc(&cluster, node, true).await).txn(transaction).await.unwrap_err();
        assert_eq!(error.message(), "etcdserver: too many operations in txn request");
    })
    .await;
    let transaction = wire::Transaction { success: vec![wire::Operation::default(); COUNT], ..Default::default() };
    for sent in [
        Request::Transaction(wire::TransactionRequest { transaction: Some(transaction), ..Default::default() }),
        Request::MemberChange(wire::MemberChangeRequest {
            edits: vec![Default::default(); COUNT],
            ..Default::default()
        }),
    ] {
        assert_bounded(&cluster, 2 * COUNT, async {
            let Ok(Response::Error(error)) =
                cluster.connection(0).await.call(sent, None, after(crate::common::DEADLINE)).await
            else {
                panic!("it is accepted")
            };
            assert_eq!(error.code(), wire::ErrorCode::TooLarge);
        })
        .await;
    }
}

#[test]
fn the_cli_stops_parsing_a_transaction_that_no_cluster_accepts() {
    let cluster = Cluster::provision(1);
    let json = format!(r#"{{"then":[{}]}}"#, vec![r#"{"get":{"key":"k"}}"#; 20_000].join(","));
    for text in [json, format!("then {{ {} }}", "get k\n".repeat(20_000))] {
        std::fs::write(cluster.path("transaction"), text).unwrap();
        cluster.says("raftkv-cli txn < transaction", 2, "more than 16384 compares and operations");
    }
}
