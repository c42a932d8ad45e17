//! Tests `restore --ca-dir`.

use crate::common::shell::node_options;
use crate::common::{Cluster, DEADLINE, TestNode, eventually};
use protocol::{Request, Response};
use transport::{ClientConnection, ConnectOptions, after};

impl Cluster {
    /// Replaces the nodes with those of a restore of the file `b`. Clients keep their files.
    async fn restore_with_old_ca(&mut self, dir: &str, nodes: &str) {
        self.nodes.clear();
        self.says(&format!("raftkv restore b --ca-dir out/ca --dir {dir} {nodes}"), 0, "clients keep their files");
        let names = (1..=nodes.matches("--node").count()).map(|number| format!("n{number}"));
        self.nodes = names.map(|name| TestNode::at(&name, self.path(dir).join(&name))).collect();
        self.start_all().await;
    }

    fn same_addresses(&self) -> String {
        self.nodes.iter().map(|it| format!("--node {}={} ", it.name, it.client_address())).collect::<Vec<_>>().concat()
    }

    /// Checks that the first node accepts the certificate of the node in `dir` on neither port.
    async fn assert_refuses(&self, dir: &str) {
        let credentials = raftkv::credentials_of(&TestNode::at("old", self.path(dir)).config).unwrap();
        let member = self.nodes[0].config.own_member();
        let refusal = ClientConnection::connect(
            &member.peer,
            &credentials,
            ConnectOptions { port: transport::Protocol::Peer, ..DEADLINE.into() },
        )
        .await
        .err()
        .unwrap();
        assert!(refusal.to_string().contains("not a member"), "{refusal}");
        let (connection, _) = ClientConnection::connect(&member.client, &credentials, DEADLINE).await.unwrap();
        let get = protocol::proto::client::GetRequest { key: "color".into(), ..Default::default() };
        let response = connection.call(Request::Get(get), None, after(DEADLINE)).await;
        assert!(
            !matches!(response, Ok(Response::Get(_))) && format!("{response:?}").contains("removed"),
            "{response:?}"
        );
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow: make test-all"]
async fn clients_keep_their_files_and_old_members_are_refused() {
    let mut cluster = Cluster::start(3).await;
    cluster.sh("raftkv-cli auth enable --become-root; raftkv-cli user add ann --role root
                raftkv-cli user certificate ann --ca-dir out/ca --out ann
                raftkv-cli put color green; raftkv-cli snapshot save b");
    let client = cluster.client();
    let lost = client.put(("color", "lost")).await.unwrap().revision;
    let (name, addresses) = (cluster.nodes[0].config.cluster.id.clone(), cluster.same_addresses());
    cluster.says(&format!("raftkv restore b --ca-dir out/ca --dir new {}", node_options(1)), 8, "still running (n");
    assert!(!cluster.path("new").exists());

    cluster.restore_with_old_ca("new", &addresses).await;
    assert_eq!(cluster.nodes[0].config.cluster.id, name);
    assert_eq!(cluster.sh("raftkv-cli get color --cert ann/client.crt --key ann/client.key"), "green");
    let revision = eventually("the running client", async || client.put(("color", "blue")).await.ok()).await.revision;
    assert!(revision > lost);
    cluster.assert_refuses("out/n2").await;

    // An old member comes back at the address of a new member.
    cluster.nodes[2].kill();
    let mut old = TestNode::at("n3", cluster.path("out/n3"));
    old.set("resources", "disk_reserve_mib", 1 << 24);
    old.start();
    cluster.nodes[0].logs("node 3 is not a member").await;
    let is_reported = async || {
        let asked = axum::http::Request::get("/raft/health").body(axum::body::Body::empty()).unwrap();
        let verdict = crate::common::https::request(&cluster, &cluster.nodes[0], asked).await.json();
        verdict["problems"].to_string().contains("node 3 responds at").then_some(())
    };
    eventually("the old member in the verdict", is_reported).await;
    cluster.sh(&format!("raftkv-cli put color white --endpoints {}", cluster.nodes[0].client_address()));
    let status = eventually("its status", || old.status()).await;
    assert!(status.leader.is_none() && status.revision <= lost, "{status:?}");
    drop(old);
    cluster.nodes[2].start();
    cluster.agreed_leader().await;

    cluster.grow("n4").await;
    cluster.assert_refuses("out/n2").await;
    // The backup knows nothing of the first restore.
    cluster.restore_with_old_ca("newer", &node_options(1)).await;
    cluster.assert_refuses("new/n1").await;
    cluster.assert_refuses("out/n4").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_ca_that_cannot_sign_for_the_cluster_is_refused() {
    let mut cluster = Cluster::start(1).await;
    cluster.sh("raftkv-cli snapshot save b; raftkv init --dir other --node n1=127.0.0.1
                mkdir issuer; cp out/n1/issuer.crt issuer/ca.crt; cp out/n1/issuer.key issuer/ca.key");
    cluster.nodes[0].kill();
    for (options, words) in [
        ("other/ca", "but the backup is from cluster"),
        ("issuer", "issuer of a node"),
        ("out/admin", "ca.key"),
        ("out/ca --cluster new", "cannot be used with"),
        ("out/ca --algorithm ml-dsa-65", "cannot be used with"),
    ] {
        cluster.says(&format!("raftkv restore b --dir new {} --ca-dir {options}", node_options(1)), 2, words);
        assert!(!cluster.path("new").exists());
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_ca_rotation_and_the_audit_log_continue() {
    let mut cluster = Cluster::start_open(1).await;
    cluster.sh("raftkv-cli audit enable; raftkv-cli put color green --receipt green; raftkv-cli snapshot save b
                raftkv-cli user certificate before --ca-dir out/ca --out before
                raftkv-cli cert rotate-ca --ca out/ca
                raftkv-cli user certificate during --ca-dir out/ca --out during");
    cluster.restore_with_old_ca("new", &node_options(1)).await;
    let get =
        |user| format!("raftkv-cli get color --ca {user}/ca.crt --cert {user}/client.crt --key {user}/client.key");
    assert_eq!([get("before"), get("during"), get("new/admin")].map(|get| cluster.sh(&get)), ["green"; 3]);
    cluster.sh(&format!("raftkv-cli cert rotate-ca --ca new/ca --finish; {}", get("during")));
    cluster.sh("raftkv-cli audit enable; raftkv-cli put color blue --receipt blue; raftkv-cli receipt keys > keys
                raftkv-cli audit --trust keys --receipt blue");
}
