//! Tests that a node whose state no longer shows access control does not let everybody in.

use super::access::{folder, guarded};
use crate::common::https::request_with;
use crate::common::{TestNode, eventually};
use axum::body::Body;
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
