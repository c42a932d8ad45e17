//! Imports real data through every node and reads it back from a different node, before and after
//! all processes are killed.
//!
//! The data are thousands of source files of the crates that this workspace uses, including binary
//! files.

use crate::common::Cluster;
use client::Client;
use sha2::{Digest, Sha256};
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;

/// Files with these extensions are rarely text.
const BINARY_ENDINGS: [&str; 9] = ["a", "lib", "png", "der", "bin", "gz", "o", "zst", "ico"];
/// The number of requests in progress at a time.
const CONCURRENCY: usize = 32;

type Hash = [u8; 32];

/// More files would take minutes.
fn files_max() -> usize {
    crate::common::quick_or_full(600, 2_500)
}

fn sha256(bytes: &[u8]) -> Hash {
    Sha256::digest(bytes).into()
}

/// Returns files from the sources of the crates: all binary files first, then an even selection of
/// the others.
fn files(value_bytes_max: u64) -> Vec<PathBuf> {
    let home = std::env::var_os("CARGO_HOME")
        .map_or_else(|| PathBuf::from(std::env::var_os("HOME").expect("HOME is set")).join(".cargo"), PathBuf::from);
    let mut found = Vec::new();
    collect(&home.join("registry/src"), value_bytes_max, &mut found);
    let is_binary =
        |path: &Path| path.extension().is_some_and(|ending| BINARY_ENDINGS.iter().any(|binary| ending == *binary));
    found.sort();
    let (binary, text): (Vec<_>, Vec<_>) = found.into_iter().partition(|path| is_binary(path));
    let step = (text.len() / files_max()).max(1);
    let binary_step = (binary.len() / (files_max() / 5)).max(1);
    let binary = binary.into_iter().step_by(binary_step).take(files_max() / 5);
    binary.chain(text.into_iter().step_by(step)).take(files_max()).collect()
}

fn collect(folder: &Path, bytes_max: u64, found: &mut Vec<PathBuf>) {
    let Ok(entries) = std::fs::read_dir(folder) else { return };
    for entry in entries.map(Result::unwrap) {
        let kind = entry.file_type().unwrap();
        if kind.is_dir() {
            collect(&entry.path(), bytes_max, found);
        } else if kind.is_file() && entry.metadata().unwrap().len() <= bytes_max {
            found.push(entry.path());
        }
    }
}

/// Runs `work` on every item, with a limited number at a time.
async fn for_each<T: Send + 'static, F: Future<Output = ()> + Send + 'static>(
    items: Vec<T>,
    work: impl Fn(usize, T) -> F,
) {
    let permits = Arc::new(tokio::sync::Semaphore::new(CONCURRENCY));
    let mut tasks = tokio::task::JoinSet::new();
    for (number, item) in items.into_iter().enumerate() {
        let permit = permits.clone().acquire_owned().await.unwrap();
        let work = work(number, item);
        tasks.spawn(async move {
            work.await;
            drop(permit);
        });
    }
    while let Some(done) = tasks.join_next().await {
        done.unwrap();
    }
}

/// Reads everything back. Each key is read from a different node than it was written through.
async fn verify(clients: &[Client], expected: &BTreeMap<Vec<u8>, Hash>) {
    let items: Vec<(Vec<u8>, Hash)> = expected.iter().map(|(key, hash)| (key.clone(), *hash)).collect();
    for_each(items, |number, (key, hash)| {
        let client = clients[(number + 1) % clients.len()].clone();
        async move {
            let found = client
                .get(key.clone())
                .await
                .unwrap()
                .kv
                .unwrap_or_else(|| panic!("{} is lost", String::from_utf8_lossy(&key)));
            assert_eq!(sha256(&found.value), hash, "{} came back changed", String::from_utf8_lossy(&key));
        }
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow: make test-all"]
async fn real_data_survives_through_every_node_and_a_kill_of_all() {
    let mut cluster = Cluster::start(3).await;
    let clients = [cluster.client_at(0), cluster.client_at(1), cluster.client_at(2)];
    let files = files(cluster.nodes[0].config.cluster.value_bytes_max);
    assert!(files.len() >= files_max() * 4 / 5, "only {} files under Cargo's registry", files.len());
    let mut data: Vec<_> = files
        .iter()
        .map(|path| (format!("file{}", path.display()).into_bytes(), std::fs::read(path).unwrap()))
        .collect();
    assert!(data.iter().any(|(_, value)| std::str::from_utf8(value).is_err()), "there are binary files among them");
    let expected: BTreeMap<Vec<u8>, Hash> = data.iter().map(|(key, value)| (key.clone(), sha256(value))).collect();
    // `verify` goes through the keys in the order of the map. With the same order here, it reads
    // every key from another node.
    data.sort();
    data.dedup_by(|one, other| one.0 == other.0);
    for_each(data, |number, (key, value)| {
        let client = clients[number % clients.len()].clone();
        async move {
            client.put((key, value)).await.unwrap();
        }
    })
    .await;
    verify(&clients, &expected).await;

    for node in &mut cluster.nodes {
        node.kill();
    }
    cluster.start_all().await;
    let clients = [cluster.client_at(0), cluster.client_at(1), cluster.client_at(2)];
    verify(&clients, &expected).await;
    let statuses = cluster.settled().await;
    assert!(statuses.iter().all(|status| status.state_hash == statuses[0].state_hash), "{statuses:#?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn the_command_line_stores_files_as_they_are() {
    let cluster = Cluster::start(3).await;
    let binary = std::fs::read(crate::common::cli_binary()).unwrap();
    let part = &binary[..binary.len().min(4 << 20)];
    let file = cluster.folder.path().join("part");
    std::fs::write(&file, part).unwrap();
    let put = cluster
        .cli_at(cluster.nodes[0].client_address())
        .args(["put", "bin/part"])
        .arg(format!("@{}", file.display()))
        .output()
        .unwrap();
    assert!(put.status.success(), "{}", crate::common::stderr(&put));
    let got = cluster.cli_at(cluster.nodes[2].client_address()).args(["get", "bin/part"]).output().unwrap();
    assert!(got.status.success(), "{}", crate::common::stderr(&got));
    assert_eq!(sha256(&got.stdout), sha256(part));
}
