//! Tests what the access log contains, and what it never contains.

use crate::common::https::{grpc, request, request_as_nobody};
use crate::common::{Cluster, eventually};
use crate::security::access::{client_of, guarded};
use axum::body::Body;
use axum::http::Request;
use etcd_api::etcdserverpb::auth_client::AuthClient;
use etcd_api::etcdserverpb::kv_client::KvClient;
use etcd_api::etcdserverpb::{AuthUserAddRequest, PutRequest};
use serde_json::Value;

fn text(cluster: &Cluster) -> String {
    cluster.nodes.iter().filter_map(|node| std::fs::read_to_string(node.data().join("access.log")).ok()).collect()
}

/// Waits for a line with this user, action and outcome, whose details contain `detail`.
async fn logs(cluster: &Cluster, user: Option<&str>, action: &str, outcome: &str, detail: &str) {
    let is_wanted = |line: Value| {
        (line["user"].as_str(), line["action"].as_str(), line["outcome"].as_str())
            == (user, Some(action), Some(outcome))
            && line["details"].to_string().contains(detail)
    };
    let has_line = || text(cluster).lines().filter_map(|line| serde_json::from_str(line).ok()).any(is_wanted);
    eventually(&format!("{action} with {detail}"), async || has_line().then_some(())).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn changes_and_denials_are_logged_with_their_user_but_without_secrets() {
    let mut cluster = guarded(3).await;
    let follower = (cluster.agreed_leader().await + 1) % 3;
    let (node, admin) = (&cluster.nodes[follower], Some("admin"));
    logs(&cluster, None, "start", "ok", "election_timeout_ms").await;
    logs(&cluster, admin, "grant_permission", "ok", "reader").await;
    logs(&cluster, admin, "enable_access_control", "ok", "").await;

    let user = AuthUserAddRequest { name: "line\nbreak".into(), password: "hunter2".into(), ..Default::default() };
    let mut etcd = AuthClient::new(grpc(&cluster, node, true).await);
    etcd.user_add(user.clone()).await.ok();
    etcd.user_add(AuthUserAddRequest { name: "forwarded".into(), ..user }).await.unwrap();
    logs(&cluster, admin, "add_user", "ok", "forwarded").await;
    cluster.run("cert revoke --user writer");
    logs(&cluster, admin, "revoke_certificates", "ok", "writer").await;
    let token = cluster.run("token create both");
    logs(&cluster, admin, "create_token", "ok", "both").await;
    let delete = client::Operation::delete(client::Delete::range(client::Range::prefix(".r")));
    cluster.client().transaction(client::Transaction::new().then(delete)).await.unwrap();
    logs(&cluster, admin, "transaction", "ok", ".r").await;
    cluster.run(&format!("member update {} --client localhost:{}", node.name, node.config.listen_client().port()));
    logs(&cluster, admin, "change_members", "ok", "localhost").await;

    client_of(&cluster, "reader").put(("a/2", "denied-value")).await.unwrap_err();
    logs(&cluster, Some("reader"), "put", "denied", "").await;
    let guess = Request::get("/v1/kv/a/1").header("authorization", "Bearer guessed-token");
    request_as_nobody(&cluster, node, guess.body(Body::empty()).unwrap()).await;
    logs(&cluster, None, "authenticate", "denied", "127.0.0.1").await;

    let text = text(&cluster);
    assert!(text.lines().all(|line| serde_json::from_str::<Value>(line).is_ok()), "{text}");
    for absent in ["hunter2", "$argon2", "$2b$", "denied-value", "guessed-token", "sha256", token.trim(), "\"a/1\""] {
        assert!(!text.contains(absent), "{absent} in {text}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn writes_are_logged_on_request_for_every_protocol_without_their_values() {
    let mut cluster = Cluster::provision(1);
    cluster.nodes[0].set("access_log", "writes", true);
    cluster.start_all().await;
    let node = &cluster.nodes[0];
    cluster.run("put native secret-value");
    request(&cluster, node, Request::put("/v1/kv/http").body("secret-value".into()).unwrap()).await;
    let put = PutRequest { key: "etcd".into(), value: "secret-value".into(), ..PutRequest::default() };
    KvClient::new(grpc(&cluster, node, true).await).put(put).await.unwrap();
    for key in ["native", "http", "etcd"] {
        eventually(key, async || text(&cluster).contains(&format!("\"key\":\"{key}\"")).then_some(())).await;
    }
    assert!(!text(&cluster).contains("secret"), "{}", text(&cluster));
}
