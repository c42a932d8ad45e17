//! Tests `member update` and `readdress`.

use crate::common::shell::{address_options, join_address, node_options};
use crate::common::{Cluster, TestNode};
use raftkv::launch::ports::free_runs_of_three;

#[tokio::test(flavor = "multi_thread")]
async fn one_member_moves_while_a_majority_works() {
    let mut cluster = Cluster::start(3).await;
    let taken = cluster.nodes[0].client_address();
    cluster.says(&format!("raftkv-cli member update n3 --peer {taken}"), 2, "already in use");
    cluster.nodes.truncate(2);
    cluster.until("raftkv-cli member remove n3 --dry-run -o json | grep -v '\"reachable\":.1,2,3'").await;
    let addresses = address_options();
    cluster.says(&format!("raftkv-cli member update n2 {addresses}"), 8, "writes would stop");
    let advice = cluster.sh(&format!("raftkv-cli member update n3 {addresses} 2>&1 | grep readdress"));
    cluster.sh(&advice.replace("DIR", "out/n3"));
    cluster.adopt("n3");
    cluster.agreed_leader().await;
    cluster.nodes[0].kill();
    cluster.sh("raftkv-cli put color green");
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs curl: make test-all"]
async fn all_members_come_back_at_new_addresses() {
    let mut cluster = Cluster::start(2).await;
    cluster.grow("n3").await;
    cluster.sh("raftkv-cli put color green; echo '# Mine.' >>out/n1/raftkv.toml");
    cluster.settled().await;
    let nodes = node_options(3).replace("n3=127.0.0.1", "n3=127.0.0.3");
    cluster.says(&format!("raftkv readdress --dir out/n1 {nodes}"), 8, "stop it first");
    cluster.nodes.clear();
    cluster.says("raftkv readdress --dir out/n1 --node m1=127.0.0.1", 2, "no member called m1");
    for name in ["n1", "n2", "n3"] {
        cluster.sh(&format!("raftkv readdress --dir out/{name} {nodes}"));
        cluster.adopt(name);
    }
    cluster.until("! ls out/*/data/ADDRESSES && grep Mine out/n1/raftkv.toml").await;
    // The node's HTTPS certificate is updated for the new address.
    cluster.until(&format!("curl -fs --cacert $RAFTKV_CA https://{}/readyz", cluster.nodes[2].client_address())).await;

    // The new addresses are now stored in the cluster's membership.
    cluster.nodes.iter_mut().for_each(|node| node.kill());
    cluster.start_all().await;
    cluster.grow("n4").await;
    assert_eq!(cluster.sh("raftkv-cli get color"), "green");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_member_does_not_count_until_it_answers_at_its_new_address() {
    let mut cluster = Cluster::start(3).await;
    let leader = cluster.agreed_leader().await;
    let [first, second] = [1, 2].map(|step| &cluster.nodes[(leader + step) % 3]);
    let update = |name: &str, host| {
        format!("raftkv-cli member update {name} --peer 127.0.0.{host}:{}", free_runs_of_three(1).unwrap()[0])
    };
    cluster.sh(&update(&first.name, 2));
    cluster.says(&update(&second.name, 3), 8, "writes would stop");
    cluster.until("raftkv-cli status 2>&1 | grep '2 of 3 voters work: writes stop if one more fails'").await;
    cluster.sh("raftkv-cli put color green");
}

#[tokio::test(flavor = "multi_thread")]
async fn nodes_join_and_are_repaired_while_a_moved_member_leads() {
    let mut cluster = Cluster::start(3).await;
    // As in the manual, the member's own list of members keeps the old address.
    cluster.nodes[0].stop();
    let port = free_runs_of_three(1).unwrap()[0];
    let (client, peer) = (format!("127.0.0.1:{port}"), format!("127.0.0.1:{}", port + 1));
    cluster.nodes[0].set("node", "listen_client", &client);
    cluster.nodes[0].set("node", "listen_api", &client);
    cluster.nodes[0].set("node", "listen_peer", &peer);
    cluster.nodes[0].start();
    cluster.sh(&format!("raftkv-cli member update n1 --client {client} --peer {peer}"));
    cluster.until("raftkv-cli leader transfer n1").await;
    cluster.grow("n4").await;

    // This node starts again from the initial members in its configuration.
    cluster.nodes[1].kill();
    std::fs::remove_dir_all(cluster.nodes[1].data()).unwrap();
    cluster.nodes[1].start();
    cluster.nodes[1].logs("has the data that it was waiting for").await;
    cluster.until_voter("n2").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_join_that_makes_no_progress_is_reported_with_its_cause() {
    let mut cluster = Cluster::start(1).await;
    cluster.sh(&format!("cd out; $(raftkv-cli member add n2 --token) --no-start {}", join_address()));
    let mut node = TestNode::at("n2", cluster.out().join("n2"));
    node.set("node", "listen_peer", format!("127.0.0.1:{}", free_runs_of_three(1).unwrap()[0]));
    node.start();
    cluster.nodes.push(node);
    cluster.until("raftkv-cli status 2>&1 | grep 'n2: its join or repair makes no progress: it does not hear'").await;
}
