//! Tests the detection of a flipped bit that no client reads, and `raftkv repair`.

use super::backups::fill;
use crate::common::load::Load;
use crate::common::{Cluster, TestNode};
use std::fs;
use std::os::unix::fs::FileExt;
use storage::state::{Batch, Bootstrap, Engine, RocksOptions, StateStore, Table};

/// Flips a bit as faulty memory would, so that RocksDB's checksums match the wrong value.
fn flip_bit_in_value(node: &TestNode, key: &[u8]) {
    let bootstrap = Bootstrap { cluster: node.config.cluster.id.clone(), membership: node.config.membership() };
    let reader = StateStore::open(&node.data().join("state"), RocksOptions::SMALL, &bootstrap).unwrap().1.reader();
    let mut row = reader.engine().load(Table::Current, key).unwrap().unwrap().to_vec();
    *row.last_mut().unwrap() ^= 1;
    let mut batch = reader.engine().batch(row.len());
    batch.put(Table::Current, key, &row);
    reader.engine().write(batch).unwrap();
    reader.engine().flush(true).unwrap();
}

/// Flips a bit in the middle of the largest file, as a faulty disk would.
pub(crate) fn flip_bit_on_disk(node: &TestNode) {
    let files = fs::read_dir(node.data().join("state/db-000001")).unwrap().flatten();
    let (bytes, path) = files.map(|file| (file.metadata().unwrap().len(), file.path())).max().unwrap();
    let (file, mut byte) = (fs::File::options().read(true).write(true).open(path).unwrap(), [0]);
    file.read_exact_at(&mut byte, bytes / 2).unwrap();
    file.write_all_at(&[byte[0] ^ 1], bytes / 2).unwrap();
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow: make test-all"]
async fn a_leader_with_a_flipped_bit_stops_and_is_repaired() {
    let mut cluster = Cluster::start(3).await;
    cluster.sh("raftkv-cli put color green");
    cluster.settled().await;
    cluster.nodes[0].stop();
    flip_bit_in_value(&cluster.nodes[0], b"color");
    cluster.nodes[0].start();
    cluster.until("raftkv-cli leader transfer n1 || ls out/n1/data/DIVERGED").await;
    let load = Load::start(&cluster).await;
    assert_eq!(cluster.nodes[0].wait().code(), Some(9), "{}", cluster.logs());
    assert!(cluster.nodes[0].log().contains("differs from that of a majority"));
    load.finish().await;
    cluster.says("raftkv start --dir out/n1", 9, "raftkv repair");

    cluster.nodes[1].stop();
    cluster.says("raftkv repair --dir out/n1", 8, "not a majority");
    cluster.nodes[1].start();
    cluster.agreed_leader().await;
    cluster.says("raftkv repair --dir out/n1; ls out/n1/data/damaged-1/state", 0, "is repaired");
    cluster.nodes[0].start();
    cluster.until_voter("n1").await;
    assert_eq!(cluster.client_at(0).get("color").await.unwrap().kv.unwrap().value, "green");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_flipped_bit_in_a_file_is_found_without_a_client() {
    let mut cluster = Cluster::start(3).await;
    fill(&cluster, 3);
    let export = cluster.sh("raftkv-cli export | cksum");
    cluster.settled().await;
    cluster.nodes[0].stop();
    flip_bit_on_disk(&cluster.nodes[0]);
    cluster.nodes[0].start();
    assert!(!cluster.nodes[0].wait().success());
    assert!(cluster.nodes[0].log().contains("checksum mismatch"));
    cluster.sh("raftkv repair --dir out/n1");
    cluster.nodes[0].start();
    assert_eq!(
        cluster.sh(&format!("raftkv-cli export --endpoints {} | cksum", cluster.nodes[0].client_address())),
        export
    );
}
