//! Tests nodes that are the only voter, or believe so. After a loss of data, such a node may
//! discard its files only if other nodes can repair it. It must find that out even if the best
//! source for it was lost too.

use crate::common::damage::node_with_damaged_value;
use crate::common::https::{grpc, request, url};
use crate::common::{Cluster, DEADLINE, TestNode, eventually};
use axum::body::Body;
use client::{CertificateAuthority, MemberEdit, NewMember};
use etcd_api::etcdserverpb::RangeRequest;
use etcd_api::etcdserverpb::kv_client::KvClient;
use hyper::Request;
use raftkv::config::FILE_NAME;
use raftkv::launch::ports::free_runs_of_three;
use std::fs;

/// Adds a member, starts its node, and promotes it to a voter once it has caught up.
async fn grow(cluster: &mut Cluster, name: &str) {
    let client = cluster.client();
    let port = free_runs_of_three(1).unwrap()[0];
    let member = NewMember {
        name: name.to_owned(),
        client_address: format!("127.0.0.1:{port}"),
        peer_address: format!("127.0.0.1:{}", port + 1),
    };
    let id = client.change_members(vec![MemberEdit::Add(member)], false).await.unwrap().added[0];
    let config = client.node_config(id).await.unwrap();
    let folder = cluster.out().join(name);
    let authority = CertificateAuthority::load(&cluster.out().join("ca")).unwrap();
    authority.write_node_directory(&folder, id, &config).unwrap();
    let mut node = TestNode::at(name, folder);
    node.start();
    cluster.nodes.push(node);
    eventually("the new member may vote", || async {
        client.change_members(vec![MemberEdit::Promote(id)], false).await.ok()
    })
    .await;
}

/// Returns a cluster whose first node started as the only member and is down. The cluster has grown
/// to three, and the other two continue without it.
async fn founder_that_is_down() -> Cluster {
    let mut cluster = Cluster::start(1).await;
    grow(&mut cluster, "n2").await;
    grow(&mut cluster, "n3").await;
    let client = cluster.client();
    for number in 0..50 {
        client.put((format!("key{number}"), "value")).await.unwrap();
    }
    // Wait until the first node has the others in its log and has applied that.
    cluster.settled().await;
    cluster.nodes[0].kill();
    eventually("the others go on", || async { client.put(("after", "value")).await.ok() }).await;
    fs::write(cluster.nodes[0].data().join("wal/high-water"), "").unwrap();
    cluster
}

async fn is_a_voter_again(cluster: &mut Cluster) {
    eventually("the founder is repaired and votes again", || async {
        let status = cluster.nodes[0].status().await?;
        (status.voters == [1, 2, 3] && !status.under_repair && status.leader.is_some()).then_some(())
    })
    .await;
    cluster.nodes[0].logs("repaired").await;
    let statuses = cluster.settled().await;
    assert!(statuses.iter().all(|status| status.state_hash == statuses[0].state_hash), "{statuses:#?}");
}

fn is_told_to_join(node: &TestNode) {
    let path = node.folder.join(FILE_NAME);
    let text = fs::read_to_string(&path).unwrap();
    fs::write(&path, text.replacen("[cluster]\n", "[cluster]\njoining = true\n", 1)).unwrap();
}

