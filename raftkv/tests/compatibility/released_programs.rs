//! Tests this version together with the programs of the last release. `make test-upgrade` runs these tests.

use crate::common::load::Load;
use crate::common::shell::node_options;
use crate::common::{Cluster, RAFTKV, TestNode, eventually, tool};
use std::path::{Path, PathBuf};
use std::process::Command;
use storage::format::STATE_FORMAT;

/// The newest format of the release in `releases.txt`.
const RELEASED_FORMAT: u32 = 8;

fn program(name: &str) -> PathBuf {
    tool(&format!("released-{}", include_str!("releases.txt").trim_end()), name)
}

/// Performs a rolling restart with this binary. Each node is the leader for a while.
async fn roll(cluster: &mut Cluster, load: &Load, program: &Path) {
    for node in 0..3 {
        assert!(cluster.nodes[node].stop().success());
        cluster.nodes[node].start_with(Command::new(program));
        cluster.agreed_leader().await;
        cluster.until(&format!("raftkv-cli leader transfer {}", node + 1)).await;
        load.goes_on().await;
    }
}

async fn all_are_at(cluster: &Cluster, format: u32) {
    for node in &cluster.nodes {
        eventually("the format", async || node.status().await.filter(|status| status.format == format)).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs the released programs: make test-upgrade"]
async fn the_last_release_is_upgraded_and_rolled_back_under_load() {
    let old = program("raftkv");
    let old_cli = program("raftkv-cli").display().to_string();
    let mut cluster = Cluster { nodes: Vec::new(), folder: tempfile::tempdir().unwrap() };
    cluster.sh(&format!("{} init --dir out {}", old.display(), node_options(3)));
    cluster.sh(&format!("sed -i '/^.node.$/a format_max = {RELEASED_FORMAT}' out/n1/raftkv.toml"));
    for name in ["n1", "n2", "n3"] {
        let mut node = TestNode::at(name, cluster.out().join(name));
        node.start_with(Command::new(&old));
        cluster.nodes.push(node);
    }
    all_are_at(&cluster, RELEASED_FORMAT).await;
    cluster.sh(&format!(
        "{old_cli} bench put --keys 2000 --prefix data/ --seconds 2s; {old_cli} put data/leased x --ttl 1h"
    ));
    let export = format!("{old_cli} export --prefix data/");
    let data = cluster.sh(&export);
    let load = Load::start(&cluster).await;
    cluster.says("raftkv-cli status", 0, "1 more may fail");
    cluster.sh(&format!("{old_cli} snapshot save b"));

    roll(&mut cluster, &load, RAFTKV.as_ref()).await;
    roll(&mut cluster, &load, &old).await;
    all_are_at(&cluster, RELEASED_FORMAT).await;
    assert_eq!(cluster.sh(&export), data);

    cluster.sh("sed -i /format_max/d out/n1/raftkv.toml");
    roll(&mut cluster, &load, RAFTKV.as_ref()).await;
    all_are_at(&cluster, STATE_FORMAT).await;
    cluster.sh("raftkv-cli cert rotate-ca --ca out/ca; raftkv-cli cert rotate-ca --ca out/ca --finish");
    cluster.grow("n4").await;
    load.finish().await;
    assert_eq!(cluster.sh(&format!("{export} --endpoints {}", cluster.nodes[3].client_address())), data);
    assert_eq!(cluster.restored("b", 1).await.sh(&export), data);
    let statuses = cluster.settled().await;
    assert!(statuses.iter().all(|status| status.state_hash == statuses[0].state_hash), "{statuses:#?}");
    cluster.nodes[0].stop();
    if statuses[0].format > RELEASED_FORMAT {
        cluster.says(&format!("{} start --dir out/n1", old.display()), 8, "nothing was changed");
    } else {
        cluster.nodes[0].start_with(Command::new(&old));
        cluster.settled().await;
        assert_eq!(cluster.sh(&format!("{export} --endpoints {}", cluster.nodes[0].client_address())), data);
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs the released programs: make test-upgrade"]
async fn the_locks_of_the_last_release_and_of_this_version_exclude_each_other() {
    let cluster = Cluster::start(1).await;
    let old = program("raftkv-cli").display().to_string();
    for (holder, other) in [(old.as_str(), "raftkv-cli"), ("raftkv-cli", &old)] {
        let try_lock = format!("{other} lock y --try -- echo held");
        assert_eq!(cluster.sh(&format!("{holder} lock y -- sh -c '! {try_lock}'")), "");
        assert_eq!(cluster.sh(&try_lock), "held");
    }
}
