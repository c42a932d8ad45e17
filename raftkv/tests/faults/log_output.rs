//! Tests a node whose standard error does not accept log lines, and a node that is stuck.

use crate::common::https::{request, request_as_nobody};
use crate::common::{Cluster, RAFTKV, TestNode, eventually};
use axum::body::Body;
use std::io::{PipeReader, PipeWriter, Write};
use std::process::{Command, Stdio};

fn get(path: &str) -> hyper::Request<Body> {
    hyper::Request::get(path).body(Body::empty()).unwrap()
}

fn start(node: &mut TestNode, log: Stdio) {
    let child = Command::new(RAFTKV).args(["start", "--dir"]).arg(&node.folder).stderr(log).spawn();
    node.child = Some(child.unwrap().into());
}

/// Checks that a node serves and shuts down, and returns the number of lines that it has dropped.
async fn serve_with(log: Stdio) -> u64 {
    let mut cluster = Cluster::provision(1);
    start(&mut cluster.nodes[0], log);
    cluster.agreed_leader().await;
    cluster.client().put(("key", "value")).await.unwrap();
    let dropped = dropped_lines(&cluster).await;
    assert!(cluster.nodes[0].stop().success());
    dropped
}

async fn dropped_lines(cluster: &Cluster) -> u64 {
    let metrics = request(cluster, &cluster.nodes[0], get("/metrics")).await.body;
    let metrics = String::from_utf8_lossy(&metrics).into_owned();
    metrics.lines().find_map(|line| line.strip_prefix("raftkv_dropped_log_lines_total ")).unwrap().parse().unwrap()
}

#[tokio::test(flavor = "multi_thread")]
async fn lines_are_dropped_and_counted_when_the_reader_is_gone_or_the_disk_is_full() {
    let (reader, writer) = std::io::pipe().unwrap();
    drop(reader);
    assert!(serve_with(writer.into()).await > 0);
    assert!(serve_with(std::fs::File::create("/dev/full").unwrap().into()).await > 0);
}

fn full_pipe() -> (PipeReader, PipeWriter) {
    let (reader, mut writer) = std::io::pipe().unwrap();
    let flags = rustix::fs::fcntl_getfl(&writer).unwrap();
    rustix::fs::fcntl_setfl(&writer, flags | rustix::fs::OFlags::NONBLOCK).unwrap();
    while writer.write(&[0; 4096]).is_ok() {}
    rustix::fs::fcntl_setfl(&writer, flags).unwrap();
    (reader, writer)
}

#[tokio::test(flavor = "multi_thread")]
async fn a_reader_that_stalls_does_not_stop_the_node() {
    let (_reader, writer) = full_pipe();
    assert_eq!(serve_with(writer.into()).await, 0, "a few lines fit into the queue");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_reader_that_returns_learns_how_many_lines_the_full_queue_has_dropped() {
    let (reader, writer) = full_pipe();
    let mut cluster = Cluster::provision(1);
    cluster.nodes[0].set("logging", "level", "trace");
    start(&mut cluster.nodes[0], writer.into());
    cluster.agreed_leader().await;
    let client = cluster.client();
    eventually("a full queue", async || {
        for _ in 0..20 {
            client.put(("key", "value")).await.unwrap();
        }
        (dropped_lines(&cluster).await > 0).then_some(())
    })
    .await;
    let log = std::thread::spawn(|| std::io::read_to_string(reader).unwrap());
    assert!(cluster.nodes[0].stop().success());
    let log = log.join().unwrap();
    assert!(log.contains("log lines were dropped because standard error did not accept them lines="));
}

#[tokio::test(flavor = "multi_thread")]
async fn livez_fails_while_the_driver_is_stuck() {
    let cluster = Cluster::provision(1);
    let node = &cluster.nodes[0];
    let server = raftkv::Node::start(node.config.clone(), Box::new(raftkv::NoObserver), raftkv::Bootstrap::Marker)
        .await
        .unwrap();
    let (release, released) = std::sync::mpsc::channel::<()>();
    server.ask_driver(move || assert!(released.recv().is_err()));
    assert_eq!(request_as_nobody(&cluster, node, get("/livez")).await.status, 503);
    drop(release);
    eventually("/livez", async || (request_as_nobody(&cluster, node, get("/livez")).await.status == 200).then_some(()))
        .await;
    server.stop().await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_misspelled_level_does_not_turn_the_log_off() {
    let mut cluster = Cluster::provision(1);
    cluster.nodes[0].set("logging", "level", "warning");
    cluster.says("raftkv check --dir out/n1 >&2", 0, "`warning` is not a level");
    cluster.start_all().await;
    cluster.nodes[0].logs("`warning` is not a level").await;
    cluster.nodes[0].logs("role changed").await;
}
