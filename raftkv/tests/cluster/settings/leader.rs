//! The choice of the leader in a cluster with a distant member, or with a slow disk.

use super::{until_healthy, verdict_until};
use crate::common::faults::Injection;
use crate::common::load::Load;
use crate::common::{Cluster, TestNode, eventually, stderr};
use std::collections::HashMap;
use std::net::{Ipv4Addr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;
use tokio::net::UdpSocket;
use tokio::task::JoinSet;

const ROUND_TRIP: Duration = Duration::from_millis(100);

/// Delays the datagrams that peers send to a node, until the result is dropped. The node's messages use
/// connections of its own, so this adds the delay once to each round trip.
async fn move_away(node: &mut TestNode) -> JoinSet<()> {
    let advertised = node.config.listen_peer();
    let real = SocketAddr::from((Ipv4Addr::new(127, 0, 57, 1), advertised.port()));
    node.set("node", "listen_peer", real.to_string());
    let (front, mut task) = (Arc::new(UdpSocket::bind(advertised).await.unwrap()), JoinSet::new());
    task.spawn(async move {
        let (mut backs, mut tasks, mut buffer) = (HashMap::new(), JoinSet::new(), vec![0; 1 << 16]);
        while let Ok((length, peer)) = front.recv_from(&mut buffer).await {
            if let std::collections::hash_map::Entry::Vacant(vacant) = backs.entry(peer) {
                let back = vacant.insert(Arc::new(UdpSocket::bind("127.0.0.1:0").await.unwrap()));
                tasks.spawn(pass_back(back.clone(), front.clone(), peer));
            }
            let (back, datagram) = (backs[&peer].clone(), buffer[..length].to_vec());
            tasks.spawn(async move {
                tokio::time::sleep(ROUND_TRIP).await;
                drop(back.send_to(&datagram, real).await);
            });
            while tasks.try_join_next().is_some() {}
        }
    });
    task
}

async fn pass_back(back: Arc<UdpSocket>, front: Arc<UdpSocket>, peer: SocketAddr) {
    let mut buffer = vec![0; 1 << 16];
    while let Ok(length) = back.recv(&mut buffer).await {
        drop(front.send_to(&buffer[..length], peer).await);
    }
}

async fn leads(node: &TestNode) {
    let is_leader = async || node.status().await.filter(|status| status.leader == Some(node.config.node.id));
    eventually(&format!("{} to lead", node.name), is_leader).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_distant_member_does_not_become_the_leader_when_every_node_restarts() {
    let mut cluster = Cluster::provision(3);
    // Only a transfer may change the leader, however busy the machine is.
    cluster.nodes.iter_mut().for_each(|node| node.set("cluster", "election_timeout_ms", 3000));
    let _link = move_away(&mut cluster.nodes[2]).await;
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
#[ignore = "needs strace: make test-all"]
async fn the_verdict_warns_about_a_disk_that_stays_slow() {
    let mut cluster = Cluster::start(3).await;
    let slow = (cluster.agreed_leader().await + 1) % 3;
    let load = Load::start(&cluster).await;
    let node = &cluster.nodes[slow];
    let injection = Injection::start(node, Injection::LOG, "fdatasync:delay_exit=600000");
    injection.attached().await;
    verdict_until(&cluster, |verdict| verdict.contains(&format!("{}: its disk is slow", node.name))).await;
    drop(injection);
    until_healthy(&cluster).await;
    load.finish().await;
}
