//! Links that half work.

use super::{names, recovers, replaces, serves};
use crate::common::bed::{Bed, CLIENT, Fault, Machine};
use serde_json::json;

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs testbed: make test-all"]
async fn nodes_use_tcp_while_udp_is_blocked() {
    let Some(bed) = Bed::enter() else { return };
    let cluster = bed.start(3).await;
    let blocked = Fault::link(&json!({"to": [3], "both_ways": true, "protocol": "udp", "loss": 1}));
    names(&cluster, 0, "link_fallback", 2).await;
    serves(&cluster, 2).await;
    drop(blocked);
    recovers(&cluster).await;
    cluster.until("test $(raftkv-cli doctor -o table | grep -c 'UDP, ') = 6").await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs testbed: make test-all"]
async fn a_cluster_that_prefers_tcp_sends_a_snapshot_without_udp() {
    let Some(bed) = Bed::enter() else { return };
    let mut cluster = bed.provision(3);
    for node in &mut cluster.nodes {
        node.set("network", "peer_transport", "tcp");
        node.machine()
            .run("nft 'table ip own { chain in { type filter hook input priority 0; ip protocol udp drop; }; }'");
    }
    cluster.start_all().await;
    cluster.sh("raftkv-cli put key value && raftkv-cli compact --at now --purge");
    cluster.nodes[2].stop();
    cluster.nodes[2].machine().run(&format!("rm -r {}/*", cluster.nodes[2].machine().disk()));
    cluster.nodes[2].start();
    cluster.nodes[2].logs("a snapshot has arrived").await;
    recovers(&cluster).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs testbed: make test-all"]
async fn a_node_gets_around_dead_flows() {
    let Some(bed) = Bed::enter() else { return };
    let cluster = bed.start(3).await;
    let _dead = Fault::link(&json!({"to": [3], "both_ways": true, "dead_flows": true}));
    cluster.nodes[2].logs("connection to peer ended").await;
    serves(&cluster, 2).await;
    recovers(&cluster).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs testbed: make test-all"]
async fn a_leader_that_loses_packets_is_named_and_replaced() {
    let Some(bed) = Bed::enter() else { return };
    let mut cluster = bed.start(3).await;
    let leader = cluster.agreed_leader().await;
    let _lossy = Fault::link(&json!({"to": [leader + 1], "loss": 0.25}));
    names(&cluster, (leader + 1) % 3, "link_lossy", leader).await;
    replaces(&cluster, (leader + 1) % 3, leader).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs testbed: make test-all"]
async fn the_node_that_reaches_both_ends_of_a_broken_link_leads_despite_priorities() {
    let Some(bed) = Bed::enter() else { return };
    let cluster = bed.start(3).await;
    cluster.run("member update n1 --priority 100");
    cluster.until("raftkv-cli leader transfer n1").await;
    let _broken = Fault::link(&json!({"from": [1], "to": [2], "both_ways": true, "loss": 1}));
    replaces(&cluster, 2, 0).await;
    names(&cluster, 2, "link_down", 0).await;
    serves(&cluster, 0).await;
    serves(&cluster, 1).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs testbed: make test-all"]
async fn a_node_joins_and_is_reached_through_a_relay_without_udp() {
    let Some(bed) = Bed::enter() else { return };
    let cluster = bed.start(1).await;
    let _blocked = Fault::link(&json!({"from": [1], "to": [2], "both_ways": true, "protocol": "udp", "loss": 1}));
    let token = cluster.sh("raftkv-cli member add n2 --token | cut -d ' ' -f 5");
    let _node = cluster.spawn(&Machine(2).line(&format!("raftkv join --dir n2 --address 10.0.0.2 {token}")), "n2.log");
    cluster.until("raftkv-cli member list | grep 'n2.*voter'").await;
    cluster.sh(&Machine(2).line("raftkv check --dir n2 >said 2>&1 || true; grep 'allow the node to connect' said"));

    cluster.until("raftkv-cli leader transfer n2").await;
    let _hidden = Fault::link(&json!({"from": [CLIENT], "to": [2], "loss": 1}));
    cluster.until("raftkv-cli put key value").await;
    // A follower forwards a put, but only each node itself can report its status.
    cluster.until(r#"raftkv-cli status -v >said 2>&1 && grep 'path="relay"' said"#).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs testbed: make test-all"]
async fn nodes_use_tcp_if_only_small_datagrams_get_through() {
    let Some(bed) = Bed::enter() else { return };
    let cluster = bed.start(3).await;
    for node in &cluster.nodes {
        let rule = "ip saddr 10.0.0.1-10.0.0.3 udp length gt 1100 drop";
        node.machine()
            .run(&format!("nft 'table ip own {{ chain in {{ type filter hook input priority 0; {rule}; }}; }}'"));
    }
    cluster.until("head -c 5000 /dev/urandom | raftkv-cli put key - --timeout 5s").await;
    for node in 0..3 {
        serves(&cluster, node).await;
    }
}
