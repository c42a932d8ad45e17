//! Disks that half work, and files that are damaged while a node runs.

use std::time::Duration;

use super::{names, random_value, recovers, replaces, serves};
use crate::common::bed::Bed;
use crate::common::https::request;
use crate::common::{Cluster, TestNode};
use axum::body::Body;
use axum::http::{Request, StatusCode};
use client::NewLease;
use serde_json::json;

/// Puts old values into the tables of every node.
async fn write_history(cluster: &mut Cluster) {
    let client = cluster.client();
    for _ in 0..8 {
        client.put(("key", random_value(100_000))).await.unwrap();
    }
    cluster.settled().await;
    for node in &cluster.nodes {
        cluster.sh(&save_from(node));
    }
}

fn save_from(node: &TestNode) -> String {
    format!("raftkv-cli snapshot save backup --endpoints {}", node.client_address())
}

/// Returns a shell expression for the largest table. RocksDB may replace the small tables at any moment.
fn history_table(node: &TestNode) -> String {
    format!("$(ls -S {}/state/db-*/*.sst | head -n 1)", node.data().display())
}

fn damage_history(cluster: &Cluster, node: &TestNode) {
    let largest = history_table(node);
    cluster.sh(&format!("printf rot | dd of={largest} bs=1 seek=350000 conv=notrunc"));
    cluster.says(&save_from(node), 9, "checksum");
}

