//! Causes each exit code of the documented table in a real cluster, and records the messages that a
//! person reads.

use super::cluster::led_by_the_first;
use super::transcript::Transcript;
use crate::common::{Cluster, DEADLINE, eventually, stderr};
use raftkv::ports::free_runs_of_three;
use sha2::{Digest, Sha256};
use std::fs;
use std::io::Write;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::process::{Output, Stdio};
use std::time::Instant;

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

/// A block of the state is damaged on the disk. A read must report the damage and never return
/// wrong data, and then the node stops. If it stops before the response is sent, the client gets no
/// response, and the test tries again.
#[tokio::test(flavor = "multi_thread")]
async fn code_9_a_value_that_is_damaged_on_disk() {
    let mut cluster = Cluster::start(1).await;
    // The value does not compress, so the test can find its bytes in the files.
    let value: Vec<u8> = (0..100_u32).flat_map(|number| Sha256::digest(number.to_le_bytes())).collect();
    cluster.client().put(("color", value.clone())).await.expect("the cluster works");
    // Stop the node gracefully, so that its state is written to files.
    assert!(cluster.nodes[0].stop().success(), "{}", cluster.nodes[0].log());
    let deadline = Instant::now() + DEADLINE;
    let (output, damaged) = loop {
        cluster.nodes[0].start();
        cluster.agreed_leader().await;
        // Damage the file while the node runs, and before it has read the value. At its start,
        // RocksDB may compact files and would find the damage before a client can ask.
        let damaged = damage(&cluster.nodes[0].data(), &value[1000..1064]);
        assert!(!damaged.is_empty(), "the value is not on the disk");
        let output = cluster.cli(&["get", "color", "--timeout", "5s"]);
        let node = cluster.nodes[0].wait();
        assert_eq!(node.code(), Some(9), "the node goes on with a damaged state: {}", cluster.nodes[0].log());
        assert!(output.stdout.is_empty(), "something was read");
        if output.status.code() != Some(5) {
            break (output, damaged);
        }
        // The node stopped before its response was sent. Flip the bit back and try again. If
        // several files contained the value, only one is still in use, and the others may be gone.
        let mended = damage(&cluster.nodes[0].data(), &flipped(&value[1000..1064]));
        assert!(!mended.is_empty(), "nothing is left of {damaged:?}");
        assert!(Instant::now() < deadline, "nobody hears of the damage: {}", stderr(&output));
    };
    ends_with(&output, 9);
    let mut transcript = Transcript::of(&cluster);
    // The name of the file and its checksums depend on when RocksDB flushed.
    transcript.numbers_vary();
    for file in damaged {
        transcript.replace(file, "FILE.sst");
    }
    transcript.write("raftkv-cli get color --timeout 5s", "", &output);
    transcript.check("exit-9");
}

/// Returns the bytes as [`damage`] leaves them.
fn flipped(needle: &[u8]) -> Vec<u8> {
    let mut flipped = needle.to_vec();
    flipped[0] ^= 1;
    flipped
}

/// Flips a bit at each place where `needle` is in a RocksDB file below `folder`. Returns the names
/// of these files.
fn damage(folder: &Path, needle: &[u8]) -> Vec<String> {
    let mut damaged = Vec::new();
    for path in files(folder).iter().filter(|path| path.extension().is_some_and(|ending| ending == "sst")) {
        let bytes = fs::read(path).expect("the node is dead and its files can be read");
        let Some(position) = bytes.windows(needle.len()).position(|window| window == needle) else { continue };
        let file = fs::OpenOptions::new().write(true).open(path).expect("its files can be written");
        file.write_all_at(&[bytes[position] ^ 1], position as u64).expect("its files can be written");
        damaged.push(path.file_name().expect("a file has a name").to_string_lossy().into_owned());
    }
    damaged
}

fn files(folder: &Path) -> Vec<PathBuf> {
    let entries =
        fs::read_dir(folder).expect("the folder can be read").map(|entry| entry.expect("it can be read").path());
    entries.flat_map(|path| if path.is_dir() { files(&path) } else { vec![path] }).collect()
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