fn is_untouched(node: &TestNode) {
    assert!(!node.data().join("damaged-1").exists() && node.data().join("wal").exists(), "something was moved");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_founder_of_one_is_repaired_by_those_who_joined() {
    let mut cluster = founder_that_is_down().await;
    cluster.nodes[0].start();
    is_a_voter_again(&mut cluster).await;
}

/// The node's saved state is from before the others joined, and the file `PEERS` is gone. Only the
/// operator can know that there are others.
#[tokio::test(flavor = "multi_thread")]
async fn an_operator_tells_a_founder_of_those_who_joined() {
    let mut cluster = founder_that_is_down().await;
    fs::remove_file(cluster.nodes[0].data().join("PEERS")).unwrap();
    cluster.nodes[0].start();
    assert_eq!(cluster.nodes[0].wait().code(), Some(9), "{}", cluster.nodes[0].log());
    assert!(cluster.nodes[0].log().contains("joining = true"), "names the way out: {}", cluster.nodes[0].log());
    is_untouched(&cluster.nodes[0]);
    is_told_to_join(&cluster.nodes[0]);
    cluster.nodes[0].start();
    is_a_voter_again(&mut cluster).await;
}

/// With the marker and a configuration without peers, the node would create a second cluster with
/// the same name.
#[tokio::test(flavor = "multi_thread")]
async fn a_reinstalled_founder_of_one_stops_when_a_member_connects() {
    let mut cluster = founder_that_is_down().await;
    let data = cluster.nodes[0].data();
    fs::remove_dir_all(&data).unwrap();
    fs::create_dir(&data).unwrap();
    fs::write(data.join("FIRST_START"), "").unwrap();
    cluster.nodes[0].start();
    assert!(!cluster.nodes[0].wait().success());
    let log = cluster.nodes[0].log();
    assert!(log.contains("was reinstalled") && log.contains("joining = true"), "{log}");
    is_told_to_join(&cluster.nodes[0]);
    cluster.nodes[0].start();
    is_a_voter_again(&mut cluster).await;
    assert!(cluster.client().get("after").await.unwrap().kv.is_some());
}

/// Removes all members except the node `voter`, then kills it and damages its state.
async fn shrunk_to(voter: usize, cluster: &mut Cluster) {
    let client = cluster.client();
    client.put(("key", "value")).await.unwrap();
    let own = cluster.nodes[voter].config.node.id;
    client.transfer_leadership(Some(own)).await.unwrap_or(own);
    let others: Vec<u64> = cluster.nodes.iter().map(|node| node.config.node.id).filter(|id| *id != own).collect();
    for id in others {
        eventually("a member is removed", || async {
            client.change_members(vec![MemberEdit::Remove(id)], false).await.ok()
        })
        .await;
    }
    eventually("it is alone", || async {
        cluster.nodes[voter].status().await.filter(|status| status.voters == [own] && status.role == "leader")
    })
    .await;
    cluster.client_at(voter).put(("only", "here")).await.unwrap();
    cluster.nodes[voter].kill();
    fs::write(cluster.nodes[voter].data().join("state/CURRENT"), "nonsense").unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn the_only_voter_left_moves_nothing_when_its_state_is_damaged() {
    let mut cluster = Cluster::start(3).await;
    shrunk_to(0, &mut cluster).await;
    cluster.nodes[0].start();
    assert_eq!(cluster.nodes[0].wait().code(), Some(9), "{}", cluster.nodes[0].log());
    assert!(cluster.nodes[0].log().contains("only voter"), "{}", cluster.nodes[0].log());
    is_untouched(&cluster.nodes[0]);
}

/// The node once joined an existing cluster, and its configuration still says so. But the other
/// members are gone.
#[tokio::test(flavor = "multi_thread")]
async fn the_only_voter_left_moves_nothing_even_if_it_had_joined() {
    let mut cluster = Cluster::start(1).await;
    grow(&mut cluster, "n2").await;
    assert!(cluster.nodes[1].config.cluster.joining);
    shrunk_to(1, &mut cluster).await;
    // Without the file `PEERS`, the node finds its membership in the log.
    fs::write(cluster.nodes[1].data().join("PEERS"), "").unwrap();
    cluster.nodes[1].start();
    assert_eq!(cluster.nodes[1].wait().code(), Some(9), "{}", cluster.nodes[1].log());
    is_untouched(&cluster.nodes[1]);
}

#[tokio::test(flavor = "multi_thread")]
async fn the_only_voter_tells_an_http_client_of_the_damage_before_it_stops() {
    let (mut cluster, _) = node_with_damaged_value("color").await;
    let node = &cluster.nodes[0];
    let answer = request(&cluster, node, Request::get(url(node, "/v1/kv/color")).body(Body::empty()).unwrap()).await;
    assert_eq!(answer.json()["code"], "corrupt", "{answer:?}");
    assert_eq!(cluster.nodes[0].wait().code(), Some(9), "{}", cluster.nodes[0].log());
}

#[tokio::test(flavor = "multi_thread")]
async fn the_only_voter_tells_an_etcd_client_of_the_damage_before_it_stops() {
    let (mut cluster, _) = node_with_damaged_value("color").await;
    let mut kv = KvClient::new(grpc(&cluster, &cluster.nodes[0], true).await);
    let status = kv.range(RangeRequest { key: "color".into(), ..RangeRequest::default() }).await.unwrap_err();
    assert_eq!(status.code(), tonic::Code::DataLoss, "{status}");
    // The client keeps its connection, which must not keep the node running.
    assert_eq!(cluster.nodes[0].wait().code(), Some(9), "{}", cluster.nodes[0].log());
}

/// Scans and watches have streams of their own, which the end of the connection must not overtake.
#[tokio::test(flavor = "multi_thread")]
async fn the_only_voter_tells_a_scan_and_a_watch_of_the_damage_before_it_stops() {
    for command in ["scan", "watch color --from-rev 1"] {
        let (mut cluster, _) = node_with_damaged_value("color").await;
        // A watch that misses the error would wait for the node forever.
        cluster.says(&format!("timeout {} raftkv-cli {command}", DEADLINE.as_secs()), 9, "corrupt data");
        assert_eq!(cluster.nodes[0].wait().code(), Some(9), "{}", cluster.nodes[0].log());
    }
}
