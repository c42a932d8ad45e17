//! Tests that the expiry of a token does not depend on the lease of its row.

use crate::common::https::request_as_nobody;
use crate::common::{Cluster, eventually};
use axum::body::Body;
use hyper::Request;
use pki::token::{TokenRow, key_of};
use std::time::Duration;

#[tokio::test(flavor = "multi_thread")]
async fn an_expired_token_stays_expired_after_a_restore() {
    let cluster = Cluster::start(1).await;
    let valid = cluster.sh("raftkv-cli token create ci");
    // In a backup, a token has a lease with its whole TTL, however long ago the token has expired.
    let (id, expired, row) = TokenRow::create("ci".into(), Duration::ZERO);
    let row = serde_json::to_vec(&TokenRow { expires: row.expires - 1, ..row }).unwrap();
    cluster.client().put(client::Put::new(key_of(&id), row).ttl(Duration::from_hours(1))).await.unwrap();
    cluster.sh("raftkv-cli snapshot save backup");

    let restored = cluster.restored("backup", 1).await;
    for (method, path, body) in
        [("PUT", "/v1/kv/k", "v"), ("POST", "/v3/kv/put", r#"{"key": "aw=="}"#), ("GET", "/metrics", "")]
    {
        let status = async |token: &str| {
            let request =
                Request::builder().method(method).uri(path).header("authorization", format!("Bearer {token}"));
            request_as_nobody(&restored, &restored.nodes[0], request.body(Body::from(body)).unwrap()).await.status
        };
        eventually(path, async || status(&valid).await.is_success().then_some(())).await;
        assert_eq!(status(&expired).await, 401, "{path}");
    }
}
