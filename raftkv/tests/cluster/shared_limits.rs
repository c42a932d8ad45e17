//! One client uses up a limit of a node. Other clients are still served, and the operator learns its name.

use crate::common::https::{grpc, http2_with, request, request_as_nobody, request_with, try_http2, url};
use crate::common::{Cluster, DEADLINE, RAFTKV, TestNode, eventually, stderr};
use axum::body::Body;
use etcd_api::etcdserverpb::watch_client::WatchClient;
use etcd_api::etcdserverpb::watch_request::RequestUnion;
use etcd_api::etcdserverpb::{WatchCreateRequest, WatchRequest};
use futures_util::future::join_all;
use futures_util::stream::{StreamExt, iter, pending};
use hyper::Request;
use hyper::client::conn::http2::SendRequest;
use protocol::proto::client as wire;
use std::convert::Infallible;
use std::process::Command;
use tokio::time::timeout;
use transport::{ClientConnection, ConnectError, WatchError};

fn get(path: &str) -> Request<Body> {
    Request::get(path).body(Body::empty()).unwrap()
}

/// Returns a call that keeps its connection from being evicted.
fn endless_call(node: &TestNode) -> Request<Body> {
    let watch = Request::post(url(node, "/grpc.health.v1.Health/Watch"));
    watch.header("content-type", "application/grpc").body(Body::from(vec![0; 5])).unwrap()
}

