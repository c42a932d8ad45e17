//! Tests that the addresses of etcd keep their security and their place in the member list, and that a
//! migration which leaves one of them unserved does not report success.

use super::plain_etcd::{PlainEtcd, migrate, output};
use super::{assert_says, text};
use crate::common::https::grpc;
use crate::common::{Cluster, TestNode, eventually, tool};
use etcd_api::etcdserverpb::MemberListRequest;
use etcd_api::etcdserverpb::cluster_client::ClusterClient;
use harness::Process;
use std::fs;
use std::io::{Read, Write};
use std::net::TcpStream;
use std::process::{Command, Output};

fn free_port() -> u16 {
    raftkv::launch::ports::free_runs_of_three(1).unwrap()[0]
}

fn set_urls(node: &mut TestNode, key: &str, urls: &[&str]) {
    node.set("api", key, toml_edit::Array::from_iter(urls.iter().copied()));
}

async fn restart(cluster: &mut Cluster) {
    cluster.nodes[0].stop();
    cluster.start_all().await;
}

/// Returns the status of a request without TLS.
fn plain_status(port: u16, host: &str) -> String {
    let mut stream = TcpStream::connect(("127.0.0.1", port)).unwrap();
    write!(stream, "GET /v1/kv/absent HTTP/1.1\r\nhost: {host}\r\n\r\n").unwrap();
    let mut start = [0; 12];
    stream.read_exact(&mut start).unwrap();
    String::from_utf8_lossy(&start[9..]).into_owned()
}

async fn client_urls(cluster: &Cluster, node: usize) -> Vec<Vec<String>> {
    let mut members = ClusterClient::new(grpc(cluster, &cluster.nodes[node], true).await);
    let list = members.member_list(MemberListRequest::default()).await.unwrap().into_inner();
    list.members.into_iter().map(|member| member.client_ur_ls).collect()
}

