//! Tests the migration of keys and leases from and to a running etcd. A second raftkv cluster plays
//! the role of etcd, because its members serve etcd's API.

mod access;
mod cut_over;
mod history;
mod listeners;
mod permissions;
mod plain_etcd;
mod real_etcd;
mod revisions;
mod snapshots;

use crate::common::{Cluster, eventually, stderr};
use crate::undo::following::{restore, until_backed_up};
use crate::undo::moment;
use client::{Delete, NewLease, Put};
use rustix::process::{Pid, Signal, kill_process};
use std::process::{Command, Output, Stdio};
use std::time::Duration;

/// Returns a command for `cluster`, with the options that connect to the other cluster as an etcd.
fn with_etcd(cluster: &Cluster, arguments: &[&str], etcd: &Cluster) -> Command {
    let admin = etcd.out().join("admin");
    let mut command = cluster.cli_at(&cluster.endpoints());
    command.args(arguments).arg(format!("https://{}", etcd.nodes[0].config.node.listen_api.unwrap()));
    if arguments[0] == "migrate" {
        // A cluster of raftkv does not show etcd's command line.
        command.arg("--allow-unknown");
    }
    command.arg("--etcd-ca").arg(admin.join("ca.crt"));
    command.arg("--etcd-cert").arg(admin.join("client.crt"));
    command.arg("--etcd-key").arg(admin.join("client.key"));
    command
}

fn export(cluster: &Cluster) -> Vec<serde_json::Value> {
    let output = cluster.cli(&["export"]);
    assert!(output.status.success(), "{}", stderr(&output));
    let lines = String::from_utf8(output.stdout).unwrap();
    let pairs = lines.lines().map(|line| serde_json::from_str::<serde_json::Value>(line).unwrap());
    pairs
        .map(|mut pair| {
            for own in ["create_revision", "mod_revision", "version"] {
                pair.as_object_mut().unwrap().remove(own);
            }
            pair
        })
        .collect()
}

fn text(output: &Output) -> String {
    format!("{}{}", String::from_utf8_lossy(&output.stdout), stderr(output))
}

