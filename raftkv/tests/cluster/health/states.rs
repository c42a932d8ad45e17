//! Voters that respond to `status`, but cannot do their work.

use super::{Expected, peer_port, random_value, recovers};
use crate::common::faults::{Injection, Isolated};
use crate::common::prometheus::Prometheus;
use crate::common::{Cluster, eventually};

/// Returns a filter for the packets with which other members fetch snapshots from a node and forward
/// writes to it. Only replication uses the peer port as its source.
fn requests_to(cluster: &Cluster, node: usize) -> String {
    let ports: Vec<String> = cluster.nodes.iter().map(|node| peer_port(node).to_string()).collect();
    format!("udp dport {} udp sport != {{ {} }}", ports[node], ports.join(", "))
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs prometheus, strace: make test-all"]
async fn a_voter_whose_disk_hangs_does_not_work() {
    let mut cluster = Cluster::start(3).await;
    let (prometheus, leader) = (Prometheus::start(&cluster), cluster.agreed_leader().await);
    let follower = &cluster.nodes[(leader + 1) % 3];
    let expected =
        Expected { kind: "disk_hangs", level: "degraded", headline: "2 of 3 voters work", message: "has not finished" };
    // The probe finds the fault in an idle cluster, and the log finds it in a busy cluster.
    for threads in [&["raftkv-disk"], Injection::LOG] {
        let injection = Injection::start(follower, threads, "fdatasync:delay_enter=1000000000");
        if threads == Injection::LOG {
            injection.attached().await;
            cluster.run("put key value");
        }
        expected.is_seen_everywhere(&cluster, &cluster.nodes[leader], &prometheus).await;
        drop(injection);
        recovers(&cluster).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs prometheus, network: make test-all"]
async fn a_voter_that_cannot_forward_writes_does_not_work() {
    let Some(network) = Isolated::enter() else { return };
    let mut cluster = Cluster::start(3).await;
    let (prometheus, leader) = (Prometheus::start(&cluster), cluster.agreed_leader().await);
    network.drop_packets("input", &requests_to(&cluster, leader));
    let message = "cannot forward writes";
    let expected = Expected { kind: "cannot_forward", level: "degraded", headline: "1 of 3 voters work", message };
    expected.is_seen_everywhere(&cluster, &cluster.nodes[leader], &prometheus).await;
    network.heal();
    recovers(&cluster).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs prometheus, network: make test-all"]
async fn a_voter_that_is_stuck_at_the_start_of_the_log_and_fetches_snapshots_in_a_loop_does_not_work() {
    let Some(network) = Isolated::enter() else { return };
    let mut cluster = Cluster::provision(3);
    for node in &mut cluster.nodes {
        for (key, mib) in [("log_segment_mib", 1), ("log_retained_mib", 4), ("write_buffer_mib", 4)] {
            node.set_storage(key, mib);
        }
    }
    cluster.nodes[..2].iter_mut().for_each(|node| node.start());
    let (prometheus, leader) = (Prometheus::start(&cluster), cluster.agreed_leader().await);
    let client = cluster.client_at(leader);
    eventually("the log to be trimmed", async || {
        client.put(("key", random_value(1 << 20))).await.ok()?;
        cluster.nodes[leader].status().await.filter(|status| status.log_first > 1)
    })
    .await;
    network.drop_packets("input", &requests_to(&cluster, leader));
    cluster.nodes[2].start();
    let message = "one snapshot after another";
    let expected = Expected { kind: "snapshot_loop", level: "degraded", headline: "1 of 3 voters work", message };
    expected.is_seen_everywhere(&cluster, &cluster.nodes[leader], &prometheus).await;
    assert_eq!(cluster.nodes[2].status().await.unwrap().state_applied, 0);
    network.heal();
    recovers(&cluster).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs prometheus: make test-all"]
async fn a_voter_that_is_down_fails_only_the_strict_check() {
    let mut cluster = Cluster::start(3).await;
    let (prometheus, leader) = (Prometheus::start(&cluster), cluster.agreed_leader().await);
    cluster.nodes[(leader + 1) % 3].kill();
    let message = "start the node";
    let expected = Expected { kind: "unreachable", level: "degraded", headline: "2 of 3 voters work", message };
    expected.is_seen_everywhere(&cluster, &cluster.nodes[leader], &prometheus).await;
}
