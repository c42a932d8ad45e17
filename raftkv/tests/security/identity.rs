//! Tests who may connect: only certificates of the cluster's own authority, and each role only on
//! its own port.

use crate::common::{Cluster, eventually, stderr};
use std::path::Path;
use std::process::{Command, Output};

/// Writes a key through `endpoint`, with the certificate and key in `pair` and the authority in
/// `ca`.
fn put(endpoint: &str, ca: &Path, pair: Option<(&Path, &Path)>) -> Output {
    let mut command = Command::new(crate::common::cli_binary());
    command.args(["--endpoints", endpoint, "--timeout", "5s"]).arg("--ca").arg(ca);
    if let Some((certificate, key)) = pair {
        command.arg("--cert").arg(certificate).arg("--key").arg(key);
    }
    for name in ["RAFTKV_ENDPOINTS", "RAFTKV_CA", "RAFTKV_CERT", "RAFTKV_KEY"] {
        command.env_remove(name);
    }
    command.args(["put", "key", "value"]).output().unwrap()
}

/// Asserts that the command line exited with code 7, and that the node has logged the cause.
async fn refused(cluster: &Cluster, output: &Output, cause: &[&str]) {
    assert_eq!(output.status.code(), Some(7), "{}", stderr(output));
    assert!(stderr(output).contains("try:"), "the error names a next step: {}", stderr(output));
    eventually(&format!("a log line about {cause:?}; the log is\n{}", cluster.nodes[0].log()), async || {
        let log = cluster.nodes[0].log();
        log.lines().any(|line| line.contains("WARN") && cause.iter().all(|word| line.contains(word))).then_some(())
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_certificate_of_another_cluster_is_refused() {
    let cluster = Cluster::start(1).await;
    let other = Cluster::provision(1);
    let admin = other.out().join("admin");
    let own_ca = cluster.out().join("admin/ca.crt");
    let output =
        put(cluster.nodes[0].client_address(), &own_ca, Some((&admin.join("client.crt"), &admin.join("client.key"))));
    // The command line checks its certificate against the given authority before it connects.
    assert_eq!(output.status.code(), Some(7), "{}", stderr(&output));
    let both_foreign = put(
        cluster.nodes[0].client_address(),
        &admin.join("ca.crt"),
        Some((&admin.join("client.crt"), &admin.join("client.key"))),
    );
    // Here the command line rejects the node's certificate, and the node logs that.
    let words = stderr(&both_foreign);
    assert!(words.contains("its certificate is not from this cluster's authority"), "{words}");
    refused(&cluster, &both_foreign, &["refused", "our certificate: not from its cluster's authority"]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_client_on_the_peer_port_is_refused() {
    let cluster = Cluster::start(1).await;
    let admin = cluster.out().join("admin");
    let output = put(
        &cluster.nodes[0].config.own_member().peer,
        &admin.join("ca.crt"),
        Some((&admin.join("client.crt"), &admin.join("client.key"))),
    );
    let cause = "it speaks another protocol (ALPN): clients belong on the client port, nodes on the peer port";
    assert!(stderr(&output).contains(cause), "{}", stderr(&output));
    refused(&cluster, &output, &["refused", "peer", cause]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_may_use_the_client_port_of_an_open_cluster() {
    let cluster = Cluster::start_open(1).await;
    let node = cluster.out().join("n1");
    let output = put(
        cluster.nodes[0].client_address(),
        &node.join("ca.crt"),
        Some((&node.join("node.crt"), &node.join("node.key"))),
    );
    assert!(output.status.success(), "{}", stderr(&output));
}

#[tokio::test(flavor = "multi_thread")]
async fn no_certificate_is_refused() {
    let cluster = Cluster::start(1).await;
    let output = put(cluster.nodes[0].client_address(), &cluster.out().join("admin/ca.crt"), None);
    assert_eq!(output.status.code(), Some(7), "{}", stderr(&output));
    assert!(stderr(&output).contains("RAFTKV_CERT"), "{}", stderr(&output));
}
