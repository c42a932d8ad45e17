//! Tests certificate renewal, expiry, and CA rotation.

use crate::common::bed::{Bed, CLIENT};
use crate::common::load::Load;
use crate::common::shell::{address_options, join_address, node_options};
use crate::common::{Cluster, TestNode, eventually};
use pki::{Algorithm, Authority, Certificate, Validity};
use prost::Message;
use protocol::formats::unix_seconds;
use protocol::proto::admin::request::Kind;
use protocol::proto::admin::{Empty, Order, OrderReply, PublicKeys, SignedOrder, order};
use std::fs;
use std::path::Path;
use std::time::{Duration, SystemTime};

const DAY: Duration = Duration::from_secs(86_400);
const MINUTES_PER_DAY: i64 = 24 * 60;
/// A script that opens new QUIC connections as long as the file `busy` exists.
const DIALLING: &str = "bash -ec 'while [ -e busy ]; do raftkv-cli put dialled x; sleep 0.05; done'";

fn certificate(path: &Path) -> Certificate {
    Certificate::first(&fs::read_to_string(path).unwrap()).unwrap()
}

fn authority(cluster: &Cluster, name: &str) -> Authority {
    let read = |kind| fs::read_to_string(cluster.out().join(format!("{name}.{kind}"))).unwrap();
    Authority::load(&read("crt"), &read("key")).unwrap()
}

/// Reissues a certificate with a different expiry.
fn end_at(cluster: &Cluster, file: &str, until: SystemTime) {
    let path = cluster.out().join(file);
    let (old, validity) = (certificate(&path), Validity { from: until - 730 * DAY, until });
    let new = authority(cluster, "ca/ca").certify(&old.holder().unwrap(), old.key(), validity).unwrap();
    pki::atomic_file::replace(&path, &new).unwrap();
}

/// Like [`Cluster::says`], for one command whose clock is ahead by this many years.
#[track_caller]
fn says_at(cluster: &Cluster, years: i64, command: &str, code: i32, words: &str) {
    let _clock = CLIENT.shift_clock(years * 365 * MINUTES_PER_DAY);
    cluster.says(&CLIENT.line(command), code, words);
}

