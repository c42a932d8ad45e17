//! Voters that respond to `status`, but cannot do their work.

use super::{Expected, random_value, recovers};
use crate::common::bed::{Bed, Fault, LOG_THREADS, PEER_PORT};
use crate::common::prometheus::Prometheus;
use crate::common::{Cluster, TestNode, eventually};
use serde_json::json;

/// Drops the packets with which other members fetch snapshots from a node and forward
/// writes to it. Only replication uses the peer port as its source.
fn block_requests_to(node: &TestNode) -> Fault {
    Fault::link(&json!({"to": [node.machine()], "port": PEER_PORT, "except_from_port": PEER_PORT, "loss": 1}))
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs prometheus, testbed: make test-all"]
async fn a_voter_whose_disk_hangs_does_not_work() {
    let Some(bed) = Bed::enter() else { return };
    let mut cluster = bed.start(3).await;
    let (prometheus, leader) = (Prometheus::start(&cluster), cluster.agreed_leader().await);
    let follower = &cluster.nodes[(leader + 1) % 3];
    let expected =
        Expected { kind: "disk_hangs", level: "degraded", headline: "2 of 3 voters work", message: "has not finished" };
    // The probe finds the fault in an idle cluster, and the log finds it in a busy cluster.
    for threads in ["^raftkv-disk$", LOG_THREADS] {
        let hanging = follower.machine().hang_syncs(threads);
        if threads == LOG_THREADS {
            cluster.run("put key value");
        }
        expected.is_seen_everywhere(&cluster, &cluster.nodes[leader], &prometheus).await;
        drop(hanging);
        recovers(&cluster).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs prometheus, testbed: make test-all"]
async fn a_voter_that_cannot_forward_writes_does_not_work() {
    let Some(bed) = Bed::enter() else { return };
    let mut cluster = bed.start(3).await;
    let (prometheus, leader) = (Prometheus::start(&cluster), cluster.agreed_leader().await);
    let blocked = block_requests_to(&cluster.nodes[leader]);
    let message = "cannot forward writes";
    let expected = Expected { kind: "cannot_forward", level: "degraded", headline: "1 of 3 voters work", message };
    expected.is_seen_everywhere(&cluster, &cluster.nodes[leader], &prometheus).await;
    drop(blocked);
    recovers(&cluster).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs prometheus, testbed: make test-all"]
async fn a_voter_that_is_stuck_at_the_start_of_the_log_and_fetches_snapshots_in_a_loop_does_not_work() {
    let Some(bed) = Bed::enter() else { return };
    let mut cluster = bed.provision(3);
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
    let blocked = block_requests_to(&cluster.nodes[leader]);
    cluster.nodes[2].start();
    let message = "one snapshot after another";
    let expected = Expected { kind: "snapshot_loop", level: "degraded", headline: "1 of 3 voters work", message };
    expected.is_seen_everywhere(&cluster, &cluster.nodes[leader], &prometheus).await;
    assert_eq!(cluster.nodes[2].status().await.unwrap().state_applied, 0);
    drop(blocked);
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
