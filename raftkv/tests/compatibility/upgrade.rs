//! Tests clusters in which some members run version 0.3.0 (`docs/decisions/0047-formats.md`).
//! `make test-upgrade` runs these tests.

use crate::common::https::request;
use crate::common::{Cluster, TestNode, eventually, tool};
use crate::security::tokens::can_write;
use axum::body::Body;
use hyper::Request;
use std::process::Command;

fn start_previous_version(node: &mut TestNode) {
    node.start_with(Command::new(tool("released-d68dd375", "raftkv")));
}

/// Waits until these nodes have this format and the same state.
async fn agree_in_format(nodes: &[TestNode], format: u32) {
    eventually("the format and the same state", async || {
        let mut hashes = Vec::new();
        for node in nodes {
            hashes.push(node.status().await.filter(|status| status.format == format)?.state_hash);
        }
        hashes.iter().all(|hash| *hash == hashes[0]).then_some(())
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs the released programs: make test-upgrade"]
async fn a_member_that_is_held_at_format_7_is_refused_until_the_setting_is_removed() {
    let mut cluster = Cluster::provision(3);
    cluster.sh("sed -i '/^.node.$/a format_max = 7' out/n1/raftkv.toml");
    cluster.says("raftkv start --dir out/n1", 2, "remove the setting on every member");
    cluster.nodes.iter_mut().for_each(start_previous_version);
    agree_in_format(&cluster.nodes, 7).await;
    cluster.until("raftkv-cli put k v").await;

    cluster.nodes[2].stop();
    cluster.nodes[2].start();
    for node in [0, 2] {
        cluster.nodes[node].logs("node 1 does not support format 8, which node 3 needs: remove node.format_max").await;
    }

    cluster.nodes[0].stop();
    cluster.sh("sed -i /format_max/d out/n1/raftkv.toml");
    start_previous_version(&mut cluster.nodes[0]);
    agree_in_format(&cluster.nodes, 8).await;
    assert_eq!(cluster.client_at(2).get("k").await.unwrap().kv.unwrap().value, "v");
}

/// The fifth member never starts, so a leader of version 0.3.0 stays in format 2.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs the released programs: make test-upgrade"]
async fn a_node_serves_under_a_leader_in_format_2_and_raises_the_format_once_it_leads() {
    let mut cluster = Cluster::provision_with(5, &["--bootstrap", "marker"]);
    cluster.nodes[..3].iter_mut().for_each(start_previous_version);
    cluster.until("raftkv-cli put k before").await;
    cluster.nodes[3].start();
    agree_in_format(&cluster.nodes[..4], 2).await;
    let send = async |it: hyper::http::request::Builder, body: &'static str| {
        request(&cluster, &cluster.nodes[3], it.uri("/v1/kv/k").body(Body::from(body)).unwrap()).await
    };
    let written = send(Request::builder().method("PUT"), "forwarded").await;
    assert!(written.status.is_success(), "{written:?}");
    assert_eq!(send(Request::builder(), "").await.body, "forwarded");
    agree_in_format(&cluster.nodes[..4], 2).await;

    cluster.until("raftkv-cli leader transfer 4").await;
    assert_eq!(cluster.sh("raftkv-cli lock job -- echo held"), "held");
    agree_in_format(&cluster.nodes[..4], 8).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs the released programs: make test-upgrade"]
async fn tokens_work_and_can_be_revoked_throughout_a_rolling_upgrade() {
    let mut cluster = Cluster::provision(3);
    cluster.nodes.iter_mut().for_each(start_previous_version);
    agree_in_format(&cluster.nodes, 8).await;
    let old_cli = tool("released-d68dd375", "raftkv-cli").display().to_string();
    let mut kept = vec![cluster.sh(&format!("{old_cli} auth enable --become-root >&2; {old_cli} token create admin"))];
    let login = cluster.sh(&format!("{old_cli} token create admin --login"));
    let mut revoked = Vec::new();
    for node in 0..3 {
        cluster.nodes[node].stop();
        cluster.nodes[node].start();
        cluster.until(&format!("raftkv-cli leader transfer {}", if node == 0 { "n3" } else { "n1" })).await;
        agree_in_format(&cluster.nodes, if node < 2 { 8 } else { 9 }).await;
        kept.push(cluster.sh("raftkv-cli token create admin"));
        revoked.push(cluster.sh("raftkv-cli token create admin"));
        cluster.sh(&format!("raftkv-cli token revoke {}", revoked[node]));
        cluster.settled().await;
        for token in kept.iter().chain(&revoked) {
            assert_eq!(can_write(&cluster, token).await, kept.contains(token), "after {node} upgrades");
        }
    }
    assert_eq!(cluster.sh("raftkv-cli scan --keys-only"), "k");
    cluster.sh(&format!("{login} --dir late"));
}
