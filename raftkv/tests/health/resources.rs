//! Nodes with a small volume.

use super::{Expected, random_value, recovers, until, verdict};
use crate::common::faults::Isolated;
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
#[ignore = "needs prometheus, mount, network: make test-all"]
async fn a_small_volume_fills_up_and_recovers_without_a_crash() {
    let Some(machine) = Isolated::enter() else { return };
    let mut cluster = Cluster::provision(3);
    for node in &cluster.nodes {
        let data = node.data().display().to_string();
        machine.run(&format!("mount -t tmpfs -o size={VOLUME_MIB}m tmpfs '{data}'; touch '{data}/FIRST_START'"));
    }
    cluster.start_all().await;
    let (prometheus, client) = (Prometheus::start(&cluster), cluster.client());

    // The warning comes before the first refusal.
    until("a warning", async || {
        overwrite(&client, 30).await.unwrap();
        let verdict = verdict(&cluster, &cluster.nodes[0]).await;
        if verdict["level"] == "warning" { Ok(()) } else { Err(verdict.to_string()) }
    })
    .await;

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

#[test]
fn init_sets_a_history_retention_and_says_so() {
    let folder = tempfile::tempdir().unwrap();
    let init = Command::new(RAFTKV).args(["init", "--node", "n1=127.0.0.1", "--dir"]).arg(folder.path()).output();
    let init = init.unwrap();
    assert!(stderr(&init).contains("cluster.compact_age"), "{}", stderr(&init));
    let configuration = std::fs::read_to_string(folder.path().join("n1/raftkv.toml")).unwrap();
    assert!(configuration.contains("compact_age = "), "{configuration}");
}