/// Creates the user `leaky`, and returns the directory with its certificate.
fn add_user(cluster: &Cluster) -> std::path::PathBuf {
    cluster.sh("raftkv-cli user add leaky
        raftkv-cli user certificate leaky --ca-dir out/ca --out leaky
        raftkv-cli auth enable --become-root");
    cluster.folder.path().join("leaky")
}

/// Starts a node whose low limit on open files makes its limit on HTTPS connections low.
async fn start_with_few_connections() -> Cluster {
    let mut cluster = Cluster::provision(1);
    // Each segment needs a descriptor. With many of them, the reserve would admit only two handshakes at a time.
    cluster.nodes[0].set_storage("log_segment_mib", 4);
    cluster.nodes[0].set_storage("log_retained_mib", 256);
    let mut limited = Command::new("sh");
    limited.args(["-c", r#"ulimit -n 512 && exec "$0" "$@""#, RAFTKV]);
    cluster.nodes[0].start_with(limited);
    cluster.agreed_leader().await;
    cluster
}

#[tokio::test(flavor = "multi_thread")]
async fn a_probe_is_served_even_if_it_looks_like_the_leaking_client() {
    let cluster = start_with_few_connections().await;
    let node = &cluster.nodes[0];
    let mut leaked = Vec::new();
    loop {
        let mut connection = http2_with(&cluster, node, None).await;
        let [probe, other] = ["/livez", "/raft/status"].map(|path| connection.send_request(get(&url(node, path))));
        assert_eq!(probe.await.unwrap().status(), 200);
        if other.await.unwrap().status() == 503 {
            break;
        }
        assert!(leaked.len() < 512, "there is no limit");
        leaked.push((connection.send_request(endless_call(node)).await, connection));
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn leaked_https_connections_lock_out_neither_probes_nor_other_users() {
    let cluster = start_with_few_connections().await;
    let (leaky, node) = (add_user(&cluster), &cluster.nodes[0]);
    let mut leaked = Vec::new();
    let refused = loop {
        let response = request_with(&cluster, node, Some(&leaky), get("/raft/status")).await;
        if response.status != 200 {
            break response;
        }
        assert!(leaked.len() < 512, "there is no limit");
        // The node may close this connection at once, because it is the first one beyond the limit.
        let Some(mut connection) = try_http2(&cluster, node, Some(&leaky)).await else { continue };
        leaked.push((connection.send_request(endless_call(node)).await, connection));
    };
    assert_eq!(refused.status, 503, "{refused:?}");
    assert!(refused.json()["detail"].as_str().unwrap().contains("HTTPS connections"), "{refused:?}");

    assert_eq!(request_as_nobody(&cluster, node, get("/livez")).await.status, 200);
    assert_eq!(request_with(&cluster, node, Some(&leaky), get("/readyz")).await.status, 200);
    let put = Request::put("/v1/kv/a").body("1".into()).unwrap();
    assert!(request(&cluster, node, put).await.status.is_success());
    node.logs("\"leaky\" at 127.").await;
    let status = stderr(&cluster.cli(&["status", "-o", "table"]));
    assert!(status.contains("HTTPS connections") && status.contains("\"leaky\" at 127."), "{status}");

    drop(leaked);
    let is_served = async || request_with(&cluster, node, Some(&leaky), get("/raft/status")).await.status == 200;
    eventually("a free slot", async || is_served().await.then_some(())).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_new_connection_replaces_an_idle_connection_of_a_leak_with_the_same_name_and_address() {
    let cluster = start_with_few_connections().await;
    let (leaky, node) = (add_user(&cluster), &cluster.nodes[0]);
    let mut streaming = http2_with(&cluster, node, Some(&leaky)).await;
    let stream = streaming.send_request(get(&url(node, "/raft/events"))).await.unwrap();
    let (oldest, mut leaked) = (http2_with(&cluster, node, Some(&leaky)).await, Vec::<SendRequest<Body>>::new());
    let leak = async {
        while !oldest.is_closed() {
            leaked.retain(|connection| !connection.is_closed());
            let Some(mut connection) = try_http2(&cluster, node, Some(&leaky)).await else { continue };
            // A client finishes a TLS 1.3 handshake before the server does. Without this round trip,
            // unfinished handshakes could use up their own share on a slow node.
            if connection.send_request(get(&url(node, "/livez"))).await.is_ok() {
                leaked.push(connection);
            }
        }
    };
    timeout(DEADLINE, leak).await.expect("the oldest idle connection is evicted");
    let is_served = async || request_with(&cluster, node, Some(&leaky), get("/raft/status")).await.status == 200;
    eventually("a slot", async || is_served().await.then_some(())).await;
    assert_eq!(stream.status(), 200);
    assert_eq!(streaming.send_request(get(&url(node, "/raft/status"))).await.unwrap().status(), 200);
}

#[tokio::test(flavor = "multi_thread")]
async fn the_verdict_warns_before_the_limit_and_shows_the_caller_only_to_root() {
    let cluster = Cluster::start(1).await;
    let (leaky, node) = (add_user(&cluster), &cluster.nodes[0]);
    let mut connection = http2_with(&cluster, node, Some(&leaky)).await;
    let streams = join_all((0..205).map(|_| connection.send_request(get(&url(node, "/raft/events"))))).await;
    assert!(streams.iter().all(|stream| stream.as_ref().unwrap().status() == 200));

    let problem = eventually("the warning", async || {
        let verdict = request(&cluster, node, get("/raft/health")).await.json();
        verdict["problems"].as_array()?.iter().find(|problem| problem["kind"] == "near_limit").cloned()
    })
    .await;
    assert!(problem["message"].as_str().unwrap().contains("205 event streams with a limit of 256"), "{problem}");
    assert!(problem["next"].as_str().unwrap().contains("\"leaky\" at 127."), "{problem}");
    for (path, expected) in [
        ("/raft/health", "205 event streams"),
        ("/raft/history", "205 event streams"),
        ("/metrics", "raftkv_shared_limit_used{limit=\"event_streams\"} 205"),
    ] {
        let text = String::from_utf8(request_with(&cluster, node, Some(&leaky), get(path)).await.body.into()).unwrap();
        assert!(text.contains(expected) && !text.contains("leaky"), "{path}: {text}");
    }
    let mut status = cluster.cli_at(&cluster.endpoints());
    status.env("RAFTKV_CERT", leaky.join("client.crt")).env("RAFTKV_KEY", leaky.join("client.key"));
    let status = stderr(&status.args(["status", "-o", "table"]).output().unwrap());
    assert!(status.contains("205 event streams") && !status.contains("\"leaky\" at"), "{status}");
}

#[tokio::test(flavor = "multi_thread")]
async fn leaked_etcd_watches_leave_watches_to_another_program_of_the_same_user() {
    let cluster = Cluster::start(1).await;
    let watch = async |count: usize| {
        let create = WatchCreateRequest { key: "a".into(), ..WatchCreateRequest::default() };
        let requests = vec![WatchRequest { request_union: Some(RequestUnion::CreateRequest(create)) }; count];
        let mut client = WatchClient::new(grpc(&cluster, &cluster.nodes[0], true).await);
        let mut stream = client.watch(iter(requests)).await.unwrap().into_inner();
        let mut reasons = Vec::new();
        for _ in 0..count {
            let response = timeout(DEADLINE, stream.message()).await.unwrap().unwrap().unwrap();
            reasons.extend(response.canceled.then_some(response.cancel_reason));
        }
        (stream, reasons)
    };
    let (_leaked, reasons) = watch(65_537).await;
    assert!(reasons.len() == 1 && reasons[0].starts_with("etcdserver: too many requests"), "{reasons:?}");
    assert!(reasons[0].contains("65536 etcd watches"), "{reasons:?}");
    let (mut other, reasons) = watch(1).await;
    assert!(reasons.is_empty(), "{reasons:?}");
    cluster.client().put(("a", "1")).await.unwrap();
    assert_eq!(timeout(DEADLINE, other.message()).await.unwrap().unwrap().unwrap().events.len(), 1);
}

fn credentials(directory: &std::path::Path) -> client::Credentials {
    let [authority, certificate, key] = ["ca.crt", "client.crt", "client.key"].map(|name| directory.join(name));
    client::Credentials::load(&client::CredentialPaths { authority, certificate, key }).unwrap()
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "takes minutes: make test-long"]
async fn leaked_native_watches_leave_watches_to_another_user() {
    let cluster = Cluster::start(1).await;
    cluster.sh("raftkv-cli user add leaky; raftkv-cli user certificate leaky --ca-dir out/ca --out leaky");
    let leaky = credentials(&cluster.folder.path().join("leaky"));
    let range = Some(wire::KeyRange { start: "a".into(), end: Some("b".into()) });
    let request = wire::WatchRequest { range, progress_interval_ms: 600_000, ..wire::WatchRequest::default() };
    let watch = async |connection: &ClientConnection| {
        let mut stream = connection.watch(&request).await?;
        stream.next(DEADLINE).await.map(|_| stream)
    };
    let (mut leaked, mut refusals) = (Vec::new(), Vec::new());
    // A program that opens further connections gets half of the reserve in addition to the limit.
    for _ in 0..32 {
        let address = cluster.nodes[0].client_address();
        let connection = ClientConnection::connect(address, &leaky, DEADLINE).await.unwrap().0;
        let (streams, errors): (Vec<_>, Vec<_>) =
            join_all((0..1024).map(|_| watch(&connection))).await.into_iter().partition(Result::is_ok);
        refusals.extend(errors.into_iter().filter_map(Result::err));
        leaked.push((connection, streams));
        if !refusals.is_empty() {
            break;
        }
    }
    let Some(WatchError::Node(error)) = refusals.first() else { panic!("{:?}", refusals.first()) };
    assert!(error.code() == wire::ErrorCode::TooMany && error.message.contains("16384 native watches"), "{error:?}");
    assert!(watch(&cluster.connection(0).await).await.is_ok());
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "takes minutes: make test-long"]
async fn leaked_native_connections_leave_connections_to_another_user() {
    let cluster = Cluster::start(1).await;
    let (leaky, address) = (credentials(&add_user(&cluster)), cluster.nodes[0].client_address());
    let mut leaked = Vec::new();
    for _ in 0..4096 {
        leaked.push(ClientConnection::connect(address, &leaky, DEADLINE).await.unwrap().0);
    }
    // The first further connections replace idle ones, until the rate of evictions is used up.
    let (code, reason) = loop {
        let batch = join_all((0..20).map(|_| ClientConnection::connect(address, &leaky, DEADLINE))).await;
        if let Some(Err(ConnectError::Refused { code, reason, .. })) = batch.iter().find(|result| result.is_err()) {
            break (*code, reason.clone());
        }
        leaked.extend(batch.into_iter().map(|result| result.unwrap().0));
    };
    timeout(DEADLINE, leaked[0].closed()).await.expect("the oldest connection is evicted");
    assert!(!code.is_permission() && reason.contains("4096 native connections"), "{reason}");
    cluster.client().put(("a", "1")).await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn health_checks_without_credentials_are_limited_in_size_and_number() {
    let cluster = Cluster::start(1).await;
    let node = &cluster.nodes[0];
    let call = |method: &str, length: u32| {
        let prefix = [&[0][..], &length.to_be_bytes()].concat();
        // A longer message never arrives, so an error can only follow from its announced size.
        let unfinished = |prefix| Body::from_stream(iter([Ok::<_, Infallible>(prefix)]).chain(pending()));
        let body = if length == 0 { Body::from(prefix) } else { unfinished(prefix) };
        let request = Request::post(url(node, &format!("/grpc.health.v1.Health/{method}")));
        request.header("content-type", "application/grpc").body(body).unwrap()
    };
    let mut connection = http2_with(&cluster, node, None).await;
    let watches = join_all((0..4096).map(|_| connection.send_request(call("Watch", 0)))).await;
    assert!(watches.iter().all(|watch| !watch.as_ref().unwrap().headers().contains_key("grpc-status")));
    let refused = connection.send_request(call("Check", 0)).await.unwrap();
    assert_eq!(refused.headers()["grpc-status"], "14");
    assert_eq!(connection.send_request(get(&url(node, "/version"))).await.unwrap().status(), 200);
    let other = http2_with(&cluster, node, None).await.send_request(call("Check", 0)).await.unwrap();
    assert!(!other.headers().contains_key("grpc-status"), "{other:?}");

    let large = http2_with(&cluster, node, None).await.send_request(call("Check", 4_000_000));
    assert_eq!(timeout(DEADLINE, large).await.unwrap().unwrap().headers()["grpc-status"], "11");
}
