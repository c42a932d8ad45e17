//! Tests `snapshot save`, `restore`, and `backup` to a directory.

use crate::common::load::Load;
use crate::common::shell::node_options;
use crate::common::{Cluster, eventually};
use age::secrecy::ExposeSecret;
use client::Watch;
use client::admin::snapshot::Download;
use serde_json::Value;
use std::fs;
use std::time::Duration;

/// Writes the given number of mebibytes of incompressible data.
pub(crate) fn fill(cluster: &Cluster, mebibytes: u32) {
    cluster.sh(&format!("for i in $(seq {mebibytes}); do head -c 1M /dev/urandom | raftkv-cli put big/$i -; done"));
}

/// Writes `key.txt`, and returns its public key.
pub(crate) fn age_key(cluster: &Cluster) -> String {
    let key = age::pq::Identity::generate();
    fs::write(cluster.path("key.txt"), key.to_string().expose_secret()).unwrap();
    key.to_public().to_string()
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow: make test-all"]
async fn a_backup_from_a_follower_under_load_restores_everything() {
    let mut cluster = Cluster::provision_with(3, &["--key-bytes-max", "9000"]);
    cluster.start_all().await;
    let client = cluster.client();
    let first = client.put(("color", "red")).await.unwrap().revision;
    let lease = cluster.sh("raftkv-cli lease grant 1h");
    cluster.sh(&format!(
        "raftkv-cli put color green; raftkv-cli put leased x --lease {lease}
         raftkv-cli user add ann; raftkv-cli user certificate ann --ca-dir out/ca --out ann; raftkv-cli auth enable --become-root"
    ));
    cluster.says("raftkv-cli snapshot save no --cert ann/client.crt --key ann/client.key", 7, "root");
    let load = Load::start(&cluster).await;
    let follower = (cluster.agreed_leader().await + 1) % 3;
    let saved = cluster
        .sh(&format!("raftkv-cli snapshot save b -o json --endpoints {}", cluster.nodes[follower].client_address()));
    load.finish().await;
    let saved: Value = serde_json::from_str(&saved).unwrap();
    assert_eq!(
        (&saved["node"], &saved["leases"], &saved["users"]),
        (&(*cluster.nodes[follower].name).into(), &1.into(), &2.into())
    );
    assert!(saved["sessions"].as_u64() >= Some(3), "{saved}");
    let lost = client.put(("color", "lost")).await.unwrap().revision;
    let lost_lease = client.grant_lease(Duration::from_secs(60)).await.unwrap().id();

    let mut restored = cluster.restored("b", 3).await;
    assert_eq!(restored.sh("raftkv-cli export"), cluster.sh(&format!("raftkv-cli export --rev {}", saved["revision"])));
    assert_eq!(restored.sh(&format!("raftkv-cli get color --rev {first}")), "red");
    assert_eq!(
        restored.sh("raftkv-cli user list; raftkv-cli auth"),
        cluster.sh("raftkv-cli user list; raftkv-cli auth")
    );
    let settings = &restored.nodes[0].config.cluster;
    assert!(settings.id != cluster.nodes[0].config.cluster.id && settings.key_bytes_max == 9000);

    for abandoned in [format!("watch color --from-rev {}", lost + 1), format!("rollback color --yes --rev {lost}")] {
        restored.says(&format!("raftkv-cli {abandoned}"), 1, "compacted");
    }
    let client = restored.client();
    let mut watch =
        client.watch(Watch::key("color").from_revision(saved["revision"].as_u64().unwrap() + 1)).await.unwrap();
    let next = client.put(("color", "blue")).await.unwrap().revision;
    assert!(next > lost);
    while watch.next().await.unwrap().events.is_empty() {}
    assert!(client.grant_lease(Duration::from_secs(60)).await.unwrap().id() > lost_lease);
    restored.says(&format!("raftkv-cli lease revoke {lease}; raftkv-cli get leased"), 3, "not found");

    // No log has the restored data, so a new member needs a snapshot.
    restored.grow("n4").await;
    assert_eq!(
        restored.sh(&format!("raftkv-cli get color --rev {first} --endpoints {}", restored.nodes[3].client_address())),
        "red"
    );

    let compacted = cluster.restored("b --mark-compacted", 1).await;
    compacted.says(&format!("raftkv-cli watch color --from-rev {lost}"), 1, "compacted");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_snapshot_that_is_discarded_is_not_a_backup() {
    let cluster = Cluster::start(1).await;
    let record = cluster.nodes[0].data().join("last-backup");
    for output in [">/dev/null", ">/dev/zero", ">&-"] {
        cluster.says(&format!("raftkv-cli snapshot save - {output}"), 0, "not recorded as a backup");
    }
    cluster.says("raftkv-cli snapshot save - >/dev/full", 1, "space");
    assert!(!record.exists());
    cluster.sh("raftkv-cli snapshot save - >file; raftkv-cli snapshot save - | cat >piped");
    eventually("the record of the backup", async || record.exists().then_some(())).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_download_goes_on_after_its_connection_broke() {
    let mut cluster = Cluster::start(1).await;
    fill(&cluster, 16);
    let client = cluster.client();
    let mut download = Download::open(&client, &client.configured_endpoints(), Default::default()).await.unwrap();
    let mut file = [download.header().clone(), download.next().await.unwrap().unwrap()].concat();
    let younger = cluster.connection(0).await;
    cluster.nodes[0].pause().await;
    let rest = async {
        while let Some(block) = download.next().await.unwrap() {
            file.extend(block);
        }
    };
    tokio::join!(rest, async {
        younger.closed().await;
        client.status_at(cluster.nodes[0].client_address()).await.unwrap_err();
        cluster.nodes[0].resume();
    });
    download.close().await;
    fs::write(cluster.path("b"), file).unwrap();
    cluster.says("raftkv-cli snapshot verify b", 0, "is whole");
    assert_eq!(cluster.nodes[0].log().matches("is being downloaded").count(), 1);
    let checkpoints = cluster.nodes[0].data().join("snapshots");
    eventually("the checkpoint to go", async || fs::read_dir(&checkpoints).unwrap().next().is_none().then_some(()))
        .await;

    // A node that has restarted must not mix in blocks of another state.
    let mut download = Download::open(&client, &client.configured_endpoints(), Default::default()).await.unwrap();
    cluster.nodes[0].kill();
    cluster.nodes[0].start();
    assert!(download.next().await.unwrap_err().to_string().contains("no longer has"));
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs strace: make test-all"]
async fn a_bad_file_or_folder_is_refused_and_nothing_changes() {
    let cluster = Cluster::start(1).await;
    fill(&cluster, 1);
    cluster.sh("raftkv-cli snapshot save b; head -c -1 b >cut; raftkv-cli export export; gzip <b >zipped
                cp b altered; printf changed | dd of=altered bs=1 seek=500000 conv=notrunc; mkdir full; touch full/mine");
    let nodes = node_options(1);
    for (file, words) in [("cut", "truncated"), ("altered", "was altered"), ("export", "import"), ("zipped", "unpack")]
    {
        cluster.says(&format!("raftkv-cli snapshot verify {file}"), 9, words);
        cluster.says(&format!("raftkv restore {file} --dir new {nodes}"), 9, words);
        assert!(!cluster.path("new").exists());
    }
    cluster.says(&format!("raftkv restore b --dir full {nodes}"), 2, "not empty");
    assert_eq!(cluster.sh("ls -A full"), "mine");
    let same = &cluster.nodes[0].config.cluster.id;
    cluster.says(&format!("raftkv restore b --dir new --cluster {same} {nodes}"), 2, "another name");

    let before = cluster.sh("cksum b; ls -A");
    cluster.says("strace -o /dev/null -e inject=fsync:error=ENOSPC raftkv-cli snapshot save b", 1, "No space left");
    assert_eq!(cluster.sh("cksum b; ls -A"), before);
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs strace: make test-all"]
async fn a_restore_can_be_repeated_after_a_fault_at_any_step() {
    let cluster = Cluster::start(1).await;
    cluster.sh("raftkv-cli put color green; raftkv-cli snapshot save b");
    let restore = |dir: &str| format!("raftkv restore b --dir {dir} --cluster new --node n1=127.0.0.1");
    let result = |dir: &str| {
        cluster.sh(&format!(
            "cd {dir}; ls . admin ca n1; raftkv inspect wal --dir n1 | tail -n 1; raftkv inspect state --hash --dir n1 | grep -v size"
        ))
    };
    cluster.sh(&restore("whole"));
    let whole = result("whole");
    cluster.at_every_step(|dir, fault| {
        cluster.sh(&format!("{fault} {0} || {0}", restore(dir)));
        assert_eq!(result(dir), whole, "{fault}");
    });
    // The restore is killed at its very end, and then a different backup is restored.
    cluster
        .sh("mkdir whole/UNFINISHED.tmp; touch $_/COMPLETE.tmp; raftkv-cli put color red; raftkv-cli snapshot save b");
    cluster.says(&restore("whole"), 2, "not empty");
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs strace: make test-all"]
async fn old_backups_go_only_after_a_good_new_one() {
    let cluster = Cluster::start(1).await;
    let backup = format!("raftkv backup --dir out/n1 --to kept --recipient {} --keep", age_key(&cluster));
    cluster.sh("mkdir kept; touch kept/notes.txt; raftkv-cli auth enable --become-root");
    fill(&cluster, 1);
    let take = |number| cluster.sh(&format!("raftkv-cli put number {number} >&2; {backup} 2"));
    let [_, second, third] = [1, 2, 3].map(take);
    let (list, kept) = ("find kept -type f | sort", format!("{second}\n{third}\nkept/notes.txt"));
    assert_eq!(cluster.sh(list), kept);

    cluster.sh(&format!("strace -o /dev/null -e inject=fsync:signal=KILL {backup} 1 || true"));
    cluster.says(&format!("strace -o /dev/null -e inject=fsync:error=ENOSPC {backup} 1"), 1, "none was removed");
    super::divergence::flip_bit_on_disk(&cluster.nodes[0]);
    // The periodic comparison of states may meet the damage first, and stop the node.
    cluster.says(&format!("{backup} 1 && exit 2; [[ $? == [19] ]]"), 0, "error");
    cluster.nodes[0].logs("checksum mismatch").await;
    assert_eq!(cluster.sh(list), kept);

    cluster.says(&format!("raftkv-cli snapshot verify {third}"), 2, "--identity");
    assert_eq!(cluster.restored(&format!("{third} --identity key.txt"), 1).await.sh("raftkv-cli get number"), "3");
}