#[track_caller]
fn assert_says(output: &Output, code: i32, words: &[&str]) {
    let text = text(output);
    assert!(
        output.status.code() == Some(code) && words.iter().all(|it| text.contains(it)),
        "{}: {text}",
        output.status
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn a_time_before_the_migration_is_refused_live_and_by_a_restore() {
    let (etcd, cluster) = (Cluster::start_open(1).await, Cluster::start(1).await);
    etcd.sh("raftkv-cli put color red");
    let _follower = cluster.spawn("raftkv backup --follow --to b", "follow.log");
    until_backed_up(&cluster).await;
    let before = moment().await;
    let moved = with_etcd(&cluster, &["migrate", "--cut-over", "--from-etcd"], &etcd).output().unwrap();
    assert!(moved.status.success(), "{}", text(&moved));
    until_backed_up(&cluster).await;
    cluster.says(&format!("raftkv-cli rollback --prefix color --at {before} --yes"), 1, "name a revision instead");
    cluster.says(&restore(&format!("b --at {before}")), 8, "the keys were still in etcd");
}

#[tokio::test(flavor = "multi_thread")]
async fn keys_and_leases_move_over_and_back() {
    let (etcd, cluster) = (Cluster::start_open(1).await, Cluster::start_open(1).await);
    let there = etcd.client();
    let lease = there.create_lease(NewLease::new(Duration::from_secs(600)).with_id(4_711)).await.unwrap().id;
    for number in 0..1500_u32 {
        there.put((format!("key/{number}"), vec![7; 100])).await.unwrap();
    }
    there.put((vec![0xff, 0x00], vec![0x80])).await.unwrap();
    there.put(Put::new("bound", "1").lease(lease)).await.unwrap();
    there.put(Put::new("bound/too", "2").lease(lease)).await.unwrap();

    let moved = with_etcd(&cluster, &["import", "--from-etcd"], &etcd).output().unwrap();
    assert!(moved.status.success(), "{}", text(&moved));
    assert!(text(&moved).contains("1503 keys and 1 lease copied"), "{}", text(&moved));
    assert_eq!(export(&cluster), export(&etcd));

    // Migrate back, including the changes that were made in raftkv.
    let here = cluster.client();
    here.put(("key/new", "1")).await.unwrap();
    here.delete(Delete::key("key/1")).await.unwrap();
    let moved = with_etcd(&cluster, &["export", "--to-etcd"], &etcd).output().unwrap();
    assert!(moved.status.success(), "{}", text(&moved));
    let remark = "keys only in etcd: 1, only here: 0, different: 0\n  only in etcd: key/1\n";
    assert!(text(&moved).contains(remark), "{}", text(&moved));
    there.delete(Delete::key("key/1")).await.unwrap();
    assert_eq!(export(&cluster), export(&etcd));

    // Copy again after a key was deleted in etcd. Tokens are unchanged.
    there.delete(Delete::key("key/2")).await.unwrap();
    assert!(cluster.cli(&["token", "create", "ci"]).status.success());
    let run = |arguments: &[&str]| text(&with_etcd(&cluster, arguments, &etcd).output().unwrap());
    let kept = run(&["import", "--from-etcd"]);
    assert!(kept.contains("only here: 1,") && kept.contains("--prune"), "{kept}");
    let pruned = run(&["import", "--prune", "--from-etcd"]);
    assert!(pruned.contains("1 key deleted") && pruned.contains("hold the same"), "{pruned}");
    assert!(run(&["export", "--to-etcd"]).contains("hold the same"));
    assert_eq!(export(&cluster), export(&etcd));
    assert_eq!(cluster.sh("raftkv-cli token list | wc -l"), "1");

    // Neither direction may open protected keys to everybody.
    for (protected, arguments) in [(&cluster, ["export", "--to-etcd"]), (&etcd, ["import", "--from-etcd"])] {
        protected.sh("raftkv-cli auth enable; raftkv-cli put protected 1");
        assert_says(
            &with_etcd(&cluster, &arguments, &etcd).output().unwrap(),
            8,
            &["nothing was copied", "--allow-open"],
        );
        assert_ne!(export(&cluster), export(&etcd));
        assert!(run(&[arguments[0], "--allow-open", arguments[1]]).contains("hold the same"));
        protected.sh("raftkv-cli auth disable");
        cluster.sh("raftkv-cli del protected");
        etcd.sh("raftkv-cli del protected");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn changes_follow_until_the_switch() {
    let (etcd, cluster) = (Cluster::start_open(1).await, Cluster::start_open(1).await);
    let (there, here) = (etcd.client(), cluster.client());
    there.put(("app/a", "1")).await.unwrap();
    there.put(("other", "1")).await.unwrap();
    let arguments = ["import", "--follow", "--prefix", "app/", "-o", "json", "--from-etcd"];
    let import = with_etcd(&cluster, &arguments, &etcd).stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap();
    let copied = async |key: &'static str, value: Option<&'static str>| {
        eventually(key, async || {
            let found = here.get(key).await.unwrap().kv;
            (found.as_ref().map(|kv| &kv.value[..]) == value.map(str::as_bytes)).then_some(())
        })
        .await;
    };
    copied("app/a", Some("1")).await;
    let lease = there.create_lease(NewLease::new(Duration::from_secs(2))).await.unwrap().id;
    there.put(Put::new("app/b", "2").lease(lease)).await.unwrap();
    copied("app/b", Some("2")).await;
    there.delete(Delete::key("app/a")).await.unwrap();
    copied("app/a", None).await;
    // Nobody keeps the key's lease alive in etcd.
    copied("app/b", None).await;
    there.put(("app/last", "3")).await.unwrap();
    kill_process(Pid::from_child(&import), Signal::INT).unwrap();
    let ended = import.wait_with_output().unwrap();
    assert!(ended.status.success(), "{}", text(&ended));
    let report: serde_json::Value = serde_json::from_slice(&ended.stdout).unwrap();
    assert_eq!((&report["only_in_etcd"], &report["different"]), (&0.into(), &0.into()), "{report}");
    copied("app/last", Some("3")).await;
    copied("other", None).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn what_is_wrong_with_etcd_is_named() {
    let cluster = Cluster::start(1).await;
    let import = |arguments: &[&str]| cluster.cli(&[&["import", "--timeout", "2s"], arguments].concat());
    let free = raftkv::launch::ports::free_runs_of_three(1).unwrap()[0];
    let nobody = import(&["--from-etcd", &format!("127.0.0.1:{free}")]);
    assert_eq!(nobody.status.code(), Some(5), "{}", text(&nobody));
    assert!(text(&nobody).contains("etcd does not respond"), "{}", text(&nobody));
    let follow = import(&["--follow", "file"]);
    assert_eq!(follow.status.code(), Some(2), "{}", text(&follow));
    // The server's certificate was issued by a CA that is not in the system's trust store.
    let unknown = import(&["--from-etcd", &format!("https://{}", cluster.nodes[0].config.node.listen_api.unwrap())]);
    assert_eq!(unknown.status.code(), Some(5), "{}", text(&unknown));
    assert!(text(&unknown).contains("--etcd-ca"), "{}", text(&unknown));
}
