//! `backup --follow` and `restore --at`.

use super::{moment, now_ms};
use crate::common::shell::node_options;
use crate::common::{Cluster, eventually};
use crate::operations::backups::age_key;
use crate::operations::s3::start_server;
use parking_lot::Mutex;
use protocol::formats::exact_date;
use protocol::proto::operations::request::Kind;
use protocol::proto::operations::{Empty, Report};
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;
use tokio::task::JoinSet;

/// Waits until the follower has stored everything that was written so far.
pub(crate) async fn until_backed_up(cluster: &Cluster) {
    let (client, now) = (cluster.client(), now_ms() / 1000);
    eventually("the backup of the latest changes", async || {
        for node in &cluster.nodes {
            let report = client.operate::<Report>(node.client_address(), Kind::Report(Empty {}));
            let report = tokio::time::timeout(Duration::from_secs(1), report).await;
            if matches!(report, Ok(Ok(report)) if report.backed_up_through > Some(now)) {
                return Some(());
            }
        }
        None
    })
    .await;
}

pub(crate) fn restore(arguments: &str) -> String {
    format!("rm -rf new; raftkv restore {arguments} --dir new {}", node_options(1))
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow: make test-all"]
async fn a_restore_has_the_users_and_settings_of_its_time_and_names_every_bad_file() {
    let cluster = Cluster::start(1).await;
    let follow = format!("raftkv backup --follow --to b --recipient {}", age_key(&cluster));
    let follower = cluster.spawn(&follow, "follow.log");
    until_backed_up(&cluster).await;
    cluster.sh("raftkv-cli put color confidential-red; raftkv-cli user add ann; raftkv-cli settings set leases_max 77");
    let first = moment().await;
    until_backed_up(&cluster).await;
    drop(follower);
    cluster.sh("raftkv-cli put color green; raftkv-cli user delete ann; raftkv-cli settings unset leases_max");
    let _follower = cluster.spawn(&follow, "follow.log");
    until_backed_up(&cluster).await;
    // The destination is away for a while.
    cluster.sh("mv b away; raftkv-cli put color blue");
    cluster.until("grep retrying follow.log").await;
    cluster.sh("mv away b");
    until_backed_up(&cluster).await;
    cluster.says("raftkv-cli status", 0, "all changes are backed up until");
    assert_eq!(cluster.sh("ls b/*.snapshot.age | wc -l; grep -rl confidential b || true"), "1");

    let state = "raftkv-cli get color; raftkv-cli user list -o plain | wc -l; raftkv-cli settings -o plain | grep -c '\\b77\\b' || true";
    assert_eq!(
        cluster.restored(&format!("b --identity key.txt --at {first}"), 1).await.sh(state),
        "confidential-red2\n1"
    );
    assert_eq!(cluster.restored("b --identity key.txt", 1).await.sh(state), "blue1\n0");
    cluster.says(&restore("b --at 1h --identity key.txt"), 1, "the oldest time that can be restored is");
    cluster.says(&restore("b"), 2, "--identity");
    cluster.says(&restore("b/*.snapshot.age --identity key.txt"), 0, "only this full backup");

    let files = cluster.sh("ls b | grep changes");
    let files: Vec<&str> = files.lines().collect();
    let (middle, last) = (files[files.len() - 2], files[files.len() - 1]);
    for (damage, name) in [("rm", middle), ("rm", last), ("truncate -s -1", middle), (&format!("cp c/{last}"), middle)]
    {
        cluster.sh(&format!("rm -rf c; mkdir c; cp b/* c; {damage} c/{name}"));
        cluster.says(&format!("{} 2> >(tee said >&2)", restore("c --identity key.txt")), 9, name);
        cluster.sh("test ! -e new");
        cluster.sh(&restore("c --identity key.txt $(grep -o -- '--at .*' said)"));
    }
    cluster.sh("rm -rf c; mkdir c; cp b/* c");
    let after_end = moment().await;
    cluster.says(
        &restore(&format!("c --identity key.txt --at {after_end}")),
        1,
        "the last time that can be restored is",
    );
    // The cluster was lost while the full backup of a second chain was being verified.
    cluster.sh(r#"cp -r c d; for file in d/*.age; do cp $file "${file/_20/_21}"; done"#);
    assert_eq!(cluster.restored("d --identity key.txt", 1).await.sh(state), "blue1\n0");
    cluster.says(&format!("rm c/*.head; {}", restore("c --identity key.txt")), 9, ".head is missing");
    cluster.says(&format!("cp b/*.head c; rm c/*.snapshot.age; {}", restore("c")), 9, ".snapshot.age is missing");
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow: make test-all"]
async fn a_follower_that_has_fallen_behind_starts_a_new_chain_and_keep_removes_only_whole_chains() {
    let cluster = Cluster::start(1).await;
    let follow = "raftkv backup --follow --to b --keep 2";
    let chain = |value: &str| {
        // A purge discards the log.
        cluster.sh(&format!("raftkv-cli put color {value}; raftkv-cli compact --at now --purge"));
        cluster.spawn(follow, "follow.log")
    };
    let follower = chain("red");
    until_backed_up(&cluster).await;
    let red = moment().await;
    until_backed_up(&cluster).await;
    drop(follower);
    cluster.sh("raftkv-cli put color unseen");
    let gap = moment().await;
    let follower = chain("green");
    until_backed_up(&cluster).await;
    cluster.sh("grep 'starting a new full backup' follow.log");
    cluster.says(&restore(&format!("b --at {red}")), 0, "at revision 2");
    cluster.says(&restore(&format!("b --at {gap}")), 1, "the backups continue at");

    // The times after this backup from a timer need the second chain, but not the first.
    cluster.sh("raftkv-cli put color blue");
    until_backed_up(&cluster).await;
    cluster.sh("raftkv backup --to b --keep 1; raftkv-cli put color white");
    until_backed_up(&cluster).await;
    drop(follower);
    assert_eq!(cluster.sh("ls b | cut -d_ -f3 | cut -d. -f1 | sort -u"), "4\n5");
    assert_eq!(cluster.restored("b", 1).await.sh("raftkv-cli get color"), "white");
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow: make test-all"]
async fn a_purge_leaves_no_gap_if_the_node_of_the_follower_is_down() {
    let mut cluster = Cluster::start(3).await;
    let follow = format!("raftkv backup --follow --to b --endpoints {}", cluster.nodes[0].client_address());
    let _follower = cluster.spawn(&follow, "follow.log");
    until_backed_up(&cluster).await;
    until_backed_up(&cluster).await;
    cluster.nodes[0].kill();
    cluster.until("raftkv-cli put color red").await;
    cluster.says("raftkv-cli compact --at now --purge --timeout 3s", 5, "n1");
    until_backed_up(&cluster).await;
    assert_eq!(cluster.sh("ls b/*.snapshot | wc -l"), "1");
}

/// A put of a key of its own, with the times of its request and of its acknowledgement.
struct Write {
    key: String,
    sent_ms: u64,
    acknowledged_ms: Option<u64>,
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs s3, curl: make test-all"]
async fn a_destroyed_cluster_comes_back_from_a_bucket_as_it_was_at_any_time() {
    /// The exactness of a time, and the most that the loss of a cluster may cost.
    const TOLERANCE_MS: u64 = 1_000;
    const LOSS_MAX_MS: u64 = 10_000;
    let mut cluster = Cluster::start(3).await;
    let (server, ports) = start_server(&cluster).await;
    let s3 = format!(
        "env AWS_ENDPOINT=http://127.0.0.1:{} AWS_ALLOW_HTTP=true AWS_ACCESS_KEY_ID=key AWS_SECRET_ACCESS_KEY=secret",
        ports[0]
    );
    let follow =
        format!("{s3} raftkv backup --follow --to s3://backups/kv --full-every 15s --recipient {}", age_key(&cluster));
    let _follower = cluster.spawn(&follow, "follow.log");
    until_backed_up(&cluster).await;

    let (history, mut writers) = (Arc::new(Mutex::new(Vec::<Write>::new())), JoinSet::new());
    for writer in 0..8 {
        let (client, history) = (cluster.client(), history.clone());
        writers.spawn(async move {
            for number in 0..u64::MAX {
                let (key, sent_ms) = (format!("{writer}/{number}"), now_ms());
                let position = {
                    let mut history = history.lock();
                    history.push(Write { key: key.clone(), sent_ms, acknowledged_ms: None });
                    history.len() - 1
                };
                let is_acknowledged = client.put((key, "x")).await.is_ok();
                history.lock()[position].acknowledged_ms = is_acknowledged.then(now_ms);
                tokio::time::sleep(Duration::from_millis(10)).await;
            }
        });
    }
    let mut times_ms = Vec::new();
    until_backed_up(&cluster).await;
    times_ms.push(now_ms());
    let leader = cluster.agreed_leader().await;
    cluster.nodes[leader].kill();
    until_backed_up(&cluster).await;
    times_ms.push(now_ms());
    cluster.nodes[leader].start();
    cluster.sh(&format!("kill -STOP {}", server.id()));
    cluster.until("grep retrying follow.log").await;
    times_ms.push(now_ms());
    cluster.sh(&format!("kill -CONT {}", server.id()));
    cluster.until("test $(grep -c '^s3://' follow.log) -ge 2").await;
    until_backed_up(&cluster).await;
    times_ms.push(now_ms());
    until_backed_up(&cluster).await;
    let destroyed_ms = now_ms();
    cluster.nodes.iter_mut().for_each(|node| node.kill());
    writers.shutdown().await;
    cluster.sh("rm -r out/n?");

    let history = std::mem::take(&mut *history.lock());
    let chosen = times_ms
        .into_iter()
        .map(|at_ms| (format!("--at {}", exact_date(at_ms)), at_ms - TOLERANCE_MS, at_ms + TOLERANCE_MS));
    for (option, all_ms, none_ms) in chosen.chain([(String::new(), destroyed_ms - LOSS_MAX_MS, u64::MAX)]) {
        let restored = cluster.restored_with(&s3, &format!("s3://backups/kv --identity key.txt {option}"), 1).await;
        let keys = restored.sh("raftkv-cli scan --keys-only");
        let keys: BTreeSet<&str> = keys.lines().collect();
        assert!(history.iter().any(|write| write.acknowledged_ms.is_some_and(|at_ms| at_ms < all_ms)));
        for Write { key, sent_ms, acknowledged_ms } in &history {
            let is_there = keys.contains(key.as_str());
            assert!(is_there || acknowledged_ms.is_none_or(|at_ms| at_ms >= all_ms), "{option}: {key} is lost");
            assert!(!is_there || *sent_ms <= none_ms, "{option}: {key} is from the future");
        }
        // The state is one that the cluster really had: it has every write that preceded any of its writes.
        let last_sent_ms = history.iter().filter(|it| keys.contains(it.key.as_str())).map(|it| it.sent_ms).max();
        let mut earlier = history.iter().filter(|it| it.acknowledged_ms.is_some() && it.acknowledged_ms < last_sent_ms);
        assert!(earlier.all(|write| keys.contains(write.key.as_str())), "{option}: a write is missing in between");
    }
}
