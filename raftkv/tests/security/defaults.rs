//! Tests that a new cluster enforces its roles, and that an ordinary user can work in it
//! (`docs/decisions/0049-secure-by-default.md`).

use crate::common::Cluster;
use crate::security::access::folder;
use std::io::{Read, Write};
use std::net::TcpStream;

const AS_ANN: &str = "export RAFTKV_CERT=ann/client.crt RAFTKV_KEY=ann/client.key";

/// Starts a cluster in which `ann` may read and write `web/`.
async fn with_ann() -> Cluster {
    let cluster = Cluster::start(1).await;
    cluster.sh("raftkv-cli role add web; raftkv-cli role grant web read-write --prefix web/
        raftkv-cli user add ann --role web");
    folder(&cluster, "ann");
    cluster
}

#[tokio::test(flavor = "multi_thread")]
async fn a_new_cluster_enforces_its_roles_whatever_a_node_is_set_to_later() {
    let mut cluster = with_ann().await;
    for _ in 0..2 {
        for command in ["del --prefix ''", "token create admin --login", "auth disable", "user grant ann root"] {
            cluster.says(&format!("{AS_ANN}; raftkv-cli {command}"), 7, "user `ann`");
        }
        assert_eq!(cluster.sh("raftkv-cli auth enable --become-root 2>&1 | grep -c 'could have' || true"), "0");
        cluster.nodes[0].stop();
        cluster.nodes[0].set("node", "api_plaintext", true);
        cluster.start_all().await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn an_open_cluster_says_so_and_lists_what_anybody_could_have_issued() {
    let mut cluster = Cluster::provision(1);
    cluster.nodes[0].set("node", "api_plaintext", true);
    cluster.start_all().await;
    cluster.nodes[0].logs("the new cluster has no access control").await;
    cluster.says("raftkv-cli role add web; raftkv-cli user add ann --role web", 0, "roles have no effect yet");
    folder(&cluster, "ann");
    cluster
        .sh(&format!("{AS_ANN}; raftkv-cli token create admin; $(raftkv-cli token create admin --login) --dir stolen"));

    let listed = cluster.sh("raftkv-cli auth enable --become-root 2>&1");
    assert!(listed.contains("a token for admin") && listed.contains("a certificate for admin"), "{listed}");
    for line in listed.lines().filter_map(|line| line.split_once(": raftkv-cli ")) {
        cluster.sh(&format!("raftkv-cli {}", line.1));
    }
    cluster.says("raftkv-cli get k --cert stolen/client.crt --key stolen/client.key", 7, "revoked");
    assert_eq!(cluster.sh("raftkv-cli token list | grep -c bearer || true"), "0");
}

#[tokio::test(flavor = "multi_thread")]
async fn overviews_show_what_the_user_may_read_and_no_error_names_another_key() {
    let cluster = with_ann().await;
    let leases = cluster.sh("for key in pay/merger web/lock/1; do
        id=$(raftkv-cli lease grant 1h); raftkv-cli put $key 1 --lease $id >&2; echo $id; done");
    let (foreign, own) = leases.split_once('\n').unwrap();
    assert_eq!(cluster.sh(&format!("{AS_ANN}; raftkv-cli ls")), "web/");
    assert_eq!(cluster.sh(&format!("{AS_ANN}; raftkv-cli lease list | cut -f 1")), own);
    for command in ["du", "locks"] {
        assert!(!cluster.sh(&format!("{AS_ANN}; raftkv-cli {command} 2>&1")).contains("pay"), "{command}");
    }
    assert!(cluster.sh(&format!("{AS_ANN}; raftkv-cli du")).contains("web/"));
    cluster.says(&format!("{AS_ANN}; raftkv-cli ls pay/"), 7, "may not read");
    for command in ["lease show", "lease keep-alive --once", "lease revoke", "put web/k 1 --lease"] {
        let said = cluster.sh(&format!("{AS_ANN}; raftkv-cli {command} {foreign} 2>&1 || echo exit $?"));
        assert!(said.ends_with("exit 7") && !said.contains("merger"), "{command}: {said}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn any_name_can_log_in_for_a_few_hours() {
    let cluster = Cluster::start(1).await;
    for (name, out) in [("ann.lee@example.com", "mail"), ("Zoë / 100%", "odd")] {
        let status = cluster.sh(&format!(
            "raftkv-cli user add '{name}' --role root >&2
            eval \"$(raftkv-cli token create '{name}' --login --lifetime 8h) --dir {out}\" >&2
            export RAFTKV_CERT={out}/client.crt RAFTKV_KEY={out}/client.key
            raftkv-cli put k v >&2; raftkv-cli auth status"
        ));
        assert!(status.contains(name), "{status}");
        let pem = std::fs::read(cluster.path(out).join("client.crt")).unwrap();
        let pem = x509_parser::pem::parse_x509_pem(&pem).unwrap().1;
        let left = pem.parse_x509().unwrap().validity().time_to_expiration().unwrap();
        assert_eq!(left.whole_hours().min(7), 7, "{left}");
        assert!(left.whole_minutes() <= 8 * 60, "{left}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn the_status_page_refuses_a_foreign_host_except_for_probes() {
    let cluster = Cluster::start(1).await;
    for (host, path, status) in [
        ("localhost:7422", "/status", "200"),
        ("127.0.0.1", "/metrics", "200"),
        ("evil.example", "/status", "403"),
        ("localhost.evil.example", "/metrics", "403"),
        ("10.0.0.1:7422", "/health", "200"),
    ] {
        let mut stream = TcpStream::connect(cluster.nodes[0].config.node.listen_http.unwrap()).unwrap();
        write!(stream, "GET {path} HTTP/1.1\r\nHost: {host}\r\nConnection: close\r\n\r\n").unwrap();
        let mut response = String::new();
        stream.read_to_string(&mut response).unwrap();
        assert_eq!(response.split(' ').nth(1), Some(status), "{host}{path}");
    }
}