fn https(node: &TestNode) -> String {
    format!(
        "curl -fsS --cacert $RAFTKV_CA --cert $RAFTKV_CERT --key $RAFTKV_KEY https://{}/raft/status",
        node.client_address()
    )
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs curl: make test-all"]
async fn voters_and_learners_renew_their_certificates_before_they_end() {
    let mut cluster = Cluster::provision_with(3, &["--valid-for", "40s"]);
    cluster.start_all().await;
    cluster.sh(&format!("cd out; $(raftkv-cli member add n4 --token --learner) --no-start {}", join_address()));
    cluster.adopt("n4");
    let files = || {
        cluster.nodes.iter().flat_map(|node| ["node.crt", "api.crt"].map(|name| certificate(&node.folder.join(name))))
    };
    let first: Vec<Certificate> = files().collect();
    let load = Load::start(&cluster).await;
    let end = first.iter().map(|it| it.validity().until).max().unwrap() + Duration::from_secs(1);
    eventually("the first certificates to end", async || (SystemTime::now() > end).then_some(())).await;
    for node in &cluster.nodes {
        cluster.sh(&format!("{}; raftkv-cli get register --endpoints {}", https(node), node.client_address()));
    }
    assert!(files().zip(first).all(|(new, old)| new.key() != old.key() && new.lifetime() == old.lifetime()));
    assert!(!cluster.path("out/n4/issuer.key").exists());
    cluster.nodes[0].kill();
    cluster.nodes[0].start();
    cluster.agreed_leader().await;
    load.finish().await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs curl: make test-all"]
async fn all_certificates_and_then_the_ca_are_replaced_under_load() {
    let mut cluster = Cluster::start(3).await;
    cluster.run("user add app --role root");
    cluster.sh("touch busy; raftkv-cli user certificate app --ca-dir out/ca --out app; cp -r app forgotten");
    let as_user =
        |dir: &str| format!("raftkv-cli get register --ca {dir}/ca.crt --cert {dir}/client.crt --key {dir}/client.key");
    let (load, mut dialling) = (Load::start(&cluster).await, cluster.spawn(DIALLING, "dialling.log"));
    let keys = |cluster: &Cluster| {
        [1, 2, 3].map(|it| certificate(&cluster.path(&format!("out/n{it}/node.crt"))).key().clone())
    };
    let before = keys(&cluster);
    cluster.sh("raftkv-cli cert renew --ca out/ca");
    assert!(keys(&cluster).iter().all(|key| !before.contains(key)));

    cluster.says("raftkv-cli cert rotate-ca --ca out/ca --finish", 2, "no rotation");
    cluster.nodes[2].stop();
    cluster.says("raftkv-cli cert rotate-ca --ca out/ca", 8, "n3 cannot take part");
    assert_eq!(cluster.sh("ls out/ca"), "ca.crt\nca.key");
    cluster.nodes[2].start();
    cluster.agreed_leader().await;

    for (algorithm, joiner) in [(Algorithm::MlDsa65, "n4"), (Algorithm::EcdsaP256, "n5")] {
        cluster
            .sh(&format!("for again in 1 2; do raftkv-cli cert rotate-ca --ca out/ca --algorithm {algorithm}; done"));
        cluster.sh(&format!("{0}; raftkv-cli cert renew --ca out/ca --dir app; {0}", as_user("app")));
        // Simulate an interruption halfway through the second step: only one node uses the new
        // algorithm.
        cluster.nodes[0].stop();
        let early = authority(&cluster, "ca/next").issue_node(raft::NodeId(1), Validity::lasting(730 * DAY)).unwrap();
        fs::write(cluster.path("out/n1/node.crt"), early.certificate_pem).unwrap();
        fs::write(cluster.path("out/n1/node.key"), early.key_pem).unwrap();
        cluster.nodes[0].start();
        cluster.agreed_leader().await;
        cluster.sh(&format!("raftkv-cli cert rotate-ca --ca out/ca --finish; {}", as_user("app")));
        assert!(keys(&cluster).iter().all(|key| key.kind() == Some(algorithm)));
        cluster.grow(joiner).await;
        cluster.sh("cat out/ca/ca.crt >>forgotten/ca.crt");
        cluster.says(&as_user("forgotten"), 7, "does not accept our certificate");
        // Running clients have to reconnect, with the current certificate files.
        for node in 0..3 {
            cluster.nodes[node].stop();
            cluster.nodes[node].start();
            cluster.agreed_leader().await;
        }
    }
    cluster.sh(&format!("rm busy; {}; raftkv-cli health", https(&cluster.nodes[0])));
    assert!(dialling.wait().unwrap().success(), "{}", cluster.sh("tail dialling.log"));
    load.finish().await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs curl: make test-all"]
async fn expiry_is_announced_and_one_command_mends_it() {
    let mut cluster = Cluster::provision(3);
    cluster.sh("rm out/n?/issuer.*");
    end_at(&cluster, "n2/node.crt", SystemTime::now() + 29 * DAY);
    end_at(&cluster, "n3/node.crt", SystemTime::now() + 31 * DAY);
    cluster.start_all().await;
    cluster.says("raftkv-cli status", 0, "n2: its certificate \"node\" expires in 28 days");
    cluster.says("raftkv-cli health", 7, "cert renew");
    cluster.nodes[1].logs("expires in 2").await;
    assert!(!cluster.nodes[2].log().contains("expires in"));

    let end = SystemTime::now() + Duration::from_secs(8);
    ["n1/node.crt", "n2/node.crt", "n3/node.crt"].iter().for_each(|file| end_at(&cluster, file, end));
    for node in &cluster.nodes {
        let page = node.config.node.listen_http.unwrap();
        cluster.until(&format!("curl -s -w %{{http_code}} {page}/health | xargs | grep 'has expired.* 503'")).await;
        cluster.until(&format!("grep 'has expired.*cert renew' out/{}/log", node.name)).await;
        cluster.sh(&format!("curl -s {page}/metrics | grep 'certificate=\"node\"}} {}'", unix_seconds(end)));
    }
    cluster.says("raftkv-cli get color", 7, "cert renew --ca DIR");
    end_at(&cluster, "admin/client.crt", end);
    cluster.nodes[2].stop();
    cluster.says("raftkv start --dir out/n3", 7, "cert renew --ca DIR --dir out/n3 --trust-clock");

    cluster.says("raftkv-cli cert renew --ca out/ca", 5, "not updated on n3");
    cluster.sh("raftkv-cli put color green; raftkv-cli cert renew --ca out/ca --dir out/n3 --trust-clock");
    cluster.nodes[2].start();
    cluster.agreed_leader().await;
    cluster.says("raftkv-cli health", 0, "1 more may fail");
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs curl, testbed: make test-all"]
async fn a_stopped_cluster_whose_ca_has_expired_gets_a_new_one() {
    let Some(_bed) = Bed::enter() else { return };
    let mut cluster = Cluster { nodes: Vec::new(), folder: tempfile::tempdir().unwrap() };
    says_at(&cluster, -11, &format!("raftkv init --dir out {}", node_options(1)), 0, "");
    cluster.says("raftkv start --dir out/n1", 7, "--dir out/n1 --trust-clock");
    cluster.says("raftkv-cli cert renew --ca out/ca --dir out/n1", 8, "After the CA has expired");
    cluster.says("raftkv-cli cert renew --ca out/ca --dir out/n1 --trust-clock", 0, "cert rotate-ca");
    cluster.adopt("n1");
    cluster.agreed_leader().await;
    let health = format!("curl -fsS {}/health", cluster.nodes[0].config.node.listen_http.unwrap());
    cluster.says(&health, 22, "503");
    cluster.says("raftkv-cli cert renew --ca out/ca", 0, "cert rotate-ca");
    cluster.sh("raftkv-cli cert rotate-ca --ca out/ca; raftkv-cli cert rotate-ca --ca out/ca --finish");
    cluster.sh(&format!("raftkv-cli health; {health}; {}", https(&cluster.nodes[0])));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_keeps_its_certificates_when_new_ones_are_bad_or_cannot_be_stored() {
    let mut cluster = Cluster::provision_with(1, &["--algorithm", "ml-dsa-65"]);
    cluster.start_all().await;
    let files = cluster.sh("cksum out/n1/*.*");
    cluster.sh("cp out/n1/node.key own.key; cp out/n1/api.key out/n1/node.key");
    cluster.until("grep 'does not belong to the certificate' out/n1/log").await;
    cluster.says("raftkv-cli health", 7, "the node would fail to restart");
    cluster.says("raftkv-cli cert renew --ca out/ca --dir out/n1", 7, "does not belong");
    cluster.sh("raftkv-cli put color green; cp own.key out/n1/node.key; mkdir out/n1/data/certificates.json");
    cluster.says("raftkv-cli cert renew --ca out/ca", 5, "cannot write");
    cluster
        .sh(&format!("raftkv init --dir other --node n1=127.0.0.1 --cluster {}", cluster.nodes[0].config.cluster.id));
    cluster.says("raftkv-cli cert renew --ca other/ca", 7, "not from this cluster's authority");
    cluster.says("raftkv-cli cert renew --ca out/ca --dir other/admin", 2, "no certificate from this CA");
    assert_eq!(cluster.sh("cksum out/n1/*.*"), files);
    cluster.sh("rmdir out/n1/data/certificates.json; raftkv-cli cert renew --ca out/ca; raftkv-cli get color");
}

#[tokio::test(flavor = "multi_thread")]
async fn only_the_key_of_the_ca_gives_orders_and_each_works_once() {
    let cluster = Cluster::start(1).await;
    let (client, address) = (cluster.client(), cluster.nodes[0].client_address());
    let nonce = client.certificates_at(address).await.unwrap().nonce;
    let order = Order { nonce, kind: Some(order::Kind::Prepare("ecdsa-p256".into())) }.encode_to_vec();
    let signed_by = |name| {
        let signature = authority(&cluster, name).sign_order(&order).unwrap().into();
        Kind::Order(SignedOrder { order: order.clone().into(), signature })
    };
    for forbidden in [signed_by("n1/issuer"), Kind::Issuer(Empty {}), Kind::Renew(PublicKeys::default())] {
        assert!(client.admin::<Empty>(address, forbidden).await.unwrap_err().is_permission());
    }
    assert!(client.admin::<OrderReply>(address, signed_by("ca/ca")).await.unwrap().keys.is_some());
    assert!(client.admin::<OrderReply>(address, signed_by("ca/ca")).await.is_err());
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs testbed: make test-all"]
async fn a_clock_that_is_years_off_changes_nothing() {
    let Some(_bed) = Bed::enter() else { return };
    let mut cluster = Cluster::start(3).await;
    let (files, join) = (cluster.sh("cksum out/*/*.*"), cluster.sh("raftkv-cli member add n4 --token"));
    cluster.sh("raftkv-cli snapshot save b");
    let restore = "raftkv restore b --dir new --node n1=127.0.0.1";
    for years in [5, -5] {
        says_at(&cluster, years, "raftkv-cli cert renew --ca out/ca --dir out/n1", 8, "clock");
        says_at(&cluster, years, restore, 8, "clock");
        says_at(&cluster, years, "raftkv-cli cert renew --ca out/ca", 7, "clock");
        says_at(&cluster, years, &join, 7, "clock");
    }
    says_at(&cluster, 1, "raftkv-cli cert renew --ca out/ca --dir out/n1", 8, "clock");
    let user = "raftkv-cli user certificate ann --ca-dir out/ca --out ann";
    says_at(&cluster, -5, user, 1, "clock");
    says_at(&cluster, 5, user, 0, "");
    cluster.run("user add ann --role root");
    cluster.sh("raftkv-cli put a 1 --cert ann/client.crt --key ann/client.key");
    says_at(&cluster, 1, &format!("raftkv-cli member add n5 {} --ca-dir out/ca", address_options()), 8, "clock");
    cluster.nodes[0].stop();
    says_at(&cluster, 5, "raftkv start --dir out/n1", 7, "clock");
    let clock = CLIENT.shift_clock(500 * MINUTES_PER_DAY);
    let _due = cluster.spawn(&CLIENT.line("raftkv start --dir out/n1"), "ahead.log");
    cluster.until("grep 'no other member confirms the time' ahead.log").await;
    drop(clock);
    assert_eq!(cluster.sh("cksum out/*/*.*"), files);
    cluster.sh(&format!("{join} --no-start"));
    says_at(&cluster, 5, &format!("{restore} --trust-clock"), 0, "");
    says_at(&cluster, 5, "raftkv-cli cert renew --ca out/ca --dir n4 --trust-clock", 0, "");
}

#[tokio::test(flavor = "multi_thread")]
async fn old_copies_neither_derail_a_rotation_nor_bring_an_old_issuer_back() {
    let cluster = Cluster::start(1).await;
    cluster.sh("cp -r out/ca copy; mkdir old; cp out/n1/*.crt old; cp old/issuer.crt .");
    cluster.says("raftkv-cli cert rotate-ca --ca out/ca", 0, "next.key");
    cluster.says("raftkv-cli cert rotate-ca --ca copy", 8, "its new CA is not in copy");
    cluster.sh("raftkv-cli put color green; cp $RAFTKV_CA both; raftkv-cli cert rotate-ca --ca out/ca --finish");
    // Simulate a rotation that was killed before its last write.
    cluster.says("cp both $RAFTKV_CA; raftkv-cli cert rotate-ca --ca out/ca --finish", 2, "it is finished");
    assert_eq!(cluster.sh("grep -c BEGIN $RAFTKV_CA"), "1");
    cluster.says("raftkv-cli cert rotate-ca --ca copy --finish", 2, "another copy");
    cluster.sh("raftkv-cli get color");
    cluster.says("raftkv-cli cert renew --ca out/ca --dir old", 0, "node.crt was issued by a retired CA");
    cluster.sh("cmp issuer.crt old/issuer.crt");
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs curl: make test-all"]
async fn old_clients_work_throughout_a_rotation_that_is_begun_anew_and_given_up() {
    let mut cluster = Cluster::provision_with(1, &["--valid-for", "90d"]);
    cluster.start_all().await;
    let join = cluster.sh("cp -r out/ca lost; cp -r out/admin old; raftkv-cli member add n2 --token");
    let old = "raftkv-cli put color green --ca old/ca.crt --cert old/client.crt --key old/client.key";
    cluster.sh("raftkv-cli cert rotate-ca --ca lost");
    cluster.says("raftkv-cli cert rotate-ca --ca out/ca --force --algorithm ml-dsa-65", 0, "--abort");
    cluster.says("raftkv-cli cert rotate-ca --ca lost --abort", 8, "its new CA is not in lost");
    cluster.says("raftkv-cli health", 0, "the CA is being replaced");
    cluster.says(&format!("{join} --no-start"), 7, "while the CA is being replaced");
    cluster.says("raftkv-cli member add n3 --token", 8, "--ca-dir");
    end_at(&cluster, "n1/api.crt", SystemTime::now() + 20 * DAY);
    cluster.until("grep 'api.* expires in 19 days' out/n1/log").await;
    cluster.sh(old);
    cluster.sh(&format!(
        "raftkv-cli cert rotate-ca --ca out/ca --abort; {old}; {}; {join} --no-start",
        https(&cluster.nodes[0])
    ));
    cluster.sh("cmp old/ca.crt out/n1/ca.crt");
    assert_eq!(certificate(&cluster.path("out/n1/node.crt")).lifetime(), 90 * DAY);
}
