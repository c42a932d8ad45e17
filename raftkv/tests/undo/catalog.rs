//! Destinations with several histories, and with gaps.

use super::following::{restore, until_backed_up};
use super::moment;
use crate::common::Cluster;
use crate::common::bed::Bed;
use crate::operations::backups::{age_key, fill};

#[tokio::test(flavor = "multi_thread")]
async fn two_clusters_with_one_name_keep_their_encrypted_backups_apart() {
    let mut clusters = [(); 2].map(|()| Cluster::provision_with(1, &["--cluster", "kv"]));
    let folder = clusters[0].path("b");
    let key = age_key(&clusters[0]);
    for (cluster, colors) in clusters.iter_mut().zip(["red", "green blue"]) {
        cluster.start_all().await;
        let backup = format!("raftkv backup --to {} --keep 1 --recipient {key}", folder.display());
        cluster.sh(&format!("for color in {colors}; do raftkv-cli put color $color; {backup}; done"));
    }
    let cluster = &clusters[0];
    assert_eq!(cluster.sh("ls -A b | wc -l"), "2");
    let first = cluster.sh("raftkv catalog b --verify --identity key.txt | awk 'NR == 1 { print $2 }'");
    cluster.says(&restore("b --identity key.txt"), 2, &format!("with --history:\n  {first} of cluster kv"));
    let restored = cluster.restored(&format!("b --identity key.txt --history {first}"), 1).await;
    assert_eq!(restored.sh("raftkv-cli get color"), "red");
    cluster.says("truncate -s -1 b/*_3.*; raftkv catalog b --verify --identity key.txt", 9, "1 incomplete backup");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_gap_is_reported_and_starts_a_new_chain_and_a_restore_reuses_no_revision() {
    let cluster = Cluster::start(1).await;
    let follow = || cluster.spawn("raftkv backup --follow --to b", "follow.log");
    let follower = follow();
    until_backed_up(&cluster).await;
    fill(&cluster, 8);
    cluster.sh("raftkv-cli del --prefix big/; raftkv-cli compact --at now");
    // Most of these writes share their log entries.
    let client = cluster.client();
    futures_util::future::try_join_all((0..100).map(|number| client.put((format!("key/{number}"), "x"))))
        .await
        .unwrap();
    until_backed_up(&cluster).await;
    drop(follower);

    cluster.says(&restore("b --rev 60"), 0, "Restored 50 keys from revision 60");
    cluster.sh("test $(du -sm new/n1/data/state | cut -f 1) -lt 4");
    cluster.says(&restore("b/*.snapshot"), 0, "continue from 1000000110");
    cluster.says(&restore("b --rev 111"), 1, "--rev 110");

    cluster.says("rm $(ls b/*.changes | tail -n 1); raftkv catalog b", 9, ".changes is missing");
    cluster.says("raftkv catalog b >&2", 9, "(until a missing file)");
    let follower = follow();
    cluster.until("raftkv-cli status 2>&1 | grep 'except for a gap' && test $(ls b/*.head | wc -l) = 2").await;
    cluster.says(&restore("b"), 0, "Restored 100 keys");
    drop(follower);
    let _follower = cluster.spawn("raftkv backup --follow --to b", "again.log");
    cluster.until("grep 'changes is missing' again.log").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn after_two_restores_the_next_one_brings_back_the_cluster_in_use() {
    let mut cluster = Cluster::start(1).await;
    let folder = cluster.path("b");
    let backup = format!("raftkv backup --to {}", folder.display());
    cluster.sh(&format!("for color in red green; do raftkv-cli put color $color; {backup}; done"));
    cluster.nodes[0].stop();
    let mut revisions = Vec::new();
    for (revision, world) in [(3, "abandoned"), (2, "in-use")] {
        let restored = cluster.restored(&format!("b --rev {revision} --ca-dir out/ca"), 1).await;
        revisions.push(restored.sh(&format!("raftkv-cli put world {world}; {backup} >&2")).parse::<u64>().unwrap());
    }
    assert!(revisions[0] < revisions[1], "{revisions:?}");
    assert_eq!(cluster.restored("b", 1).await.sh("raftkv-cli get color; raftkv-cli get world"), "redin-use");
    cluster.says(&restore("b --at now"), 2, "omit --at");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_restore_never_skips_a_newer_backup_that_it_cannot_read() {
    let cluster = Cluster::start(1).await;
    cluster.sh("raftkv-cli put color red; raftkv-cli user add ann; raftkv backup --to b");
    // Deleting a user creates no revision.
    let newest = cluster.sh("raftkv-cli user delete ann >&2; raftkv backup --to b");
    cluster.says(&format!(": >{newest}; {}", restore("b")), 9, "--rev 2");
    // A restored cluster has another name.
    let renamed = format!("b/successor_{}", newest.split_once('_').unwrap().1);
    cluster.says(&format!("mv {newest} {renamed}; {}", restore("b")), 9, "successor_");
    cluster.says(&restore("b --rev 2"), 0, "Restored 1 key");
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs testbed: make test-all"]
async fn a_backup_that_a_fast_clock_has_dated_does_not_count_as_recent() {
    let Some(bed) = Bed::enter() else { return };
    let mut cluster = bed.start(1).await;
    let age = format!("age=$(($(date +%s) - $(cat {}/last-backup)))", cluster.nodes[0].data().display());
    cluster.nodes[0].stop();
    let clock = cluster.nodes[0].machine().shift_clock(3600);
    cluster.start_all().await;
    cluster.sh("raftkv backup --to b");
    cluster.until(&format!("{age}; ((age < -3000))")).await;
    cluster.nodes[0].stop();
    drop(clock);
    cluster.start_all().await;
    cluster.sh("raftkv backup --to b");
    cluster.until(&format!("{age}; ((age >= 0))")).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs testbed: make test-all"]
async fn a_restore_learns_of_a_contradicted_clock_from_a_later_chain() {
    let Some(bed) = Bed::enter() else { return };
    let mut cluster = bed.start(1).await;
    let follower = cluster.spawn("raftkv backup --follow --to b", "follow.log");
    until_backed_up(&cluster).await;
    cluster.sh("raftkv-cli put color red");
    let good = moment().await;
    cluster.sh("raftkv-cli put color green");
    until_backed_up(&cluster).await;
    drop(follower);
    let command = restore(&format!("b --at {good}"));
    cluster.says(&command, 0, "from revision 2");

    cluster.nodes[0].stop();
    let _clock = cluster.nodes[0].machine().shift_clock(-5);
    cluster.start_all().await;
    cluster.says(&format!("raftkv-cli put color blue; raftkv-cli get color --at {good}"), 8, "clocks have disagreed");
    // In another directory, the backup process cannot continue the first chain.
    let follower = cluster.spawn("raftkv backup --follow --to later", "follow.log");
    cluster.until("ls later/*.head").await;
    drop(follower);
    cluster.says(&format!("mv later/* b; {command}"), 8, "clocks have disagreed");
}
