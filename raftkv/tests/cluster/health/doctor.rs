//! `raftkv-cli doctor`, and the faults of networks that it names.

use crate::common::bed::{Bed, CLIENT, Fault, PEER_PORT};
use crate::common::{Cluster, stderr};
use serde_json::json;
use std::fs;
use std::net::UdpSocket;
use std::process::Output;

#[track_caller]
fn assert_names(doctor: &Output, link: &str, cause: &str) {
    let report = stderr(doctor);
    assert!(report.lines().any(|line| line.starts_with(link) && line.contains(cause)), "no \"{cause}\" in:\n{report}");
    assert_eq!(doctor.status.code(), Some(5));
}

#[tokio::test(flavor = "multi_thread")]
async fn the_bundle_has_every_link_and_node_but_no_secret() {
    let cluster = Cluster::start(3).await;
    cluster.run("put some-key some-value");
    let token = cluster.run("token create reporter");
    super::recovers(&cluster).await;
    let path = cluster.folder.path().join("bundle.json");
    let links = cluster.run(&format!("doctor -o plain --bundle {}", path.display()));
    assert_eq!(links.lines().filter(|line| line.contains("\tok\t")).count(), 3 + 3 * 2, "{links}");
    let text = fs::read_to_string(path).unwrap();
    for secret in ["PRIVATE KEY", "some-key", "some-value", token.trim()] {
        assert!(!text.contains(secret), "{secret}");
    }
    for node in serde_json::from_str::<serde_json::Value>(&text).unwrap()["nodes"].as_array().unwrap() {
        assert!(node["configuration"].to_string().contains("election_timeout_ms"), "{node}");
        assert!(node["metrics"].to_string().contains("raftkv_memory_part_bytes"), "{node}");
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs testbed: make test-all"]
async fn the_silent_faults_of_a_network_are_named() {
    let Some(bed) = Bed::enter() else { return };
    let mut cluster = bed.start(3).await;
    let follower = (cluster.agreed_leader().await + 1) % 3;
    let (node, other) = (&cluster.nodes[follower], &cluster.nodes[(follower + 1) % 3]);
    let between_nodes = format!("from {} to {}", other.name, node.name);

    let blocked = Fault::link(&json!({"to": [node.machine()], "protocol": "udp", "port": PEER_PORT, "loss": 1}));
    assert_names(&cluster.cli(&["doctor"]), &between_nodes, "UDP is blocked");
    drop(blocked);
    // Unlike a faulty link, the sender's own firewall makes the system call fail.
    let rule = format!("ip daddr {} udp dport {PEER_PORT} drop", node.machine().address());
    other
        .machine()
        .run(&format!("nft 'table ip own {{ chain out {{ type filter hook output priority 0; {rule}; }}; }}'"));
    assert_names(&cluster.cli(&["doctor"]), &between_nodes, "EPERM");
    other.machine().run("nft delete table ip own");
    CLIENT.run("ip link set eth0 mtu 1100");
    assert_names(&cluster.cli(&["doctor", "--timeout", "2s"]), "from this client", "MTU");
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs testbed: make test-all"]
async fn a_stopped_node_is_named_even_if_no_icmp_message_arrives() {
    let Some(bed) = Bed::enter() else { return };
    let mut cluster = bed.start(3).await;
    // Linux limits the rate of ICMP messages, so a real network loses them too.
    let _lost = Fault::link(&json!({"to": [1, 2, CLIENT], "protocol": "icmp", "loss": 1}));
    cluster.nodes[2].stop();
    let doctor = cluster.cli(&["doctor"]);
    for link in ["from this client to n3", "from n1 to n3"] {
        assert_names(&doctor, link, "the node is probably stopped");
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs testbed: make test-all"]
async fn a_wrong_clock_is_named() {
    let Some(bed) = Bed::enter() else { return };
    let cluster = bed.start(1).await;
    let _clock = CLIENT.shift_clock(10);
    let doctor = cluster.cli_on(CLIENT, &cluster.endpoints()).arg("doctor").output().unwrap();
    assert_names(&doctor, "from this client to n1", "the clocks differ");
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs testbed: make test-all"]
async fn slow_lookups_are_only_slow() {
    let Some(_bed) = Bed::enter() else { return };
    let cluster = Cluster::start(1).await;
    // The name server never responds, and after five seconds the resolver reads /etc/hosts.
    let _silent = UdpSocket::bind("127.0.0.1:53").unwrap();
    for (name, text) in [
        ("resolv.conf", "nameserver 127.0.0.1\noptions timeout:5 attempts:1\nsearch .\n"),
        ("nsswitch.conf", "passwd: files\nhosts: dns files\n"),
        ("hosts", "127.0.0.1 slow.test\n"),
    ] {
        let path = cluster.folder.path().join(name);
        fs::write(&path, text).unwrap();
        CLIENT.run(&format!("mount --bind '{}' /etc/{name}", path.display()));
    }
    let endpoint = cluster.endpoints().replace("127.0.0.1", "slow.test");
    let put = cluster.cli_at(&endpoint).args(["put", "key", "value", "--timeout", "30s"]).output().unwrap();
    assert!(put.status.success(), "{}", stderr(&put));
    assert_names(&cluster.cli_at(&endpoint).arg("doctor").output().unwrap(), "from this client", "DNS is slow");
}
