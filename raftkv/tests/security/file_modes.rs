//! Tests that the other users of a machine can read no stored data.

use crate::common::shell::node_options;
use crate::common::{Cluster, RAFTKV, TestNode, eventually, with_mount};
use crate::undo::following::until_backed_up;
use raftkv::{Bootstrap, NoObserver, Node};
use std::process::Command;

/// Lists the files and directories that give a permission to other users.
fn open_to_others(cluster: &Cluster, paths: &str) -> String {
    // RocksDB removes files at any time.
    cluster.sh(&format!("find -L {paths} -ignore_readdir_race -perm /o=rwx | sort"))
}

/// Lists the files that other users can read, because no directory on the way is closed.
fn reachable_files(cluster: &Cluster, paths: &str) -> String {
    cluster.sh(&format!("find -L {paths} -ignore_readdir_race ! -perm /o=rwx -prune -o -type f -size +0 -print"))
}

fn start_without_umask(node: &mut TestNode) {
    let mut command = Command::new("/bin/sh");
    command.args(["-c", r#"umask 0; exec "$0" "$@""#, RAFTKV]);
    node.start_with(command);
}

#[tokio::test(flavor = "multi_thread")]
async fn new_and_existing_files_of_a_node_are_closed_to_others_but_not_to_the_group() {
    let mut cluster = Cluster::provision(1);
    let access_log = cluster.path("access.log");
    cluster.nodes[0].set("access_log", "path", access_log.to_str().unwrap());
    cluster.sh("mkdir -m 777 disk; ln -s $PWD/disk out/n1/data/wal; chmod 777 out/n1/data");
    start_without_umask(&mut cluster.nodes[0]);
    cluster.until("raftkv-cli put password hunter2 && [ -s access.log ]").await;
    assert!(cluster.nodes[0].stop().success());
    let all = "out/n1/data access.log*";
    assert_eq!(open_to_others(&cluster, all), "");

    cluster.sh("cp -r out/n1/data/state damaged; mkdir out/n1/data/damaged-1; mv damaged out/n1/data/damaged-1/state");
    cluster.sh(&format!("cp access.log access.log.1; chmod -R a+rwX {all} disk"));
    start_without_umask(&mut cluster.nodes[0]);
    cluster.until("raftkv-cli get password").await;
    assert_eq!(open_to_others(&cluster, all), "");
    assert_eq!(cluster.sh("stat -c %a out/n1/data out/n1/data/state disk access.log.1"), "770\n770\n770\n660");
}

#[tokio::test(flavor = "multi_thread")]
async fn an_embedded_node_closes_its_data_in_shared_directories_and_keeps_the_umask() {
    let cluster = Cluster::provision(1);
    cluster.sh("mkdir out/n1/data/wal; chmod 1777 out/n1/data out/n1/data/wal");
    let umask = cluster.sh("umask");
    let node = Node::start(cluster.nodes[0].config.clone(), Box::new(NoObserver), Bootstrap::Marker).await.unwrap();
    let client = node.client().unwrap();
    eventually("a write", async || client.put(("password", "hunter2")).await.ok()).await;
    assert_eq!(cluster.sh("umask"), umask);
    node.stop().await.unwrap();
    assert_eq!(reachable_files(&cluster, "out/n1/data"), "");
    assert_eq!(cluster.sh("stat -c %a out/n1/data"), "1777");
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs mount: make test-all"]
async fn mount_points_of_another_user_stop_no_start_and_their_contents_are_closed() {
    let mut cluster = Cluster::provision(1);
    cluster
        .sh("cd out/n1/data; mkdir wal; touch foreign; chown 65534 . wal foreign; chmod 777 . wal; chmod 644 foreign");
    // Without this capability, root cannot change the mode of another user's files either.
    let mut command = with_mount(&cluster.nodes[0].data().join("wal"));
    command.args(["setpriv", "--bounding-set=-fowner", "--inh-caps=-fowner", RAFTKV]);
    cluster.nodes[0].start_with(command);
    cluster.until("raftkv-cli put password hunter2").await;
    assert_eq!(open_to_others(&cluster, "out/n1/data"), "out/n1/data\nout/n1/data/foreign\nout/n1/data/wal");
    cluster.nodes[0].logs("foreign").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn backups_exports_and_restored_directories_are_closed_whatever_the_umask() {
    let cluster = Cluster::start(1).await;
    cluster.sh("raftkv-cli put password hunter2; mkdir -m 777 copies copies/follow copies/restored");
    let _follower = cluster.spawn("sh -c 'umask 0; exec raftkv backup --follow --to copies/follow'", "follow.log");
    cluster.sh(&format!(
        "umask 0; cd copies; raftkv-cli snapshot save snapshot; raftkv-cli export export; raftkv backup --to full
         raftkv restore snapshot --dir restored {}",
        node_options(1)
    ));
    until_backed_up(&cluster).await;
    assert_eq!(reachable_files(&cluster, "copies"), "");
    // An operator moves the data directory out of the node's directory.
    assert_eq!(open_to_others(&cluster, "copies/restored/n1/data/{state,wal}"), "");
}
