//! Members whose configuration files differ.

use super::{refused, until_healthy, verdict_until};
use crate::common::{Cluster, eventually};

#[tokio::test(flavor = "multi_thread")]
async fn a_setting_that_keeps_a_node_from_connecting_is_named_and_can_be_overridden() {
    let mut cluster = Cluster::start(3).await;
    cluster.nodes[2].set("cluster", "election_timeout_ms", 3000);
    let checked = cluster.sh("raftkv check --dir out/n3 || echo exit $?");
    assert!(checked.contains("cluster.election_timeout_ms is 3s in this file, but 1s in the file of n"), "{checked}");
    assert!(checked.contains("exit 2"), "{checked}");

    cluster.nodes[2].stop();
    cluster.nodes[2].start();
    let named = "n3: it cannot connect to the other members, because cluster.election_timeout_ms is 3s in its file";
    // During an election, the verdict can give advice about the peer port of another node.
    verdict_until(&cluster, |verdict| verdict.contains(named) && !verdict.contains("peer port")).await;

    cluster.run("settings set election_timeout_ms 3s");
    cluster.agreed_leader().await;
    until_healthy(&cluster).await;
    cluster.sh("raftkv check --dir out/n3");
    assert!(refused(&cluster, "settings unset election_timeout_ms", 2).contains("could not connect any more"));
}

#[tokio::test(flavor = "multi_thread")]
async fn the_verdict_warns_about_a_quota_that_depends_on_the_leader() {
    let mut cluster = Cluster::provision(3);
    cluster.nodes[1].set("cluster", "quota_mib", 512);
    cluster.nodes[2].set("elections", "ignore_cluster_timeouts", true);
    cluster.start_all().await;
    let verdict = verdict_until(&cluster, |verdict| verdict.contains("cluster.quota_mib is ")).await;
    assert!(verdict.contains("512MiB in the file of node 2 n2") && verdict.contains("n3: it ignores the timeouts"));
    cluster.run("settings set quota_mib 1GiB");
    verdict_until(&cluster, |verdict| !verdict.contains("cluster.quota_mib")).await;
    for node in &cluster.nodes {
        eventually("the quota", async || node.status().await.filter(|it| it.quota_bytes == Some(1 << 30))).await;
    }
}
