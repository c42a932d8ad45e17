//! Tests the limits of the HTTPS port that need a cluster. `raftkv/src/api/http/limits.rs` lists
//! all limits.

use crate::common::https::{HttpAnswer, http2, request, url};
use crate::common::{Cluster, DEADLINE, eventually};
use axum::body::Body;
use futures_util::future::join_all;
use hyper::Request;
use serde_json::Value;
use std::time::{Duration, Instant};

fn get(path: &str) -> Request<Body> {
    Request::get(path).body(Body::empty()).unwrap()
}

/// Opens the maximum number of streams. Only another connection gets a further stream until these are closed.
async fn fill(cluster: &Cluster, path: &str, limit: &str, most: usize) {
    let node = &cluster.nodes[0];
    let connection = http2(cluster, node).await;
    let open = async || connection.clone().send_request(get(&url(node, path))).await.unwrap();
    let opened = join_all((0..most).map(|_| open())).await;
    assert!(opened.iter().all(|answer| answer.status() == 200), "{path}: {:?}", opened.last());
    assert_eq!(open().await.status(), 503);
    let other = http2(cluster, node).await.send_request(get(&url(node, path))).await.unwrap();
    assert_eq!(other.status(), 200);
    drop((opened, other));
    let unused = format!("raftkv_shared_limit_used{{limit=\"{limit}\"}} 0");
    let metrics = async || String::from_utf8(request(cluster, node, get("/metrics")).await.body.into()).unwrap();
    eventually("the release of all slots", async || metrics().await.contains(&unused).then_some(())).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_serves_so_many_streams_and_so_much_at_once() {
    let cluster = Cluster::start(1).await;
    let node = &cluster.nodes[0];
    fill(&cluster, "/raft/events", "event_streams", 256).await;
    fill(&cluster, "/v1/watch?prefix=a", "http_watches", 4096).await;

    // Only the header is sent.
    let json = Request::post("/v1/txn").header("content-length", (48 << 20) + 1).body(Body::empty()).unwrap();
    let refused = request(&cluster, node, json).await;
    assert_eq!(refused.status, 413, "{refused:?}");

    // The writes are sequential, so that each has its own log entry.
    let client = cluster.client();
    for number in 0..500u32 {
        client.put((format!("{number}"), "")).await.unwrap();
    }
    let log = async || request(&cluster, node, get("/raft/log?limit=1000000")).await.json().as_array().unwrap().clone();
    assert_eq!(log().await.len(), 500);
    for _ in 0..4 {
        client.put(("large", vec![0; 2 << 20])).await.unwrap();
    }
    let sizes: Vec<u64> = log().await.iter().map(|entry| entry["bytes"].as_u64().unwrap()).collect();
    let (oldest, newer) = sizes.split_last().unwrap();
    let newer: u64 = newer.iter().sum();
    assert!(newer <= 4 << 20 && newer + oldest > 4 << 20, "{sizes:?}");
}

/// Two of three members are paused. The third remains the leader until it notices. `http_api.rs`
/// tests what happens after that.
#[tokio::test(flavor = "multi_thread")]
async fn a_write_without_a_majority_ends_and_silent_members_delay_nobody() {
    let mut cluster = Cluster::start(3).await;
    let leader = cluster.agreed_leader().await;
    for other in [1, 2] {
        cluster.nodes[(leader + other) % 3].pause().await;
    }
    let ask = async |request: Request<Body>| -> (HttpAnswer, Duration) {
        let begun = Instant::now();
        let answer = crate::common::https::request(&cluster, &cluster.nodes[leader], request);
        (tokio::time::timeout(DEADLINE, answer).await.expect("there is an answer"), begun.elapsed())
    };
    let put = Request::put("/v1/kv/a").body("1".into()).unwrap();
    let ((write, _), (members, time)) = tokio::join!(ask(put), ask(get("/raft/members")));

    assert_eq!(write.status, 504, "it may be applied once there is a majority: {write:?}");
    assert!(write.json()["detail"].as_str().unwrap().contains("within 7 s"), "{write:?}");

    assert!(time < Duration::from_secs(5), "{time:?}");
    let members = members.json();
    let silent = members.as_array().unwrap().iter().filter(|member| member.get("role").is_none());
    let problems: Vec<&Value> = silent.map(|member| &member["problem"]).collect();
    assert!(problems.len() == 2 && problems.iter().all(|problem| problem.is_string()), "{members}");
}

#[tokio::test(flavor = "multi_thread")]
async fn the_kernel_probes_an_idle_connection() {
    let cluster = Cluster::start(1).await;
    let _connection = http2(&cluster, &cluster.nodes[0]).await;
    let local = format!(":{:04X}", cluster.nodes[0].config.node.listen_api.unwrap().port());
    // The columns are the number, both addresses, the state, the queues and the timer (proc_net(5)).
    let has_keep_alive_timer = |line: &str| {
        let columns: Vec<&str> = line.split_whitespace().collect();
        columns[1].ends_with(&local) && columns[3] == "01" && columns[5].starts_with("02:")
    };
    eventually("the keep-alive timer", async || {
        std::fs::read_to_string("/proc/net/tcp").unwrap().lines().any(has_keep_alive_timer).then_some(())
    })
    .await;
}
