//! Tests that the lists in `tls.crl` apply to clients and peers, also on open connections.

use crate::common::https::{http2_with, request_with, url};
use crate::common::shell::address_options;
use crate::common::{Cluster, DEADLINE, TestNode, eventually, get_stale};
use crate::security::access::{client_of, credentials, folder};
use axum::body::Body;
use axum::http::{Request, StatusCode};
use client::{Range, Watch};
use rcgen::{CertificateRevocationList, CertificateRevocationListParams, Issuer, KeyIdMethod, KeyPair};
use rcgen::{RevokedCertParams, SerialNumber, date_time_ymd};
use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject;
use std::fs;
use std::path::PathBuf;
use tokio::time::timeout;
use transport::{ClientConnection, ConnectOptions, PathOrder};

const REVOKED: &str = "was revoked by a list in tls.crl";

/// Returns a list of the CA with this certificate in PEM. It has expired, and another key has signed it.
pub(crate) fn list_by(authority: &str, serials: impl IntoIterator<Item = SerialNumber>) -> CertificateRevocationList {
    let entry = |serial_number| RevokedCertParams {
        serial_number,
        revocation_time: date_time_ymd(2001, 1, 1),
        reason_code: None,
        invalidity_date: None,
    };
    let parameters = CertificateRevocationListParams {
        this_update: date_time_ymd(2002, 1, 1),
        next_update: date_time_ymd(2003, 1, 1),
        crl_number: 1.into(),
        issuing_distribution_point: None,
        revoked_certs: serials.into_iter().map(entry).collect(),
        key_identifier_method: KeyIdMethod::Sha256,
    };
    parameters.signed_by(&Issuer::from_ca_cert_pem(authority, KeyPair::generate().unwrap()).unwrap()).unwrap()
}

/// Returns a list of the cluster's CA that names the certificates in these files.
fn list_of(cluster: &Cluster, files: &[PathBuf]) -> CertificateRevocationList {
    let serial = |file| {
        let der = CertificateDer::from_pem_file(file).unwrap();
        x509_parser::parse_x509_certificate(&der).unwrap().1.serial.to_bytes_be().into()
    };
    list_by(&fs::read_to_string(cluster.out().join("ca/ca.crt")).unwrap(), files.iter().map(serial))
}

pub(crate) fn install(node: &TestNode, contents: impl AsRef<[u8]>) {
    fs::write(node.folder.join("next.crl"), contents).unwrap();
    fs::rename(node.folder.join("next.crl"), node.folder.join("list.crl")).unwrap();
}

async fn with_empty_lists(count: u16) -> Cluster {
    let mut cluster = Cluster::provision(count);
    let empty = list_of(&cluster, &[]).pem().unwrap();
    for node in &mut cluster.nodes {
        install(node, &empty);
        node.set("tls", "crl", "list.crl");
    }
    cluster.start_all().await;
    cluster.disable_access_control().await;
    cluster
}

async fn read_over_https(cluster: &Cluster, name: &str) -> StatusCode {
    let request = Request::get("/raft/members").body(Body::empty()).unwrap();
    request_with(cluster, &cluster.nodes[0], Some(&folder(cluster, name)), request).await.status
}

