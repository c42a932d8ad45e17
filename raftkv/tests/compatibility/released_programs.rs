//! Tests clusters that were created by the programs of each release. `make test-upgrade` runs these tests.

use crate::common::load::Load;
use crate::common::shell::node_options;
use crate::common::{Cluster, RAFTKV, TestNode, eventually, tool};
use raftkv::config::{Configuration, FILE_NAME};
use std::path::{Path, PathBuf};
use std::process::Command;
use storage::format::STATE_FORMAT;

/// The commit of each release, and its newest format.
const RELEASES: [(&str, u32); 4] = [("48d0830", 4), ("190ac42", 5), ("46cb5d9", 6), ("94bd4dc", 7)];

fn program(commit: &str, name: &str) -> PathBuf {
    tool(&format!("released-{commit}"), name)
}

#[test]
fn every_release_is_tested() {
    assert!(include_str!("releases.txt").lines().eq(RELEASES.map(|(commit, _)| commit)));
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
async fn each_release_is_upgraded_under_load_and_goes_back_before_the_new_format() {
    for (commit, format) in RELEASES {
        upgrade(commit, format).await;
    }
}

async fn upgrade(commit: &str, old_format: u32) {
    let old = program(commit, "raftkv");
    let old_cli = program(commit, "raftkv-cli").display().to_string();
    // The first release has neither backups nor an issuer for the nodes' certificates.
    let is_first = commit == RELEASES[0].0;
    let mut cluster = Cluster { nodes: Vec::new(), folder: tempfile::tempdir().unwrap() };
    cluster.sh(&format!("{} init --dir out {}", old.display(), node_options(3)));
    cluster.sh(&format!("sed -i '/^.node.$/a format_max = {old_format}' out/n1/raftkv.toml"));
    for name in ["n1", "n2", "n3"] {
        let folder = cluster.out().join(name);
        let mut node = TestNode {
            name: name.into(),
            config: Configuration::load(&folder.join(FILE_NAME)).unwrap(),
            folder,
            child: None,
            machine: None,
        };
        node.start_with(Command::new(&old));
        cluster.nodes.push(node);
    }
    all_are_at(&cluster, old_format).await;
    cluster.sh(&format!(
        "{old_cli} bench put --keys 2000 --prefix data/ --seconds 2s; {old_cli} put data/leased x --ttl 1h"
    ));
    let export = format!("{old_cli} export --prefix data/");
    let (data, load) = (cluster.sh(&export), Load::start(&cluster).await);
    cluster.says("raftkv-cli status", 0, "1 more may fail");
    if is_first {
        cluster.says("raftkv-cli snapshot save b", 2, "newer than this node");
    } else {
        cluster.sh(&format!("{old_cli} snapshot save b"));
    }

    roll(&mut cluster, &load, RAFTKV.as_ref()).await;
    if is_first {
        cluster.sh("raftkv-cli snapshot save b");
        cluster.says("raftkv-cli cert renew --ca out/ca", 0, "cannot renew their certificates automatically");
        cluster.says("raftkv-cli member add n4 --token", 2, "rotate-ca");
    }
    roll(&mut cluster, &load, &old).await;
    all_are_at(&cluster, old_format).await;
    assert_eq!(cluster.sh(&export), data);

    cluster.sh("sed -i /format_max/d out/n1/raftkv.toml");
    roll(&mut cluster, &load, RAFTKV.as_ref()).await;
    all_are_at(&cluster, STATE_FORMAT).await;
    cluster.sh("raftkv-cli cert rotate-ca --ca out/ca; raftkv-cli cert rotate-ca --ca out/ca --finish");
    cluster.grow("n4").await;
    load.finish().await;
    // The old client accepts a certificate from an intermediate issuer.
    assert_eq!(cluster.sh(&format!("{export} --endpoints {}", cluster.nodes[3].client_address())), data);
    assert_eq!(cluster.restored("b", 1).await.sh(&export), data);
    cluster.nodes[0].stop();
    if old_format < STATE_FORMAT {
        cluster.says(&format!("{} start --dir out/n1", old.display()), 8, "nothing was changed");
    } else {
        cluster.nodes[0].start_with(Command::new(&old));
        cluster.settled().await;
        assert_eq!(cluster.sh(&format!("{export} --endpoints {}", cluster.nodes[0].client_address())), data);
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs the released programs: make test-upgrade"]
async fn the_locks_of_each_release_and_of_this_version_exclude_each_other() {
    let cluster = Cluster::start(1).await;
    for old in RELEASES.map(|(commit, _)| program(commit, "raftkv-cli").display().to_string()) {
        for (holder, other) in [(old.as_str(), "raftkv-cli"), ("raftkv-cli", &old)] {
            let try_lock = format!("{other} lock y --try -- echo held");
            assert_eq!(cluster.sh(&format!("{holder} lock y -- sh -c '! {try_lock}'")), "");
            assert_eq!(cluster.sh(&try_lock), "held");
        }
    }
}
