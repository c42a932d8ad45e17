//! Tests that tokens are independent of the keys, and what a restore does to credentials
//! (`docs/decisions/0048-credentials.md`).

use crate::common::https::{request, request_as_nobody};
use crate::common::{Cluster, eventually};
use axum::body::Body;
use hyper::Request;
use pki::token::{TokenRow, record_of};
use protocol::proto::control::RecordChange;
use std::time::Duration;

/// Whether the first node lets the holder of this token write.
pub(crate) async fn can_write(cluster: &Cluster, token: &str) -> bool {
    let request = Request::put("/v1/kv/k").header("authorization", format!("Bearer {token}"));
    let status = request_as_nobody(cluster, &cluster.nodes[0], request.body(Body::from("v")).unwrap()).await.status;
    assert!(status.is_success() || status == 401, "{status}");
    status.is_success()
}

#[tokio::test(flavor = "multi_thread")]
async fn no_change_of_keys_revokes_or_creates_a_token() {
    let cluster = Cluster::start(1).await;
    let token = cluster.sh("raftkv-cli token create admin");
    assert_eq!(cluster.sh("raftkv-cli scan; raftkv-cli lease list"), "");
    cluster.sh("raftkv-cli put a 1; raftkv-cli del --prefix ''");
    assert!(can_write(&cluster, &token).await);

    // Version 0.3.0 exported a token as this key.
    let (id, old, row) = TokenRow::create("admin".into(), Duration::from_hours(1));
    let line =
        serde_json::json!({ "key": format!(".raftkv/tokens/{id}"), "value": serde_json::to_string(&row).unwrap() });
    std::fs::write(cluster.path("old.ndjson"), line.to_string()).unwrap();
    assert_eq!(cluster.sh("raftkv-cli import old.ndjson -o plain"), "1");
    assert!(!can_write(&cluster, &old).await);
    cluster.sh("raftkv-cli snapshot save backup");
    assert!(!can_write(&cluster.restored("backup", 1).await, &old).await);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_restore_to_an_earlier_time_keeps_the_later_revocations() {
    let mut cluster = Cluster::start(1).await;
    let [kept, revoked] = ["kept", "revoked"].map(|_| cluster.sh("raftkv-cli token create admin"));
    let revision = cluster.sh("raftkv-cli user add ann --role root >&2; echo old | raftkv-cli user password ann >&2
        raftkv-cli user certificate ann --ca-dir out/ca --out ann >&2; raftkv-cli put color good");
    let mut backup = cluster.spawn("raftkv backup --to backups --follow", "backup.log");
    cluster.until("raftkv catalog backups | grep revision").await;
    let last = cluster.sh(&format!(
        "(raftkv-cli put color bad; raftkv-cli token revoke {revoked}; raftkv-cli cert revoke ann/client.crt
        echo new | raftkv-cli user password ann) >&2; raftkv-cli put last 1"
    ));
    cluster.until(&format!("raftkv catalog backups | grep 'to {last}$'")).await;
    backup.kill();
    cluster.nodes[0].kill();

    let restored = cluster.restored(&format!("backups --rev {revision} --ca-dir out/ca 2>said"), 1).await;
    let said = cluster.sh("cat said");
    assert!(said.contains("Kept 3 revocations") && said.contains("cannot know what was revoked after"), "{said}");
    assert_eq!(restored.sh("raftkv-cli get color"), "good");
    assert!(can_write(&restored, &kept).await && !can_write(&restored, &revoked).await);
    assert_eq!(restored.sh("raftkv-cli token list | wc -l"), "1");
    let ann = cluster.path("ann").display().to_string();
    restored.says(&format!("raftkv-cli get color --cert {ann}/client.crt --key {ann}/client.key"), 7, "revoked");
    for (password, is_valid) in [("old", false), ("new", true)] {
        let login = Body::from(format!(r#"{{"name": "ann", "password": "{password}"}}"#));
        let request = Request::post("/v3/auth/authenticate").body(login).unwrap();
        let response = request_as_nobody(&restored, &restored.nodes[0], request).await;
        assert_eq!(response.status.is_success(), is_valid, "{password}: {response:?}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_password_hash_is_refused_and_the_password_stays() {
    let cluster = Cluster::start(1).await;
    cluster.sh("raftkv-cli user add ann; echo old | raftkv-cli user password ann");
    let post = async |path: &str, body: &'static str| {
        let post = Request::post(format!("/v3/auth/{path}")).body(Body::from(body)).unwrap();
        request(&cluster, &cluster.nodes[0], post).await.status
    };
    assert_eq!(post("user/changepw", r#"{"name": "ann", "hashedPassword": "aGFzaA=="}"#).await, 400);
    assert_eq!(post("user/add", r#"{"name": "bob", "hashedPassword": "aGFzaA=="}"#).await, 400);
    assert_eq!(post("authenticate", r#"{"name": "ann", "password": "old"}"#).await, 200);
}

#[tokio::test(flavor = "multi_thread")]
async fn an_expired_token_stays_expired_after_a_restore() {
    let cluster = Cluster::start(1).await;
    let valid = cluster.sh("raftkv-cli user add ci --role root >&2; raftkv-cli token create ci");
    // In a backup, a record keeps its remaining time, however long ago the token has expired.
    let (id, expired, row) = TokenRow::create("ci".into(), Duration::ZERO);
    let row = serde_json::to_vec(&TokenRow { expires: row.expires - 1, ..row }).unwrap();
    cluster
        .client()
        .change_record(RecordChange::write(record_of(&id), row, Some(Duration::from_hours(1))))
        .await
        .unwrap();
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
