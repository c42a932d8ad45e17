//! Tests initial members that are reinstalled, and clusters that start without a marker.

use crate::common::https::grpc;
use crate::common::{Cluster, DEADLINE, RAFTKV, TestNode, eventually};
use etcd_api::etcdserverpb::WatchRequest;
use etcd_api::etcdserverpb::watch_client::WatchClient;
use std::process::Command;

/// Gives a stopped node the data directory that `raftkv init` had written.
fn install_again(node: &TestNode) {
    std::fs::remove_dir_all(node.data()).unwrap();
    std::fs::create_dir(node.data()).unwrap();
    std::fs::write(node.data().join("FIRST_START"), "").unwrap();
}

fn start_unanimously(node: &mut TestNode) {
    let mut command = Command::new(RAFTKV);
    command.env("RAFTKV_BOOTSTRAP", "unanimous");
    node.start_with(command);
}

async fn until_all_vote(cluster: &mut Cluster) {
    for node in &cluster.nodes {
        eventually("the repair", async || {
            node.status().await.filter(|status| !status.under_repair && status.state_applied > 0)
        })
        .await;
        cluster.until_voter(&node.name).await;
    }
    let statuses = cluster.settled().await;
    assert!(statuses.iter().all(|status| status.state_hash == statuses[0].state_hash), "{statuses:#?}");
}

/// The second node is reinstalled while the only other node that has a write is down.
async fn keeps_an_acknowledged_write(mut cluster: Cluster, start: fn(&mut TestNode)) {
    cluster.client().put(("first", "")).await.unwrap();
    until_all_vote(&mut cluster).await;
    assert!(cluster.nodes[2].stop().success());
    cluster.client().put(("acknowledged", "precious")).await.unwrap();
    cluster.nodes[0].kill();
    cluster.nodes[1].kill();
    install_again(&cluster.nodes[1]);
    cluster.nodes[1..].iter_mut().for_each(start);
    eventually("the loss to be noticed", async || cluster.nodes[1].status().await.filter(|status| status.under_repair))
        .await;
    cluster.says("raftkv-cli put --timeout 3s later value", 5, "");

    start(&mut cluster.nodes[0]);
    until_all_vote(&mut cluster).await;
    assert_eq!(cluster.client().get("acknowledged").await.unwrap().kv.unwrap().value, "precious");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_reinstalled_member_does_not_vote_until_it_is_repaired() {
    keeps_an_acknowledged_write(Cluster::start(3).await, TestNode::start).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_member_that_is_reinstalled_twice_under_a_leader_is_repaired_each_time() {
    let mut cluster = Cluster::start(3).await;
    for _ in 0..2 {
        let follower = (cluster.agreed_leader().await + 1) % 3;
        assert!(cluster.nodes[follower].stop().success());
        install_again(&cluster.nodes[follower]);
        cluster.nodes[follower].start();
        eventually("the restart", async || cluster.nodes[follower].data().join("damaged-1").exists().then_some(()))
            .await;
        cluster.client().put(("key", "value")).await.unwrap();
        until_all_vote(&mut cluster).await;
    }
}

/// The node's open requests cannot finish, so it would look like a healthy member for the whole
/// drain period.
#[tokio::test(flavor = "multi_thread")]
async fn a_recognized_member_restarts_without_draining() {
    let mut cluster = Cluster::start(3).await;
    cluster.client().put(("key", "value")).await.unwrap();
    until_all_vote(&mut cluster).await;
    cluster.nodes.iter_mut().for_each(TestNode::kill);
    install_again(&cluster.nodes[0]);
    cluster.nodes[0].start();
    eventually("the start", || cluster.nodes[0].status()).await;
    let mut client = WatchClient::new(grpc(&cluster, &cluster.nodes[0], true).await);
    let mut watch = client.watch(tokio_stream::pending::<WatchRequest>()).await.unwrap().into_inner();

    cluster.nodes[1..].iter_mut().for_each(TestNode::start);
    let error = tokio::time::timeout(DEADLINE, watch.message()).await.unwrap().unwrap_err();
    assert!(!error.message().contains("etcdserver"), "the node has ended the stream itself: {error:?}");
    until_all_vote(&mut cluster).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn an_initial_member_that_starts_late_needs_no_repair() {
    let mut cluster = Cluster::provision(3);
    cluster.nodes[..2].iter_mut().for_each(TestNode::start);
    cluster.agreed_leader().await;
    cluster.client().put(("key", "value")).await.unwrap();
    cluster.nodes[0].kill();
    cluster.nodes[2].start();
    cluster.agreed_leader().await;
    assert!(cluster.client().get("key").await.unwrap().kv.is_some());
}

#[tokio::test(flavor = "multi_thread")]
async fn one_command_without_a_marker_serves_the_first_start_and_a_lost_volume() {
    let mut cluster = Cluster::provision(3);
    std::fs::remove_dir_all(cluster.nodes[0].data()).unwrap();
    cluster.nodes[..2].iter_mut().for_each(start_unanimously);
    cluster.says("raftkv-cli put --timeout 3s early value", 5, "");
    start_unanimously(&mut cluster.nodes[2]);
    cluster.agreed_leader().await;
    keeps_an_acknowledged_write(cluster, start_unanimously).await;
}

/// Follows the advice that a node logs when it starts with an empty directory.
fn supply_the_marker(node: &mut TestNode) {
    assert!(node.stop().success());
    std::fs::remove_file(node.data().join("REPAIRING")).unwrap();
    std::fs::write(node.data().join("FIRST_START"), "").unwrap();
    node.start();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_marker_that_is_supplied_later_creates_a_new_cluster_but_hides_no_loss() {
    let mut cluster = Cluster::provision(3);
    for node in &mut cluster.nodes {
        std::fs::remove_file(node.data().join("FIRST_START")).unwrap();
        node.start();
    }
    for node in &cluster.nodes {
        node.logs("peer connected").await;
    }
    cluster.nodes.iter_mut().for_each(supply_the_marker);
    until_all_vote(&mut cluster).await;

    cluster.nodes[0].kill();
    cluster.nodes[1].kill();
    std::fs::remove_dir_all(cluster.nodes[1].data()).unwrap();
    std::fs::create_dir(cluster.nodes[1].data()).unwrap();
    cluster.nodes[2].kill();
    cluster.nodes[1].start();
    eventually("the start", || cluster.nodes[1].status()).await;
    supply_the_marker(&mut cluster.nodes[1]);
    cluster.nodes[2].start();
    cluster.nodes[1].logs("restarting to be repaired").await;
}