#[tokio::test(flavor = "multi_thread")]
async fn each_listener_has_its_own_scheme_and_every_member_knows_the_advertised_urls() {
    let (mut cluster, port) = (Cluster::provision(2), free_port());
    let urls = [("http", port), ("https", port + 1), ("insecure-http", port + 2)];
    let urls = urls.map(|(scheme, port)| format!("{scheme}://127.0.0.1:{port}"));
    set_urls(&mut cluster.nodes[0], "listeners", &urls.each_ref().map(String::as_str));
    set_urls(&mut cluster.nodes[0], "advertise_urls", &["https://kv1.example.com:2379"]);
    cluster.start_all().await;
    cluster.disable_access_control().await;
    cluster.settled().await;
    let main = cluster.nodes[0].config.node.listen_api.unwrap().port();
    let statuses = |host| [port, port + 1, port + 2, main].map(|port| plain_status(port, host));
    assert_eq!(statuses("localhost"), ["404", "400", "404", "400"]);
    assert_eq!(statuses("rebound.example.com"), ["403", "400", "404", "400"]);
    assert!(text(&cluster.cli(&["status"])).contains("insecure-http"));
    assert!(cluster.sh("raftkv check --dir out/n1 2>&1").contains("(api.listeners, TCP) is held by the running node"));
    let is_known = async || client_urls(&cluster, 1).await[0] == ["https://kv1.example.com:2379"];
    eventually("the other member to learn the URL", async || is_known().await.then_some(())).await;
    cluster.until("test -s out/n2/data/advertised-urls").await;

    for (urls, cause) in
        [("http://10.0.0.1:2379", "insecure-http://"), ("https://[::]:9,http://127.0.0.1:9", "overlaps")]
    {
        let check = format!("RAFTKV_API_LISTENERS='{urls}' raftkv check --dir out/n1 2>&1 || true");
        assert!(cluster.sh(&check).contains(cause), "{}", cluster.sh(&check));
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs etcd: make test-all"]
async fn an_address_that_cannot_be_served_fails_before_the_fence_or_afterwards_and_shows_in_the_verdict() {
    let (mut etcd, mut cluster) = (PlainEtcd::start("etcd").await, Cluster::provision(1));
    etcd.run("put k v");
    let port = etcd.endpoint.rsplit_once(':').unwrap().1;
    let other = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    // This address is reserved for documentation, so no machine has it. It is only bound, and never called.
    let wrong = [format!("insecure-http://192.0.2.1:{port}"), format!("http://{}", other.local_addr().unwrap())];
    set_urls(&mut cluster.nodes[0], "listeners_after_migration", &[&wrong[0], &wrong[1]]);
    cluster.start_all().await;
    let cut_over = |cluster: &Cluster| output(&mut migrate(cluster, &etcd.endpoint, "--cut-over --stop-etcd true"));
    let errors = ["cannot take over 192.0.2.1", "a program other than etcd", &format!("add {} to", etcd.endpoint)];
    assert_says(&cut_over(&cluster), 8, &errors);
    assert!(etcd.accepts_writes());

    set_urls(&mut cluster.nodes[0], "listeners_after_migration", &[&etcd.endpoint]);
    restart(&mut cluster).await;
    assert_says(&cut_over(&cluster), 1, &["this cluster is open, but n1 does not serve 127.0.0.1"]);
    cluster.until("raftkv-cli status 2>&1 | grep 'does not serve etcd'").await;
    etcd.kill();
    assert_says(&cluster.cli(&["migrate", "--finish"]), 0, &["this cluster is open"]);
    etcd.run("put k new");
    cluster.until("! raftkv-cli status 2>&1 | grep 'does not serve etcd'").await;
}

/// An etcd that is configured by variables alone. It serves local programs without TLS, requires a certificate at
/// its other address, and has revoked one certificate.
struct TwoListeners {
    etcd: Process,
    cluster: Cluster,
    secure: String,
    plain: String,
}

impl TwoListeners {
    async fn start() -> TwoListeners {
        let (mut cluster, port) = (Cluster::provision(1), free_port());
        cluster.sh(
            "new() { openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -subj /CN=$1 -keyout $1.key -out $1.crt \"${@:2}\"; }
             new ca
             for name in server client revoked; do
                 new $name -CA ca.crt -CAkey ca.key -addext basicConstraints=CA:FALSE -addext subjectAltName=DNS:localhost
             done
             printf '[ca]\\ndefault_ca=c\\n[c]\\ndatabase=index\\ncrlnumber=number\\ndefault_md=sha256\\ndefault_crl_days=9\\n' >ca.conf; touch index; echo 01 >number
             # etcd does not check who has issued the list.
             new other
             ca() { openssl ca -config ca.conf -cert other.crt -keyfile other.key \"$@\"; }
             ca -gencrl >outdated.pem; ca -revoke revoked.crt; ca -gencrl >list.pem
             openssl crl -in list.pem -outform DER -out list.der",
        );
        let (secure, plain) = (format!("https://localhost:{port}"), format!("http://127.0.0.1:{}", port + 1));
        let mut command = Command::new(tool("etcd", "etcd"));
        command
            .env("ETCD_LISTEN_CLIENT_URLS", format!("https://127.0.0.1:{port},{plain}"))
            .env("ETCD_ADVERTISE_CLIENT_URLS", &secure)
            .envs([("ETCD_CERT_FILE", "server.crt"), ("ETCD_KEY_FILE", "server.key")])
            .envs([("ETCD_TRUSTED_CA_FILE", "ca.crt"), ("ETCD_CLIENT_CERT_AUTH", "true")])
            .env("ETCD_CLIENT_CRL_FILE", "list.der")
            .current_dir(cluster.path(""));
        let etcd = harness::etcd::start(command, cluster.folder.path(), &[([127, 0, 0, 1], port).into()], 0).unwrap();
        for (key, file) in [("api_cert", "server.crt"), ("api_key", "server.key"), ("api_client_ca", "ca.crt")] {
            let path = cluster.path(file);
            cluster.nodes[0].set("tls", key, path.to_str().unwrap());
        }
        cluster.nodes[0].set("api", "listen_after_migration", format!("127.0.0.1:{port}"));
        cluster.start_all().await;
        let both = TwoListeners { etcd, cluster, secure, plain };
        eventually("etcd", async || both.ctl("client", "put k v").status.success().then_some(())).await;
        both
    }

    /// Runs `etcdctl` with this certificate, or without TLS if the name is empty.
    fn ctl(&self, certificate: &str, line: &str) -> Output {
        let mut command = Command::new(tool("etcd", "etcdctl"));
        command.args(["--endpoints", if certificate.is_empty() { &self.plain } else { &self.secure }]);
        if !certificate.is_empty() {
            command.args([
                "--cacert=ca.crt",
                &format!("--cert={certificate}.crt"),
                &format!("--key={certificate}.key"),
            ]);
        }
        output(command.args(line.split(' ')).current_dir(self.cluster.path("")))
    }

    fn migrate(&self, endpoint: &str, options: &str) -> Output {
        let files =
            if endpoint == self.plain { "" } else { "--etcd-ca=ca.crt --etcd-cert=client.crt --etcd-key=client.key" };
        output(migrate(&self.cluster, endpoint, &format!("{files} {options}")).current_dir(self.cluster.path("")))
    }

    async fn use_list(&mut self, name: &str) {
        let path = self.cluster.path(name);
        self.cluster.nodes[0].set("tls", "crl", path.to_str().unwrap());
        restart(&mut self.cluster).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs etcd, openssl: make test-all"]
async fn variables_listeners_and_a_revocation_list_carry_over_and_the_urls_outlast_a_restore() {
    let mut both = TwoListeners::start().await;
    let (secure, plain) = (both.secure.clone(), both.plain.clone());
    let errors = ["revoked certificates would work again", &format!("add {plain} to"), "--allow-unserved"];
    assert_says(&both.migrate(&secure, "--dry-run"), 8, &errors);
    let through_loopback = both.migrate(&plain, "--dry-run");
    assert_says(&through_loopback, 8, &["with its scheme in api.listeners_after_migration"]);
    assert!(!text(&through_loopback).contains("insecure_allow_plaintext"), "{}", text(&through_loopback));
    fs::write(both.cluster.path("other.env"), "PATH=/bin\n").unwrap();
    assert_says(&both.migrate(&secure, "--etcd-config other.env"), 8, &["not an exact source of etcd's settings"]);

    // This address is never served, because the migration is refused.
    let everywhere = plain.replace("http://127.0.0.1", "insecure-http://0.0.0.0");
    set_urls(&mut both.cluster.nodes[0], "listeners_after_migration", &[&everywhere]);
    both.use_list("outdated.pem").await;
    assert_says(&both.migrate(&plain, "--dry-run"), 8, &["that list is not in effect on n1", "without TLS at 0.0.0.0"]);
    set_urls(&mut both.cluster.nodes[0], "listeners_after_migration", &[&plain]);
    both.use_list("list.pem").await;
    assert_says(&both.migrate(&plain, "--dry-run"), 8, &["give --from-etcd an https:// endpoint"]);
    both.cluster.sh(
        "raftkv-cli member add absent --peer 127.0.0.1:9 --client 127.0.0.1:8 --learner --ca-dir out/ca --out absent",
    );
    assert_says(&both.migrate(&secure, "--dry-run"), 8, &["unknown whether that list is in effect on absent"]);
    both.cluster.sh("raftkv-cli member remove absent");
    fs::write(both.cluster.path("stop"), format!("kill -9 {}", both.etcd.id())).unwrap();
    let migrated = both.migrate(&secure, "--cut-over --stop-etcd=sh<stop");
    assert_says(&migrated, 0, &["every node has etcd's certificate revocation list"]);
    let access = |both: &TwoListeners| ["", "client", "revoked"].map(|name| both.ctl(name, "put k v").status.success());
    assert_eq!(access(&both), [true, true, false]);

    // The restored node has the same machine and settings, but another ID and other ports, like a replacement.
    both.cluster.sh("raftkv-cli snapshot save backup");
    both.cluster.nodes[0].stop();
    let old = both.cluster.nodes.remove(0).config.clone();
    let moved = format!("127.0.0.1:{}", free_port());
    both.cluster.sh(&format!("raftkv restore backup --dir new --ca-dir out/ca --node n1={moved}"));
    let mut node = TestNode::at("n1", both.cluster.path("new/n1"));
    for (key, path) in [("api_cert", "server.crt"), ("api_key", "server.key"), ("api_client_ca", "ca.crt")] {
        node.set("tls", key, both.cluster.path(path).to_str().unwrap());
    }
    node.set("api", "listen_after_migration", old.api.listen_after_migration.unwrap().to_string());
    node.start();
    eventually("the restored node", async || both.ctl("client", "get k").status.success().then_some(())).await;
    assert_says(&both.ctl("client", "member list"), 0, &[&secure]);
}