#[tokio::test(flavor = "multi_thread")]
async fn a_listed_client_loses_its_connections_on_every_path() {
    let cluster = with_empty_lists(1).await;
    let node = &cluster.nodes[0];
    let address = node.client_address();
    let app = credentials(&cluster, "app");
    let relay = cluster.connection(0).await;
    let connect = async || {
        [
            ClientConnection::connect(address, &app, DEADLINE).await,
            ClientConnection::connect(address, &app, ConnectOptions { order: PathOrder::TcpFirst, ..DEADLINE.into() })
                .await,
            ClientConnection::connect(address, &app, ConnectOptions { relay: Some(&relay), ..DEADLINE.into() }).await,
        ]
    };
    let open = connect().await.map(|connected| connected.unwrap().0);
    assert!(open[1].is_tunnelled());
    let client = client_of(&cluster, "app");
    let mut watch = client.watch(Watch::range(Range::prefix("a/"))).await.unwrap();
    let mut https = http2_with(&cluster, node, Some(&folder(&cluster, "app"))).await;
    let request = Request::get(url(node, "/v1/watch?prefix=a/")).body(Body::empty()).unwrap();
    let stream = https.send_request(request).await.unwrap();
    assert_eq!(stream.status(), StatusCode::OK);

    install(node, list_of(&cluster, &[folder(&cluster, "app").join("client.crt")]).der());
    let all_closed = || https.is_closed() && open.iter().all(ClientConnection::is_closed);
    eventually("the connections to close", async || all_closed().then_some(())).await;
    let ended = loop {
        if let Err(error) = timeout(DEADLINE, watch.next()).await.unwrap() {
            break error;
        }
    };
    assert!(ended.to_string().contains(REVOKED), "{ended}");
    for refusal in connect().await.map(|connected| connected.err().unwrap()) {
        assert!(refusal.is_permission() && refusal.to_string().contains(REVOKED), "{refusal}");
    }
    assert_eq!(read_over_https(&cluster, "app").await, StatusCode::UNAUTHORIZED);
    assert_eq!(read_over_https(&cluster, "other").await, StatusCode::OK);
    assert!(!relay.is_closed());
    cluster.sh("raftkv-cli cert clients -o plain | grep -w app | grep -w revoked");

    install(node, list_of(&cluster, &[]).der());
    eventually("the client's return", async || read_over_https(&cluster, "app").await.is_success().then_some(())).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn an_unusable_file_keeps_the_previous_lists_and_prevents_a_start() {
    let mut cluster = with_empty_lists(1).await;
    let list = list_of(&cluster, &[folder(&cluster, "app").join("client.crt")]).pem().unwrap();
    // The list must take effect although another file is unusable.
    cluster.sh("mv out/n1/api.key api.key");
    cluster.nodes[0].logs("api.key: no such file").await;
    install(&cluster.nodes[0], &list);
    cluster.nodes[0].logs("new revocation lists are in use").await;
    cluster.sh("mv api.key out/n1/api.key");

    install(&cluster.nodes[0], &list[..list.len() / 2]);
    cluster.nodes[0].logs("list.crl: cannot be used: a revocation list in it is truncated").await;
    cluster.says("raftkv-cli health", 7, "the node would fail to restart");
    assert_eq!(read_over_https(&cluster, "app").await, StatusCode::UNAUTHORIZED);
    cluster.sh("rm out/n1/list.crl");
    cluster.nodes[0].logs("list.crl: no such file").await;
    assert_eq!(read_over_https(&cluster, "app").await, StatusCode::UNAUTHORIZED);

    cluster.nodes[0].stop();
    for (prepare, words) in [
        ("true", "list.crl: no such file"),
        ("touch out/n1/list.crl", "neither one complete revocation list"),
        ("truncate -s 7M out/n1/list.crl", "limit of 6 MiB"),
        ("export RAFTKV_TLS_CRL=ca.crt", "ca.crt: cannot be used"),
    ] {
        cluster.says(&format!("{prepare}; raftkv start --dir out/n1"), 7, words);
        cluster.says(&format!("{prepare}; raftkv check --dir out/n1 >&2"), 7, words);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_listed_node_is_cut_off_and_says_so_until_it_has_a_new_certificate() {
    let mut cluster = with_empty_lists(3).await;
    let listed = cluster.agreed_leader().await;
    let node = &cluster.nodes[listed];
    let list = list_of(&cluster, &[node.folder.join("node.crt")]).pem().unwrap();
    let others = [1, 2].map(|offset| (listed + offset) % 3);
    for other in others {
        install(&cluster.nodes[other], &list);
    }
    for other in others {
        cluster.nodes[other].logs("closing the connection of a peer").await;
        cluster.nodes[other].logs("its certificate has been revoked").await;
    }
    node.logs(REVOKED).await;
    let client = cluster.client_at(others[0]);
    eventually("a write without the old leader", async || client.put(("key", "value")).await.ok()).await;
    assert_eq!(get_stale(&cluster.client_at(listed), "key").await, None);

    install(node, &list);
    node.logs("node.crt: cannot be used: the certificate with serial number").await;
    let ready = request_with(&cluster, node, None, Request::get("/readyz").body(Body::empty()).unwrap()).await;
    assert!(String::from_utf8_lossy(&ready.body).contains(REVOKED), "{ready:?}");
    cluster.says(&format!("raftkv check --dir out/{} >&2", node.name), 7, REVOKED);

    cluster.sh("raftkv-cli cert renew --ca out/ca");
    let client = cluster.client_at(listed);
    eventually("the node to catch up", async || get_stale(&client, "key").await).await;
    cluster.until("raftkv-cli health").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_listed_issuer_signs_nothing_and_its_certificates_are_refused() {
    let cluster = with_empty_lists(1).await;
    let log_in = |name: &str| format!("$(raftkv-cli token create {name} --login) --dir {name}");
    cluster.sh(&log_in("app"));
    let read = "raftkv-cli member list --cert app/client.crt --key app/client.key";
    cluster.sh(read);

    let node = &cluster.nodes[0];
    install(node, list_of(&cluster, &[node.folder.join("issuer.crt")]).der());
    node.logs("new revocation lists are in use").await;
    cluster.says(read, 7, "the issuing certificate with serial number");
    let refusal = cluster.sh(&format!("exec 2>&1; ! {}", log_in("second")));
    assert!(refusal.contains("issuing certificate"), "{refusal}");
    cluster.sh(&format!("raftkv-cli cert renew --ca out/ca; {}", log_in("third")));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_new_member_and_a_restored_cluster_inherit_the_restrictions() {
    let mut cluster = Cluster::provision(1);
    let stolen = folder(&cluster, "stolen");
    let list = list_of(&cluster, &[stolen.join("client.crt")]);
    install(&cluster.nodes[0], list.der());
    cluster.nodes[0].set("tls", "crl", "list.crl");
    cluster.nodes[0].set("access_log", "writes", true);
    cluster.start_all().await;
    cluster.sh("raftkv-cli user add stolen --role root");
    let is_restricted = async |cluster: &Cluster, node: &TestNode| {
        let put = format!("raftkv-cli put k v --endpoints {}", node.client_address());
        cluster.says(&format!("{put} --cert {0}/client.crt --key {0}/client.key", stolen.display()), 7, REVOKED);
        assert!(node.config.access_log.writes, "{}", node.name);
    };

    cluster.grow("n2").await;
    cluster.sh(&format!("raftkv-cli member add n3 {} --ca-dir out/ca --out out/n3", address_options()));
    cluster.adopt("n3");
    cluster.until("raftkv-cli member promote n3").await;
    for node in &cluster.nodes {
        is_restricted(&cluster, node).await;
    }
    cluster.sh("raftkv-cli snapshot save backup");

    fs::write(cluster.out().join("n2/revoked.crl"), list_of(&cluster, &[]).der()).unwrap();
    cluster.until("raftkv-cli status >status 2>&1; grep 'differ in their revocation lists' status").await;
    for command in ["add n4 --token", "replace n3 n4"] {
        cluster.says(&format!("raftkv-cli member {command}"), 8, "the members differ in their revocation lists");
    }

    cluster.nodes.iter_mut().for_each(TestNode::kill);
    let restored = cluster.restored("backup --ca-dir out/ca", 1).await;
    is_restricted(&restored, &restored.nodes[0]).await;
}
