//! Tests a node with a low limit on open files.

use crate::common::{Cluster, RAFTKV};
use std::process::Command;
use tokio::net::TcpStream;

async fn start_with_limit(options: &str) -> Cluster {
    let mut cluster = Cluster::provision(1);
    cluster.nodes[0].set_storage("log_segment_mib", 1);
    cluster.nodes[0].set_storage("log_retained_mib", 4);
    cluster.nodes[0].set_storage("write_buffer_mib", 4);
    let mut limited = Command::new("sh");
    limited.args(["-c", &format!(r#"ulimit {options} && exec "$0" "$@""#), RAFTKV]);
    cluster.nodes[0].start_with(limited);
    cluster.agreed_leader().await;
    cluster
}

#[tokio::test(flavor = "multi_thread")]
async fn the_soft_limit_is_raised_to_the_hard_limit() {
    let cluster = start_with_limit("-S -n 256").await;
    let limits = std::fs::read_to_string(format!("/proc/{}/limits", cluster.nodes[0].child.as_ref().unwrap().id()));
    let line = limits.unwrap().lines().find_map(|line| Some(line.strip_prefix("Max open files")?.to_owned())).unwrap();
    let words: Vec<&str> = line.split_whitespace().collect();
    assert_eq!(words[0], words[1]);
}

#[tokio::test(flavor = "multi_thread")]
async fn connections_leave_enough_descriptors_for_storage() {
    let mut cluster = start_with_limit("-n 256").await;
    let (client, node) = (cluster.client(), &cluster.nodes[0].config.node);
    let mut connections = Vec::new();
    for (address, count) in [(node.listen_api, 250), (node.listen_http, 100)] {
        for _ in 0..count {
            connections.push(TcpStream::connect(address.unwrap()).await.unwrap());
        }
    }
    // These writes need new log segments and new RocksDB files.
    for number in 0..16 {
        client.put((format!("{number}"), vec![7; 1 << 20])).await.unwrap();
    }
    cluster.assert_running();
    assert!(!cluster.nodes[0].log().contains("Too many open files"), "{}", cluster.logs());
}
