//! Causes each exit code of the documented table in a real cluster, and records the messages that a
//! person reads.

use super::cluster::led_by_the_first;
use super::transcript::Transcript;
use crate::common::damage::node_with_damaged_value;
use crate::common::{Cluster, eventually, stderr};
use raftkv::launch::ports::free_runs_of_three;
use std::io::Write;
use std::process::{Output, Stdio};

#[track_caller]
fn ends_with(output: &Output, code: i32) {
    assert_eq!(output.status.code(), Some(code), "{}", stderr(output));
}

#[tokio::test(flavor = "multi_thread")]
async fn codes_0_to_4_success_error_usage_not_found_and_precondition() {
    let cluster = Cluster::start(1).await;
    let mut transcript = Transcript::of(&cluster);
    for (code, line) in [
        (0, &["put", "color", "green"][..]),
        (1, &["get", "color", "--rev", "1000"]),
        (2, &["put", "--if-rev", "x", "color", "red"]),
        (3, &["get", "missing"]),
        (4, &["put", "color", "red", "--if-absent"]),
    ] {
        ends_with(&transcript.run(cluster.cli_at(&cluster.endpoints()), line), code);
    }
    transcript.check("exit-0-to-4");
}

#[test]
fn code_5_nobody_listens_so_nothing_was_applied() {
    let cluster = Cluster::provision(1);
    let mut transcript = Transcript::of(&cluster);
    for line in [["put", "color", "green"], ["get", "color", "--meta"]] {
        ends_with(
            &transcript.run(cluster.cli_at(&cluster.endpoints()), &[&["--timeout", "1s"], &line[..]].concat()),
            5,
        );
    }
    ends_with(&transcript.run(cluster.cli_at(&cluster.endpoints()), &["status", "--timeout", "1s"]), 5);
    transcript.check("exit-5");
}

/// The import below is already connected when the node stops. So its second write is sent before
/// the client can notice that the node no longer responds.
#[tokio::test(flavor = "multi_thread")]
async fn code_6_a_node_that_is_stopped_leaves_the_outcome_of_a_write_unknown() {
    let cluster = Cluster::start(1).await;
    // An import opens its session with the first line. A separate command would first have to open
    // a session, and a failure of that certainly changes nothing.
    let mut import = cluster
        .cli_at(&cluster.endpoints())
        .args(["import", "--timeout", "1s"])
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .spawn()
        .expect("it starts");
    let mut input = import.stdin.take().expect("it is piped");
    let line = |value: &str| format!("{{\"key\":\"color\",\"value\":\"{value}\"}}");
    writeln!(input, "{}", line("green")).expect("it reads");
    eventually("the first line to be imported", || async {
        cluster.cli(&["get", "color"]).status.success().then_some(())
    })
    .await;
    cluster.nodes[0].pause().await;
    writeln!(input, "{}", line("red")).expect("it reads");
    drop(input);
    let output = import.wait_with_output().expect("it is our child");
    cluster.nodes[0].resume();
    ends_with(&output, 6);
    let mut transcript = Transcript::of(&cluster);
    transcript.write("raftkv-cli import --timeout 1s", "…   # the second line goes to a node that is stopped", &output);
    transcript.check("exit-6");
}

#[tokio::test(flavor = "multi_thread")]
async fn code_7_a_certificate_of_another_cluster_or_none_at_all() {
    let (cluster, other) = (Cluster::start(1).await, Cluster::provision(1));
    let mut transcript = Transcript::of(&cluster);
    transcript.replace(other.folder.path().display().to_string(), "OTHER");
    let admin = |file: &str| other.out().join("admin").join(file).display().to_string();
    let (cert, key) = (admin("client.crt"), admin("client.key"));
    let foreign = ["get", "color", "--timeout", "2s", "--cert", &cert, "--key", &key];
    ends_with(&transcript.run(cluster.cli_at(&cluster.endpoints()), &foreign), 7);
    let foreign = ["get", "color", "--timeout", "2s", "--cert", &cert, "--key", &key, "--ca", &admin("ca.crt")];
    ends_with(&transcript.run(cluster.cli_at(&cluster.endpoints()), &foreign), 7);
    ends_with(
        &transcript.run(cluster.cli_at(&cluster.endpoints()), &["get", "color", "--ca", "/nonexistent/ca.crt"]),
        7,
    );
    let mut without = cluster.cli_at(&cluster.endpoints());
    without.env_remove("RAFTKV_CERT").env("RAFTKV_CONTEXTS", "/nonexistent/contexts.toml");
    ends_with(&transcript.run(without, &["get", "color"]), 7);
    transcript.check("exit-7");
}

#[tokio::test(flavor = "multi_thread")]
async fn code_8_a_removal_that_would_lose_the_majority() {
    let mut cluster = led_by_the_first().await;
    cluster.nodes[2].kill();
    eventually("the leader misses the node that is down", || async {
        (cluster.cli(&["member", "remove", "n2", "--dry-run"]).status.code() == Some(8)).then_some(())
    })
    .await;
    let mut transcript = Transcript::of(&cluster);
    ends_with(&transcript.run(cluster.cli_at(&cluster.endpoints()), &["member", "remove", "n2"]), 8);
    transcript.check("exit-8");
}

/// A read must report the damage and never return wrong data, and then the node stops.
#[tokio::test(flavor = "multi_thread")]
async fn code_9_a_value_that_is_damaged_on_disk() {
    let (mut cluster, damaged) = node_with_damaged_value("color").await;
    let mut transcript = Transcript::of(&cluster);
    // The name of the file and its checksums depend on when RocksDB flushed.
    transcript.numbers_vary();
    for file in damaged {
        transcript.replace(file, "FILE.sst");
    }
    ends_with(&transcript.run(cluster.cli_at(&cluster.endpoints()), &["get", "color"]), 9);
    assert_eq!(cluster.nodes[0].wait().code(), Some(9), "{}", cluster.nodes[0].log());
    transcript.check("exit-9");
}

/// The port is free, so that no node can respond on it.
#[test]
fn an_address_that_is_none_is_a_usage_error() {
    let cluster = Cluster::provision(1);
    let port = free_runs_of_three(1).expect("there are free ports")[0];
    let mut transcript = Transcript::of(&cluster);
    transcript.replace(port.to_string(), "PORT");
    for endpoints in ["", "n1", "n1:http", &format!("https://127.0.0.1:{port}")] {
        let mut cli = cluster.cli_at(endpoints);
        cli.env("RAFTKV_CONTEXTS", cluster.folder.path().join("contexts.toml"));
        ends_with(&transcript.run(cli, &["get", "color", "--endpoints", endpoints]), 2);
    }
    transcript.check("endpoints");
}
