//! Nodes with a small volume.

use super::{Expected, random_value, recovers, until, verdict};
use crate::common::bed::{Bed, CLIENT};
use crate::common::prometheus::Prometheus;
use crate::common::{Cluster, RAFTKV, stderr};
use client::{Client, Delete, Error, Range};
use std::process::Command;

const VOLUME_MIB: u32 = 256;

/// Overwrites 10 MB of keys until a write is refused, or until this many writes are done.
async fn overwrite(client: &Client, writes: usize) -> Result<(), Error> {
    for number in 0..writes {
        client.put((format!("key/{}", number % 100), random_value(100_000))).await?;
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs prometheus, testbed: make test-all"]
async fn a_small_volume_fills_up_and_recovers_without_a_crash() {
    let Some(bed) = Bed::enter_with(&[&format!("-disk-mib={VOLUME_MIB}")]) else { return };
    let mut cluster = bed.start(3).await;
    let (prometheus, client) = (Prometheus::start(&cluster), cluster.client());

    // The warning comes before the first refusal, which ends this loop however long a busy machine needs to get there.
    while verdict(&cluster, &cluster.nodes[0]).await["level"] != "warning" {
        overwrite(&client, 30).await.unwrap();
        tokio::time::sleep(std::time::Duration::from_millis(300)).await;
    }

    let refusal = overwrite(&client, 5000).await.unwrap_err();
    assert!(refusal.is_certainly_not_applied() && refusal.to_string().contains("disk"), "{refusal}");
    // RocksDB frees some space in the background, so the store may accept writes again. Another file
    // takes more than that, which keeps the store full while every view is checked.
    until("a store that stays full", async || {
        overwrite(&client, 5000).await.unwrap_err();
        tokio::time::sleep(std::time::Duration::from_secs(3)).await;
        overwrite(&client, 1).await.err().map(drop).ok_or_else(|| "writes are accepted".to_owned())
    })
    .await;
    let other_file = cluster.nodes[0].data().join("other");
    std::fs::write(&other_file, vec![1; 32 << 20]).unwrap();
    prometheus.sees("RaftkvDiskLow").await;
    let full = Expected { kind: "full", level: "failed", headline: "the store is full", message: "raftkv-cli compact" };
    full.is_seen_everywhere(&cluster, &cluster.nodes[0], &prometheus).await;

    // The reserve is enough for a restart, a delete and a compaction.
    std::fs::remove_file(other_file).unwrap();
    cluster.assert_running();
    cluster.nodes.iter_mut().for_each(|node| node.kill());
    cluster.start_all().await;
    assert_eq!(client.delete(Delete::range(Range::prefix("key/"))).await.unwrap().deleted, 100);
    cluster.run(&format!("compact {}", client.get("key").await.unwrap().revision));
    recovers(&cluster).await;
    overwrite(&client, 100).await.unwrap();
    cluster.assert_running();
}

#[tokio::test(flavor = "multi_thread")]
async fn an_empty_node_takes_little_space_and_its_ballast_grows_with_the_data() {
    let mut cluster = Cluster::provision(1);
    cluster.nodes[0].set_storage("log_segment_mib", 64);
    cluster.start_all().await;
    let data = cluster.nodes[0].data().display().to_string();
    cluster.client().put(("key", "value")).await.unwrap();
    // A purge begins a new segment, although the log needs no more space.
    cluster.sh("for i in 1 2 3 4; do raftkv-cli put key $i; raftkv-cli compact --at now --purge; done");
    cluster.until(&format!("test $(stat -c %s '{data}/RESERVE') -ge 8000000")).await;
    let used_mib: u32 = cluster.sh(&format!("du -sm '{data}' | cut -f 1")).trim().parse().unwrap();
    assert!(used_mib <= 32, "{used_mib} MiB");
    overwrite(&cluster.client(), 100).await.unwrap();
    cluster.until(&format!("test $(stat -c %s '{data}/RESERVE') -ge 64000000")).await;
}

#[test]
fn init_sets_a_history_retention_and_says_so() {
    let folder = tempfile::tempdir().unwrap();
    let init = Command::new(RAFTKV).args(["init", "--node", "n1=127.0.0.1", "--dir"]).arg(folder.path()).output();
    let init = init.unwrap();
    assert!(stderr(&init).contains("settings set compact_age"), "{}", stderr(&init));
    let configuration = std::fs::read_to_string(folder.path().join("n1/raftkv.toml")).unwrap();
    assert!(configuration.contains("compact_age = "), "{configuration}");
}

/// Starts a single node on btrfs, whose quotas do not show in `statvfs`. Returns the volume's path.
async fn start_with_quota(cluster: &mut Cluster) -> String {
    let (image, data) = (cluster.path("image").display().to_string(), cluster.nodes[0].data().display().to_string());
    CLIENT.run(&format!(
        "truncate -s 8G '{image}'; mkfs.btrfs -q '{image}'; mount -o loop '{image}' '{data}'; rm '{image}'
        btrfs quota enable '{data}'; btrfs qgroup limit {VOLUME_MIB}m '{data}'; touch '{data}/FIRST_START'"
    ));
    cluster.start_all().await;
    data
}

async fn delete_and_compact(cluster: &Cluster) {
    let client = cluster.client();
    client.delete(Delete::range(Range::prefix("key/"))).await.unwrap();
    cluster.run(&format!("compact {}", client.get("key").await.unwrap().revision));
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs btrfs, testbed: make test-all"]
async fn a_configured_volume_size_stops_writes_before_a_hidden_quota_does() {
    let Some(_bed) = Bed::enter() else { return };
    let mut cluster = Cluster::provision(1);
    cluster.nodes[0].set("resources", "volume_mib", i64::from(VOLUME_MIB));
    start_with_quota(&mut cluster).await;
    let refusal = overwrite(&cluster.client(), 5000).await.unwrap_err();
    assert!(refusal.is_certainly_not_applied() && refusal.to_string().contains("disk"), "{refusal}");
    cluster.sh(&format!("raftkv check --dir out/n1 2>&1 | grep 'of {VOLUME_MIB} MiB free'"));
    delete_and_compact(&cluster).await;
    recovers(&cluster).await;
    cluster.assert_running();
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs btrfs, testbed: make test-all"]
async fn a_node_starts_deletes_and_compacts_after_it_has_reached_a_hidden_quota() {
    let Some(_bed) = Bed::enter() else { return };
    let mut cluster = Cluster::provision(1);
    let data = start_with_quota(&mut cluster).await;
    // The node either finds the quota with its ballast, or stops because one of its writes fails.
    overwrite(&cluster.client(), 5000).await.unwrap_err();
    cluster.nodes[0].child = None;
    let checked = cluster.sh("raftkv check --dir out/n1 2>&1 | grep -oE 'of [0-9]+ MiB free' | tr -dc 0-9");
    assert!(checked.parse::<u32>().unwrap() <= VOLUME_MIB, "{checked}");

    cluster.start_all().await;
    delete_and_compact(&cluster).await;
    recovers(&cluster).await;
    let refusal = overwrite(&cluster.client(), 5000).await.unwrap_err();
    assert!(refusal.is_certainly_not_applied() && refusal.to_string().contains("disk"), "{refusal}");
    CLIENT.run(&format!("btrfs qgroup limit 2g '{data}'"));
    recovers(&cluster).await;
    cluster.assert_running();
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs testbed: make test-all"]
async fn a_node_starts_deletes_and_compacts_after_another_program_has_filled_its_disk() {
    let Some(bed) = Bed::enter_with(&[&format!("-disk-mib={VOLUME_MIB}")]) else { return };
    survives_another_program(bed.start(1).await, 30, 16_000_000).await;
}

/// The ballast of a new node is at its smallest.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs testbed: make test-all"]
async fn an_almost_empty_node_starts_after_another_program_has_filled_its_disk() {
    let Some(bed) = Bed::enter_with(&[&format!("-disk-mib={VOLUME_MIB}")]) else { return };
    survives_another_program(bed.start(1).await, 1, 8_000_000).await;
}

async fn survives_another_program(mut cluster: Cluster, writes: usize, ballast_bytes: u64) {
    let machine = cluster.nodes[0].machine();
    overwrite(&cluster.client(), writes).await.unwrap();
    cluster.until(&format!("test $(stat -c %s {}/RESERVE) -ge {ballast_bytes}", machine.disk())).await;
    let _full = machine.fill_disk();
    cluster.until("! raftkv-cli health").await;
    cluster.nodes[0].kill();
    // The other program also takes any space that the node has released.
    machine.run(&format!("! cat /dev/zero >{}/other", machine.disk()));
    cluster.start_all().await;
    delete_and_compact(&cluster).await;
    assert!(cluster.nodes[0].stop().success(), "{}", cluster.logs());
}
