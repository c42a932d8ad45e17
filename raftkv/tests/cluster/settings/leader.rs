//! The choice of the leader in a cluster with a distant member, or with a slow disk.

use super::{until_healthy, verdict_until};
use crate::common::bed::{Bed, Fault};
use crate::common::load::Load;
use crate::common::{Cluster, TestNode, eventually, stderr};
use serde_json::json;
use std::time::Duration;

const ROUND_TRIP: Duration = Duration::from_millis(100);

async fn leads(node: &TestNode) {
    let is_leader = async || node.status().await.filter(|status| status.leader == Some(node.config.node.id));
    eventually(&format!("{} to lead", node.name), is_leader).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs testbed: make test-all"]
async fn a_distant_member_does_not_become_the_leader_when_every_node_restarts() {
    let Some(bed) = Bed::enter() else { return };
    let mut cluster = bed.provision(3);
    // Only a transfer may change the leader, however busy the machine is.
    cluster.nodes.iter_mut().for_each(|node| node.set("cluster", "election_timeout_ms", 3000));
    let _link = Fault::link(&json!({"to": [3], "both_ways": true, "delay_ns": ROUND_TRIP.as_nanos() / 2}));
    cluster.start_all().await;
    let load = Load::start(&cluster).await;
    if cluster.agreed_leader().await != 2 {
        cluster.run("leader transfer n3");
    }
    let verdict = verdict_until(&cluster, |verdict| verdict.contains("the leader, node 3 n3, needs about")).await;
    assert!(verdict.contains("raftkv-cli leader transfer n"), "{verdict}");

    for position in [2, 0, 1, 0] {
        cluster.nodes[position].stop();
        assert_ne!(cluster.agreed_leader().await, 2, "after stopping n{}\n{}", position + 1, cluster.logs());
        cluster.nodes[position].start();
        until_healthy(&cluster).await;
        load.goes_on().await;
    }
    load.finish().await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow: make test-all"]
async fn leadership_returns_to_the_member_with_the_highest_priority() {
    let mut cluster = Cluster::start(3).await;
    let load = Load::start(&cluster).await;
    let preferred = (cluster.agreed_leader().await + 1) % 3;
    let name = cluster.nodes[preferred].name.clone();
    assert_eq!(
        cluster.run(&format!("member update {name} --priority 90")).trim(),
        format!("{name}: priority 50 -> 90")
    );
    assert!(cluster.run("member list -o json").contains(r#""priority":90"#));
    leads(&cluster.nodes[preferred]).await;

    let transferred = cluster.cli(&["leader", "transfer"]);
    assert!(stderr(&transferred).contains(&format!("{name} has a higher priority")), "{}", stderr(&transferred));
    cluster.nodes[preferred].stop();
    load.goes_on().await;
    cluster.nodes[preferred].start();
    leads(&cluster.nodes[preferred]).await;
    load.finish().await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs testbed: make test-all"]
async fn the_verdict_warns_about_a_disk_that_stays_slow() {
    let Some(bed) = Bed::enter() else { return };
    let mut cluster = bed.start(3).await;
    let slow = (cluster.agreed_leader().await + 1) % 3;
    let load = Load::start(&cluster).await;
    let node = &cluster.nodes[slow];
    let fault = node.machine().slow_down_log(Duration::from_millis(600));
    verdict_until(&cluster, |verdict| verdict.contains(&format!("{}: its disk is slow", node.name))).await;
    drop(fault);
    until_healthy(&cluster).await;
    load.finish().await;
}