#[tokio::test(flavor = "multi_thread")]
async fn the_only_voter_reports_its_files_while_its_keys_can_be_saved() {
    let mut cluster = Cluster::start(1).await;
    write_history(&mut cluster).await;
    let data = cluster.nodes[0].data();
    let table = history_table(&cluster.nodes[0]);
    cluster.sh(&format!("cd {}; mkdir ../gone; mv IDENTITY {table} ../gone", data.display()));
    names(&cluster, 0, "damaged", 0).await;
    names(&cluster, 0, "file_unusable", 0).await;
    cluster.sh("raftkv-cli export >keys; test -s keys");
    cluster.sh(&format!("cd {}; mv ../gone/*.sst state/db-*/; mv ../gone/IDENTITY .", data.display()));
    recovers(&cluster).await;
    for file in [data.join("IDENTITY"), cluster.nodes[0].config.tls.key.clone()] {
        let contents = std::fs::read(&file).unwrap();
        std::fs::write(&file, &contents[..contents.len() / 2]).unwrap();
        cluster.until(&format!("raftkv-cli status 2>&1 | grep '{} is incomplete'", file.display())).await;
        std::fs::write(&file, contents).unwrap();
    }
    recovers(&cluster).await;

    damage_history(&cluster, &cluster.nodes[0]);
    names(&cluster, 0, "damaged", 0).await;
    cluster.sh("for revision in $(seq 2 9); do raftkv-cli get key --rev $revision >value || echo $?; done | grep 9");
    serves(&cluster, 0).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs testbed: make test-all"]
async fn a_damaged_leader_hands_over_and_keeps_its_vote_until_the_others_can_spare_it() {
    let Some(bed) = Bed::enter() else { return };
    let mut cluster = bed.start(3).await;
    write_history(&mut cluster).await;
    let damaged = cluster.agreed_leader().await;
    let [intact, absent] = [1, 2].map(|offset| (damaged + offset) % 3);
    cluster.nodes[absent].stop();
    damage_history(&cluster, &cluster.nodes[damaged]);
    replaces(&cluster, intact, damaged).await;
    names(&cluster, intact, "unfit", damaged).await;
    serves(&cluster, intact).await;

    cluster.nodes[absent].start();
    assert_eq!(cluster.nodes[damaged].wait().code(), Some(1));
    cluster.nodes[damaged].start();
    cluster.nodes[damaged].logs("has the data that it was waiting for").await;
    recovers(&cluster).await;
    cluster.sh(&save_from(&cluster.nodes[damaged]));
}

async fn a_leader_recovers_from(fault: serde_json::Value) {
    let Some(bed) = Bed::enter_with(&["-calls=read"]) else { return };
    let mut cluster = bed.start(3).await;
    write_history(&mut cluster).await;
    let sick = cluster.agreed_leader().await;
    let other = (sick + 1) % 3;
    let fault = cluster.nodes[sick].machine().disk_fault(&fault);
    replaces(&cluster, other, sick).await;
    names(&cluster, other, "unfit", sick).await;
    cluster.nodes[sick].logs("sends its clients to other nodes").await;
    for path in ["/readyz", "/health", "/v1/kv/key"] {
        let response = request(&cluster, &cluster.nodes[sick], Request::get(path).body(Body::empty()).unwrap()).await;
        assert_eq!(response.status, StatusCode::SERVICE_UNAVAILABLE, "{path}");
    }
    cluster.sh(&format!("raftkv-cli get key --endpoints {} >value", cluster.nodes[sick].client_address()));
    drop(fault);
    recovers(&cluster).await;
    serves(&cluster, sick).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs testbed: make test-all"]
async fn a_node_whose_reads_hang_sends_its_clients_elsewhere() {
    a_leader_recovers_from(json!({"call": "read", "path": "sst$", "hang": true})).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs testbed: make test-all"]
async fn a_renewal_that_waits_for_the_disk_does_not_stop_the_driver() {
    let Some(bed) = Bed::enter_with(&["-calls=read"]) else { return };
    let mut cluster = bed.start(3).await;
    let sick = cluster.agreed_leader().await;
    let client = cluster.client_at(sick);
    client.put(("cold", random_value(100_000))).await.unwrap();
    // These leases fill many blocks, so that nothing else reads the block of the one in the middle.
    let grant = |id| client.create_lease(NewLease::new(Duration::from_secs(600)).with_id(id));
    futures_util::future::try_join_all((1..=2000).map(grant)).await.unwrap();
    // The flushes move them from the memory to a table.
    for _ in 0..2 {
        write_history(&mut cluster).await;
    }
    let _fault = cluster.nodes[sick].machine().disk_fault(&json!({"call": "read", "path": "sst$", "hang": true}));
    // The put stalls the apply thread, which has to read the previous value.
    let _put = cluster.spawn("raftkv-cli put cold new", "put.log");
    let other = &cluster.nodes[(sick + 1) % 3];
    cluster
        .until(&format!("raftkv-cli get cold --level stale --endpoints {} | grep -x new", other.client_address()))
        .await;
    let renewal = tokio::spawn(async move { client.keep_lease_alive(1000).await });
    names(&cluster, sick, "unfit", sick).await;
    let alive = request(&cluster, &cluster.nodes[sick], Request::get("/livez").body(Body::empty()).unwrap()).await;
    assert_eq!(alive.status, StatusCode::OK);
    renewal.abort();
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs testbed: make test-all"]
async fn a_node_whose_reads_fail_sends_its_clients_elsewhere() {
    // The node stops if it cannot apply an entry, so its other threads can still read.
    a_leader_recovers_from(json!({"call": "read", "path": "sst$", "thread": "files|scrub", "errno": 5})).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs testbed: make test-all"]
async fn a_node_warns_of_few_inodes_and_gets_rid_of_a_damaged_log() {
    let Some(bed) = Bed::enter() else { return };
    let mut cluster = bed.start(1).await;
    cluster.sh("raftkv-cli put key value");
    let disk = cluster.nodes[0].machine().disk();
    cluster.sh(&format!("cd {disk}; mount -o remount,nr_inodes=2000 {disk}; mkdir other; touch other/{{1..1800}}"));
    names(&cluster, 0, "inodes_low", 0).await;

    cluster.sh(&format!(
        "cd {disk}; rm -r other; printf rot | dd of=$(ls wal/*.wal | head -n 1) bs=1 seek=4150 conv=notrunc"
    ));
    // The first scrub begins after a minute, which is longer than the usual deadline.
    tokio::time::sleep(Duration::from_secs(45)).await;
    cluster.nodes[0].logs("no longer part").await;
    cluster.nodes[0].kill();
    cluster.start_all().await;
    assert_eq!(cluster.sh("raftkv-cli get key"), "value");
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs testbed: make test-all"]
async fn a_leader_whose_reads_are_slow_is_named_and_replaced() {
    let Some(bed) = Bed::enter_with(&["-calls=read"]) else { return };
    let mut cluster = bed.start(3).await;
    write_history(&mut cluster).await;
    let sick = cluster.agreed_leader().await;
    let slow = json!({"call": "read", "path": "sst$", "delay_ns": 400_000_000});
    let _fault = cluster.nodes[sick].machine().disk_fault(&slow);
    names(&cluster, (sick + 1) % 3, "disk_slow", sick).await;
    replaces(&cluster, (sick + 1) % 3, sick).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_continues_without_an_old_segment_of_its_log() {
    let mut cluster = Cluster::provision(1);
    cluster.nodes[0].set_storage("log_segment_mib", 1);
    cluster.start_all().await;
    cluster.sh("for i in $(seq 6); do head -c 500000 /dev/urandom | raftkv-cli put key/$i -; done");
    cluster.sh(&format!("rm $(ls {}/wal/*.wal | head -n 1)", cluster.nodes[0].data().display()));
    cluster.nodes[0].logs("no longer part").await;
    cluster.nodes[0].kill();
    cluster.start_all().await;
    assert_eq!(cluster.sh("raftkv-cli get key/1 | wc -c"), "500000");
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs testbed: make test-all"]
async fn two_followers_that_cannot_apply_keep_their_votes_and_are_repaired_in_turn() {
    let Some(bed) = Bed::enter() else { return };
    let mut cluster = bed.start(3).await;
    cluster.sh("for i in $(seq 8); do head -c 100000 /dev/urandom | raftkv-cli put key/$i -; done");
    // After a restart, the values are in one table, and in no cache.
    cluster.nodes.iter_mut().for_each(|node| _ = node.stop());
    cluster.start_all().await;
    let leader = cluster.agreed_leader().await;
    let followers = || (0..3).filter(|node| *node != leader);
    for node in followers() {
        cluster
            .sh(&format!("printf rot | dd of={} bs=1 seek=350000 conv=notrunc", history_table(&cluster.nodes[node])));
    }
    cluster.sh("for i in $(seq 8); do raftkv-cli put key/$i new; done");
    for node in followers() {
        assert_eq!(cluster.nodes[node].wait().code(), Some(1));
        serves(&cluster, leader).await;
        cluster.nodes[node].start();
        cluster.nodes[node].logs("has the data that it was waiting for").await;
    }
    recovers(&cluster).await;
}
