//! Tests losses of data that a start alone would not find: files that are deleted or replaced while
//! their node runs, and a disk that is reverted to a snapshot.

use crate::common::bed::Bed;
use crate::common::shell::join_address;
use crate::common::{Cluster, eventually, get_stale};

const DISPLACED: &str = "was deleted, replaced, moved or hidden by a mount while the node was running";

/// Waits until a node has been repaired this many times, and all nodes are voters with the same state.
async fn is_repaired(cluster: &mut Cluster, node: usize, times: usize) {
    let repairs = || cluster.nodes[node].log().matches("has the data that it was waiting for").count();
    eventually("the repair", async || (repairs() >= times).then_some(())).await;
    cluster.until("raftkv-cli health --strict").await;
    let statuses = cluster.settled().await;
    assert!(statuses.iter().all(|status| status.state_hash == statuses[0].state_hash), "{statuses:#?}");
}

/// Runs each script in the directory of the same running node, with writes before and after it.
async fn is_repaired_after(scripts: &[&str], leads: bool) {
    let mut cluster = Cluster::start(3).await;
    let (client, victim) = (cluster.client(), (cluster.agreed_leader().await + usize::from(!leads)) % 3);
    let folder = cluster.nodes[victim].folder.display().to_string();
    for (done, script) in scripts.iter().enumerate() {
        cluster.sh(&format!("cd '{folder}'; rm -rf earlier; cp -a data earlier"));
        client.put(("before", script.to_string())).await.unwrap();
        cluster.settled().await;
        cluster.sh(&format!("cd '{folder}'; {script}"));
        client.put(("after", script.to_string())).await.unwrap();
        is_repaired(&mut cluster, victim, done + 1).await;
        assert_eq!(cluster.nodes[victim].log().matches(DISPLACED).count(), done + 1, "{script}");
        assert_eq!(get_stale(&cluster.client_at(victim), "before").await.unwrap().value, script.as_bytes());
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow: make test-all"]
async fn a_follower_whose_files_are_deleted_is_repaired() {
    is_repaired_after(&["rm -r data/*", "rm -r data/wal", "rm -r data/state", "mv data moved"], false).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_follower_whose_files_are_replaced_is_repaired() {
    let scripts = ["mv data old; mv earlier data", "cp -a data/wal copy; mv data/wal old-wal; mv copy data/wal"];
    is_repaired_after(&scripts, false).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_follower_whose_directories_are_left_empty_is_repaired() {
    is_repaired_after(&["find data -type f -delete"], false).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn nodes_whose_directories_are_put_back_at_once_continue() {
    let mut cluster = Cluster::start(3).await;
    // The nodes check their files twice a second.
    cluster.sh("for n in out/n?; do mv $n/data $n/away; done; sleep 0.7; for n in out/n?; do mv $n/away $n/data; done");
    cluster.sh("raftkv-cli put color green");
    cluster.settled().await;
    assert!(!cluster.logs().contains(DISPLACED), "{}", cluster.logs());
}

#[tokio::test(flavor = "multi_thread")]
async fn a_single_node_flushes_its_state_when_its_log_is_deleted() {
    let mut cluster = Cluster::start(1).await;
    cluster.sh("raftkv-cli put color green; rm -r out/n1/data/wal");
    assert_eq!(cluster.nodes[0].wait().code(), Some(9));
    assert_eq!(
        cluster.sh("raftkv inspect state --dir out/n1 -o json | grep -o '\"revision\":[0-9]*'"),
        "\"revision\":2"
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_that_has_read_its_join_token_from_a_pipe_is_repaired() {
    let mut cluster = Cluster::start(3).await;
    cluster.sh("raftkv-cli member add n4 --token | cut -d ' ' -f 5 >token");
    let _node = cluster.spawn(&format!("raftkv join --dir n4 {} - <token", join_address()), "n4.log");
    cluster.until_voter("n4").await;
    cluster.sh("rm -r n4/data/wal");
    cluster.until("test $(grep -c 'has the data that it was waiting for' n4.log) = 2").await;
    cluster.assert_running();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_leader_whose_files_are_deleted_is_repaired() {
    is_repaired_after(&["mv data gone; rm -r gone"], true).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs testbed: make test-all"]
async fn a_node_whose_directory_is_mounted_over_is_repaired() {
    let Some(_bed) = Bed::enter() else { return };
    is_repaired_after(&["mount -t tmpfs -o size=512m tmpfs data", "umount --lazy data"], false).await;
}

/// The configuration of this node lists no other member.
#[tokio::test(flavor = "multi_thread")]
async fn the_first_node_of_a_cluster_that_has_grown_is_repaired() {
    let mut cluster = Cluster::start(1).await;
    cluster.grow("n2").await;
    cluster.grow("n3").await;
    cluster.sh("raftkv-cli put color green; rm -r out/n1/data/*");
    is_repaired(&mut cluster, 0, 1).await;
    assert_eq!(get_stale(&cluster.client_at(0), "color").await.unwrap().value, "green");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_single_node_stops_and_its_moved_directory_stays_usable() {
    let mut cluster = Cluster::start(1).await;
    cluster.sh("raftkv-cli put color green; mv out/n1/data moved");
    assert_eq!(cluster.nodes[0].wait().code(), Some(9));
    assert!(cluster.nodes[0].log().contains(DISPLACED), "{}", cluster.logs());
    cluster.sh("test ! -e out/n1/data; mv moved out/n1/data");
    cluster.start_all().await;
    assert_eq!(cluster.sh("raftkv-cli get color"), "green");
}

/// Reverts a follower to a copy that lacks a write. Returns the leader and that follower, which is down.
async fn revert_a_follower(cluster: &mut Cluster) -> (usize, usize) {
    let leader = cluster.agreed_leader().await;
    let victim = (leader + 1) % 3;
    let data = cluster.nodes[victim].data().display().to_string();
    cluster.nodes[victim].kill();
    cluster.sh(&format!("cp -a '{data}' yesterday"));
    cluster.nodes[victim].start();
    cluster.sh("raftkv-cli put color green");
    cluster.settled().await;
    cluster.nodes[victim].kill();
    cluster.sh(&format!("rm -r '{data}'; mv yesterday '{data}'"));
    (leader, victim)
}

/// A leader knows only the acknowledgements of its own term, so a busy machine must not depose it.
async fn with_a_steady_leader() -> Cluster {
    let mut cluster = Cluster::provision(3);
    cluster.nodes.iter_mut().for_each(|node| node.set("cluster", "election_timeout_ms", 5000));
    cluster.start_all().await;
    cluster
}

#[tokio::test(flavor = "multi_thread")]
async fn a_reverted_follower_is_repaired() {
    let mut cluster = with_a_steady_leader().await;
    let (_, victim) = revert_a_follower(&mut cluster).await;
    cluster.nodes[victim].start();
    is_repaired(&mut cluster, victim, 1).await;
    assert_eq!(get_stale(&cluster.client_at(victim), "color").await.unwrap().value, "green");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_reverted_follower_does_not_vote_until_it_is_repaired() {
    let mut cluster = with_a_steady_leader().await;
    let (leader, victim) = revert_a_follower(&mut cluster).await;
    let third = 3 - leader - victim;
    // Without the third node, the repair can begin but cannot end.
    cluster.nodes[victim].start();
    cluster.nodes[third].kill();
    cluster.nodes[victim].logs("lost entries that it had acknowledged").await;
    cluster.nodes[leader].kill();
    cluster.nodes[victim].kill();
    cluster.nodes[victim].start();
    cluster.nodes[third].start();
    cluster.until("! raftkv-cli status 2>said && grep -E 'only 1 of them can vote|1 of 3 voters' said").await;
    assert!(cluster.nodes[victim].status().await.is_none_or(|status| status.under_repair));
    cluster.nodes[leader].start();
    is_repaired(&mut cluster, victim, 1).await;
    assert_eq!(cluster.sh("raftkv-cli get color"), "green");
}
