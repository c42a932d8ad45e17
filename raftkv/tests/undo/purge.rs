//! `compact --purge`.

use crate::common::Cluster;
use client::Delete;
use client::admin::snapshot::Download;

/// Random text, which stays recognizable in a compressed file.
const SECRET: &str = "q7Zx0Lw9Vb3Kj8Ht5Rn2Yc6Pd1Fg4Ms";

fn files_with_secret(cluster: &Cluster, directory: &str) -> String {
    cluster.sh(&format!("grep -rlas {SECRET} {directory} || true"))
}

#[tokio::test(flavor = "multi_thread")]
async fn no_file_of_a_reachable_member_keeps_a_compacted_value() {
    let mut cluster = Cluster::provision(3);
    cluster.nodes.iter_mut().for_each(|node| node.set_storage("log_segment_mib", 1));
    cluster.start_all().await;
    let client = cluster.client();
    client.put(("password", SECRET)).await.unwrap();
    client.put(("kept", "value")).await.unwrap();
    crate::operations::backups::fill(&cluster, 3);
    // The checkpoint of this download links files of RocksDB, and the client's session keeps the deleted value.
    let _download = Download::open(&client, &client.configured_endpoints(), Default::default()).await.unwrap();
    client.delete(Delete::key("password").with_previous()).await.unwrap();
    cluster.says("raftkv-cli compact --purge", 2, "nothing has been compacted");
    cluster.sh("raftkv-cli compact --at now");
    cluster.settled().await;
    cluster.nodes[2].stop();
    for place in ["n1/data/wal", "n1/data/state", "n1/data/snapshots", "n2/data/wal"] {
        assert_ne!(files_with_secret(&cluster, &format!("out/{place}")), "", "{place}");
    }

    cluster.agreed_leader().await;
    cluster.says("raftkv-cli compact --purge --timeout 5s", 5, "the files of n3 may still contain");
    assert_eq!(files_with_secret(&cluster, "out/n1 out/n2"), "");
    cluster.nodes[2].start();
    cluster.says("raftkv-cli compact --purge", 0, "backups, snapshots and exports are not affected");
    assert_eq!(files_with_secret(&cluster, "out"), "");

    cluster.sh("mkdir out/n2/data/damaged-1");
    cluster.says("raftkv-cli compact --purge", 1, "damaged-1 has damaged files");
    client.put(("later", "value")).await.unwrap();
    cluster.nodes.iter_mut().for_each(|node| node.kill());
    cluster.start_all().await;
    assert_eq!(cluster.sh("raftkv-cli scan --from k"), "kept\tvalue\nlater\tvalue");
    assert_eq!(files_with_secret(&cluster, "out"), "");
}
