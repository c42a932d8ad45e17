//! Tests that a cluster reports its faults truthfully, and that it survives a lack of resources.

mod doctor;
mod resources;
mod sick_disks;
mod sick_links;
mod states;

use crate::common::https::request;
use crate::common::prometheus::Prometheus;
use crate::common::{Cluster, DEADLINE, TestNode, eventually, stderr};
use axum::body::Body;
use axum::http::Request;
use serde_json::Value;
use std::time::{Duration, Instant};

/// A problem that every view of the cluster must show.
struct Expected<'a> {
    kind: &'a str,
    level: &'a str,
    /// A part of the first line of the summary.
    headline: &'a str,
    /// A part of the problem's description.
    message: &'a str,
}

impl Expected<'_> {
    /// Waits until `status`, `health`, `/health`, the dashboard's source and an alert agree on the problem.
    async fn is_seen_everywhere(&self, cluster: &Cluster, node: &TestNode, prometheus: &Prometheus) {
        let Expected { kind, level, headline, message } = *self;
        let is_expected = |problem: &Value| problem["kind"] == kind && problem["level"] == level;
        let (status, verdict) = until(kind, async || {
            let (status, verdict) = (stderr(&cluster.cli(&["status", "-o", "table"])), verdict(cluster, node).await);
            let is_shown = status.lines().next().is_some_and(|first| first.contains(headline))
                && status.contains(message)
                && verdict["headline"].as_str().is_some_and(|text| text.contains(headline))
                && verdict["problems"].as_array().is_some_and(|problems| problems.iter().any(is_expected));
            if is_shown { Ok((status, verdict)) } else { Err(format!("{status}\n{verdict:#}")) }
        })
        .await;
        assert_eq!(verdict["level"], level, "{status}");
        assert_eq!(cluster.cli(&["health"]).status.code(), Some(if level == "failed" { 5 } else { 0 }), "{status}");
        assert_eq!(cluster.cli(&["health", "--strict"]).status.code(), Some(5));
        let health = request(cluster, node, Request::get("/health").body(Body::empty()).unwrap()).await;
        assert_eq!(health.status.is_success(), level != "failed", "{:?}", health.body);
        let firing = format!("ALERTS{{alertstate=\"firing\", kind=\"{kind}\"}}");
        eventually(&firing, async || prometheus.query(&firing).filter(|found| !found.is_empty())).await;
    }
}

/// Returns the verdict that the dashboard shows.
async fn verdict(cluster: &Cluster, node: &TestNode) -> Value {
    request(cluster, node, Request::get("/raft/health").body(Body::empty()).unwrap()).await.json()
}

/// Waits until the verdict of `observer` attributes a problem to `culprit`.
async fn names(cluster: &Cluster, observer: usize, kind: &str, culprit: usize) {
    until(kind, async || {
        let verdict = verdict(cluster, &cluster.nodes[observer]).await;
        let mut problems = verdict["problems"].as_array().into_iter().flatten();
        if problems.any(|it| it["kind"] == kind && it["node"] == culprit + 1) {
            Ok(())
        } else {
            Err(format!("{verdict:#}"))
        }
    })
    .await;
}

/// Waits until a client that knows only this node can write.
async fn serves(cluster: &Cluster, node: usize) {
    until("a write", async || {
        let response =
            request(cluster, &cluster.nodes[node], Request::put("/v1/kv/served").body(Body::from("yes")).unwrap())
                .await;
        if response.status.is_success() { Ok(()) } else { Err(format!("{:?}", response.body)) }
    })
    .await;
}

/// Waits until `observer` follows another leader than `former`.
async fn replaces(cluster: &Cluster, observer: usize, former: usize) {
    eventually("another leader", async || {
        cluster.nodes[observer].status().await?.leader.filter(|id| *id != former as u64 + 1)
    })
    .await;
}

/// Waits until the CLI and every node call the cluster healthy.
async fn recovers(cluster: &Cluster) {
    until("a healthy cluster", async || {
        for node in &cluster.nodes {
            let verdict = verdict(cluster, node).await;
            if verdict["level"] != "ok" {
                return Err(format!("{verdict:#}"));
            }
        }
        let health = cluster.cli(&["health", "--strict"]);
        if health.status.success() { Ok(()) } else { Err(stderr(&health)) }
    })
    .await;
}

/// Like [`eventually`], but a failure shows the latest observation.
async fn until<T>(what: &str, mut observe: impl AsyncFnMut() -> Result<T, String>) -> T {
    let deadline = Instant::now() + DEADLINE;
    loop {
        match observe().await {
            Ok(value) => return value,
            Err(seen) => assert!(Instant::now() < deadline, "still waiting for {what}:\n{seen}"),
        }
        tokio::time::sleep(Duration::from_millis(300)).await;
    }
}

/// Returns a value that does not compress.
fn random_value(bytes: usize) -> Vec<u8> {
    let mut value = vec![0; bytes];
    rand::fill(&mut value[..]);
    value
}
