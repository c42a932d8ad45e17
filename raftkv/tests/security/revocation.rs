//! Tests that a revoked client certificate stops working on every port, also on open connections.

use crate::common::https::{http2_with, request_with, url};
use crate::common::{Cluster, DEADLINE, eventually, stderr};
use crate::security::access::{client_of, credentials, folder, guarded};
use axum::body::Body;
use axum::http::{Request, StatusCode};
use client::{Range, Watch};
use protocol::proto::client::AccessChangeRequest;
use protocol::proto::client::access_change_request::Change;
use serde_json::Value;
use tokio::time::timeout;
use transport::after;

async fn read_over_https(cluster: &Cluster, node: usize, name: &str) -> StatusCode {
    let request = Request::get("/v1/kv/a/1").body(Body::empty()).unwrap();
    request_with(cluster, &cluster.nodes[node], Some(&folder(cluster, name)), request).await.status
}

#[tokio::test(flavor = "multi_thread")]
async fn a_revocation_closes_open_connections_and_survives_a_restart() {
    let mut cluster = guarded(3).await;
    let reader = client_of(&cluster, "reader");
    let mut watch = reader.watch(Watch::range(Range::prefix("a/"))).await.unwrap();
    assert!(reader.get("a/1").await.unwrap().kv.is_some());
    let mut https = http2_with(&cluster, &cluster.nodes[1], Some(&folder(&cluster, "reader"))).await;
    let read = Request::get(url(&cluster.nodes[1], "/v1/kv/a/1")).body(Body::empty()).unwrap();
    assert!(https.send_request(read).await.unwrap().status().is_success());
    let listed = |cluster: &Cluster| {
        let lines = cluster.run("cert clients -o json");
        lines.lines().map(|line| serde_json::from_str::<Value>(line).unwrap()).find(|it| it["user"] == "reader")
    };
    let certificate = listed(&cluster).unwrap();
    assert_eq!(certificate["state"], "valid");

    cluster.run(&format!("cert revoke {}", certificate["id"].as_str().unwrap()));
    eventually("the HTTPS connection to close", async || https.is_closed().then_some(())).await;
    let ended = loop {
        match timeout(DEADLINE, watch.next()).await.unwrap() {
            Ok(batch) => assert!(batch.events.is_empty(), "{batch:?}"),
            Err(error) => break error,
        }
    };
    assert!(ended.to_string().contains("was revoked"), "{ended}");
    assert_eq!(listed(&cluster).unwrap()["state"], "revoked");

    cluster.settled().await;
    cluster.nodes.iter_mut().for_each(|node| node.kill());
    cluster.start_all().await;
    cluster.settled().await;
    for (position, node) in cluster.nodes.iter().enumerate() {
        assert_eq!(read_over_https(&cluster, position, "reader").await, StatusCode::UNAUTHORIZED);
        assert_eq!(read_over_https(&cluster, position, "both").await, StatusCode::OK);
        let client = client::Client::builder().endpoints([node.client_address()]);
        let refusal = client.credentials(credentials(&cluster, "reader")).build().unwrap().get("a/1").await;
        assert!(refusal.as_ref().is_err_and(|error| error.to_string().contains("was revoked")), "{refusal:?}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_deletion_ends_the_credentials_of_its_user_in_one_entry() {
    let cluster = Cluster::start(1).await;
    let node = &cluster.nodes[0];
    cluster.sh("raftkv-cli auth enable --become-root; raftkv-cli user add ann --role root; raftkv-cli user add bob");
    cluster.sh("raftkv-cli token create ann --login; raftkv-cli token create bob");
    let bearer = format!("Bearer {}", cluster.sh("raftkv-cli token create ann"));
    let read = async || {
        let request = Request::get("/raft/members").header("authorization", &bearer).body(Body::empty());
        request_with(&cluster, node, None, request.unwrap()).await.status
    };
    assert_eq!(read().await, StatusCode::OK);

    let change = Some(Change::DeleteUser("ann".to_owned()));
    let request = protocol::Request::AccessChange(AccessChangeRequest { change, session: None });
    let before = node.status().await.unwrap();
    cluster.connection(0).await.call(request, None, after(DEADLINE)).await.unwrap();
    let after = node.status().await.unwrap();
    assert_eq!(after.revision, before.revision);
    cluster.sh("raftkv-cli user add ann --role root");
    assert_eq!(read().await, StatusCode::UNAUTHORIZED);
    let tokens = cluster.sh("raftkv-cli token list -o json | grep -o '\"name\":\"[a-z]*'");
    assert_eq!(tokens, "\"name\":\"bob");
    assert!(cluster.sh("raftkv-cli cert clients -o json").contains("ann"));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_user_who_is_created_again_needs_a_new_certificate() {
    let cluster = guarded(1).await;
    assert_eq!(read_over_https(&cluster, 0, "reader").await, StatusCode::OK);
    cluster.run("user delete reader");
    cluster.run("user add reader --role reader");
    assert_eq!(read_over_https(&cluster, 0, "reader").await, StatusCode::UNAUTHORIZED);
    let (authority, old) = (cluster.out().join("ca"), folder(&cluster, "reader"));
    cluster.run(&format!("cert renew --ca {} --dir {}", authority.display(), old.display()));
    assert_eq!(read_over_https(&cluster, 0, "reader").await, StatusCode::UNAUTHORIZED);
    std::fs::remove_dir_all(folder(&cluster, "reader")).unwrap();
    assert_eq!(read_over_https(&cluster, 0, "reader").await, StatusCode::OK);
}

#[tokio::test(flavor = "multi_thread")]
async fn mistakes_revoke_nothing() {
    let cluster = guarded(1).await;
    let code = |arguments: &[&str]| cluster.cli(&[&["cert", "revoke"], arguments].concat()).status.code();
    assert_eq!(code(&["0123456789abcdef"]), Some(3));
    assert_eq!(code(&["--user", "raeder"]), Some(3));
    assert_eq!(code(&["--user", "admin"]), Some(8));
    let (text, file) =
        (|path: std::path::PathBuf| std::fs::read_to_string(path).unwrap(), cluster.folder.path().join("file"));
    let [authority, reader, writer] = [("reader", "ca.crt"), ("reader", "client.crt"), ("writer", "client.crt")]
        .map(|(user, name)| text(folder(&cluster, user).join(name)));
    let of_node = ["node.crt", "api.crt", "issuer.crt", "ca.crt"].map(|name| text(cluster.nodes[0].folder.join(name)));
    let foreign = text(Cluster::provision(1).out().join("admin/client.crt"));
    for wrong in of_node.into_iter().chain([foreign, format!("{reader}{writer}")]) {
        std::fs::write(&file, wrong).unwrap();
        assert_eq!(code(&[file.to_str().unwrap()]), Some(2));
    }
    let (own, mut without_root) = (folder(&cluster, "both"), cluster.cli_at(&cluster.endpoints()));
    without_root.env("RAFTKV_CERT", own.join("client.crt")).env("RAFTKV_KEY", own.join("client.key"));
    let denied = without_root.args(["cert", "revoke"]).arg(folder(&cluster, "reader").join("client.crt")).output();
    assert!(stderr(&denied.unwrap()).contains("root"));
    assert!(!cluster.run("cert clients -o plain").contains("revoked"));

    // In a chain, the client's certificate counts wherever it is.
    std::fs::write(&file, authority + &reader).unwrap();
    assert_eq!(code(&[file.to_str().unwrap()]), Some(0));
    assert_eq!(read_over_https(&cluster, 0, "reader").await, StatusCode::UNAUTHORIZED);
}

#[tokio::test(flavor = "multi_thread")]
async fn the_end_of_a_rotation_closes_the_connections_of_the_old_ca() {
    let cluster = Cluster::start(1).await;
    cluster.sh("raftkv-cli user add app --role root");
    let (address, app) = (cluster.nodes[0].client_address(), credentials(&cluster, "app"));
    let native = transport::ClientConnection::connect(address, &app, DEADLINE).await.unwrap().0;
    let mut https = http2_with(&cluster, &cluster.nodes[0], Some(&folder(&cluster, "app"))).await;
    let watch = Request::get(url(&cluster.nodes[0], "/v1/watch?prefix=a/")).body(Body::empty()).unwrap();
    let watch = https.send_request(watch).await.unwrap();
    assert_eq!(watch.status(), StatusCode::OK);

    cluster.sh("raftkv-cli cert rotate-ca --ca out/ca; raftkv-cli cert renew --ca out/ca --dir out/admin");
    assert!(!native.is_closed() && !https.is_closed());
    cluster.sh("raftkv-cli cert rotate-ca --ca out/ca --finish");
    eventually("the connections to close", async || (native.is_closed() && https.is_closed()).then_some(())).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn repeating_a_login_does_not_undo_its_revocation() {
    let cluster = Cluster::start(1).await;
    let login = cluster.sh("raftkv-cli user add bob --role root >&2; raftkv-cli token create bob --login");
    let again = |dir| format!("mkdir -m 700 {dir}; cp bob/client.key {dir}/client.key.new; {login} --dir {dir}");
    cluster.sh(&format!("{login} --dir bob; {}; raftkv-cli cert revoke --user bob", again("before")));
    cluster.says(&again("after"), 7, "expired or was revoked");
}
