//! Tests that a node whose state no longer shows access control does not let everybody in.

use super::access::{folder, guarded};
use crate::common::https::{http2_with, request_with, url};
use crate::common::{TestNode, eventually};
use axum::body::{Body, to_bytes};
use futures_util::future::join_all;
use hyper::Request;

#[tokio::test(flavor = "multi_thread")]
async fn a_crashed_node_refuses_what_needs_root_until_it_knows_the_roles_again() {
    let mut cluster = guarded(3).await;
    let user = folder(&cluster, "reader");
    cluster.nodes.iter_mut().for_each(TestNode::kill);
    // The first node is alone, and the second node completes a majority.
    for (started, expected) in [(0, 503), (1, 403)] {
        cluster.nodes[started].start();
        eventually("the node to serve", || cluster.nodes[started].status()).await;
        let requests = [
            ("POST", "/v3/maintenance/alarm", r#"{"action":"ACTIVATE","alarm":"NOSPACE","memberID":1}"#),
            ("POST", "/v3/maintenance/snapshot", ""),
            ("POST", "/v3/maintenance/hash", ""),
            ("GET", "/raft/top", ""),
        ];
        let (cluster, user) = (&cluster, &user);
        join_all(requests.map(|(method, path, body)| {
            eventually(path, move || async move {
                let request = Request::builder().method(method).uri(path).body(Body::from(body)).unwrap();
                let status = request_with(cluster, &cluster.nodes[0], Some(user), request).await.status;
                assert!(status == 503 || status == expected, "{path}: {status}");
                (status == expected).then_some(())
            })
        }))
        .await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_token_that_was_revoked_while_a_node_was_down_gains_nothing_by_waiting_there_for_a_leader() {
    let mut cluster = guarded(3).await;
    folder(&cluster, "reader");
    let token = cluster.sh("raftkv-cli token create admin");
    cluster.settled().await;
    assert!(cluster.nodes[0].stop().success());
    cluster.sh("raftkv-cli token revoke $(raftkv-cli token list | cut -f 1); raftkv-cli put secret later");
    cluster.nodes[1..].iter_mut().for_each(TestNode::kill);
    cluster.nodes[0].start();
    eventually("the node to count as cut off", async || {
        cluster.nodes[0].status().await.filter(|it| it.uptime_ms > 3000)
    })
    .await;

    let mut connection = http2_with(&cluster, &cluster.nodes[0], None).await;
    let requests = [
        ("POST", "/v3/auth/user/grant", r#"{"user":"reader","role":"root"}"#),
        ("PUT", "/v1/kv/written", "1"),
        ("GET", "/v1/kv/secret", ""),
    ];
    let responses = requests.map(|(method, path, body)| {
        let request = Request::builder().method(method).uri(url(&cluster.nodes[0], path));
        connection
            .send_request(request.header("authorization", format!("Bearer {token}")).body(Body::from(body)).unwrap())
    });
    cluster.nodes[1..].iter_mut().for_each(TestNode::start);
    for response in join_all(responses).await.into_iter().flatten().filter(|it| it.status().is_success()) {
        to_bytes(Body::new(response.into_body()), usize::MAX).await.expect_err("the response must be aborted");
    }
    cluster.agreed_leader().await;
    cluster.says("raftkv-cli get written", 3, "not found");
    cluster.says("raftkv-cli --cert reader/client.crt --key reader/client.key get secret", 7, "may not read");
}
