//! Tests `raftkv run`, settings from the environment, and further names in the HTTPS certificate.

use crate::common::shell::join_address;
use crate::common::{Cluster, RAFTKV, TestNode, eventually, stderr};
use pki::{Certificate, Holder};
use raftkv::launch::ports::free_runs_of_three;
use std::fs::{self, File};
use std::process::Command;

fn api_hosts(node: &TestNode) -> Vec<String> {
    match Certificate::first(&fs::read_to_string(node.folder.join("api.crt")).unwrap()).unwrap().holder() {
        Some(Holder::Https(hosts)) => hosts,
        other => panic!("{other:?}"),
    }
}

/// Starts `raftkv run`, and waits until `raftkv probe` succeeds.
async fn run(cluster: &mut Cluster, port: u16) {
    let (out, log) = (cluster.out(), File::create(cluster.folder.path().join("run.log")).unwrap());
    let mut command = Command::new(RAFTKV);
    // An empty variable counts as not set.
    command.env("RAFTKV_CLUSTER_ID", "");
    let child = command.args(["run", "--node", &format!("n1=127.0.0.1:{port}"), "--dir"]).arg(&out).stderr(log).spawn();
    eventually("a healthy node", async || probe(port).success().then_some(())).await;
    let mut node = TestNode::at("n1", out.join("n1"));
    node.child = Some(child.unwrap().into());
    cluster.nodes = vec![node];
}

fn probe(port: u16) -> std::process::ExitStatus {
    let address = format!("127.0.0.1:{}", port + 2);
    Command::new(RAFTKV).arg("probe").env("RAFTKV_NODE_LISTEN_HTTP", address).output().unwrap().status
}

#[tokio::test(flavor = "multi_thread")]
async fn one_command_starts_a_node_that_keeps_its_data_and_grows_to_three() {
    let mut cluster = Cluster { nodes: Vec::new(), folder: tempfile::tempdir().unwrap() };
    let port = free_runs_of_three(1).unwrap()[0];
    run(&mut cluster, port).await;
    assert!(fs::read_to_string(cluster.folder.path().join("run.log")).unwrap().contains("admin/env && raftkv-cli"));
    cluster.sh(&format!("raftkv probe --address 127.0.0.1:{}", port + 2));
    cluster.run("put key value");
    cluster.nodes[0].kill();
    assert_eq!(probe(port).code(), Some(1));
    run(&mut cluster, port).await;

    for name in ["n2", "n3"] {
        let added = cluster.run(&format!("member add {name} --token -o json"));
        let added: serde_json::Value = serde_json::from_str(added.lines().last().unwrap()).unwrap();
        let (folder, mut join) = (cluster.folder.path().join(name), Command::new(RAFTKV));
        join.args(["join", "--no-start", "--api-name", "kv.example", added["token"].as_str().unwrap(), "--dir"]);
        let joined = join.arg(&folder).args(join_address().split(' ')).output().unwrap();
        assert!(joined.status.success(), "{}", stderr(&joined));
        let mut node = TestNode::at(name, folder);
        node.start();
        // Until the change is complete, the old voters need a quorum of their own.
        eventually("a vote", async || {
            node.status()
                .await
                .filter(|status| status.voters.contains(&status.node) && status.voters_outgoing.is_empty())
        })
        .await;
        eventually("the further name", async || api_hosts(&node).contains(&"kv.example".into()).then_some(())).await;
        cluster.nodes.push(node);
    }
    let config = cluster.nodes[0].folder.join("raftkv.toml");
    let is_recorded = async || fs::read_to_string(&config).unwrap().contains("joining = true").then_some(());
    eventually("the record of the growth", is_recorded).await;
    let env = cluster.out().join("admin/env");
    let last = cluster.nodes[2].client_address();
    eventually("the endpoints", async || fs::read_to_string(&env).unwrap().contains(last).then_some(())).await;
    cluster.nodes[0].kill();
    assert_eq!(cluster.sh(&format!(". {}; raftkv-cli get key --timeout 30s", env.display())), "value");

    // The others repair the first node, although its configuration lists no peers.
    fs::remove_dir_all(cluster.nodes[0].data()).unwrap();
    fs::create_dir(cluster.nodes[0].data()).unwrap();
    let joined = cluster.nodes.split_off(1);
    run(&mut cluster, port).await;
    cluster.nodes.extend(joined);
    cluster.until("raftkv-cli health --strict").await;
    assert_eq!(cluster.sh(&format!("raftkv-cli get key --level stale --endpoints 127.0.0.1:{port}")), "value");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_that_is_alone_again_does_not_claim_to_have_peers() {
    let mut cluster = Cluster { nodes: Vec::new(), folder: tempfile::tempdir().unwrap() };
    run(&mut cluster, free_runs_of_three(1).unwrap()[0]).await;
    let config = cluster.nodes[0].folder.join("raftkv.toml");
    let original = fs::read_to_string(&config).unwrap();
    let is_original = || fs::read_to_string(&config).unwrap() == original;
    cluster.grow("n2").await;
    eventually("the record of the growth", async || (!is_original()).then_some(())).await;
    cluster.until("raftkv-cli member remove n2").await;
    eventually("the original file", async || is_original().then_some(())).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn init_can_choose_the_unanimous_bootstrap() {
    let mut cluster = Cluster::provision_with(3, &["--bootstrap", "unanimous"]);
    assert!(cluster.nodes.iter().all(|node| !node.data().join("FIRST_START").exists()));
    cluster.nodes[..2].iter_mut().for_each(TestNode::start);
    cluster.until("{ raftkv-cli status --timeout 2s 2>&1 || true; } | grep 'start the other voters'").await;
    cluster.nodes[2].start();
    cluster.until("raftkv-cli health --strict").await;

    let mut single = Cluster::provision_with(1, &["--bootstrap", "unanimous"]);
    single.start_all().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn further_names_come_from_init_and_the_environment_and_survive_a_renewal() {
    let mut cluster = Cluster::provision_with(1, &["--api-name", "*.kv.example", "--endpoints", "lb.example:443"]);
    let has = |node: &TestNode, names: &[&str]| names.iter().all(|name| api_hosts(node).contains(&(*name).to_owned()));
    assert!(has(&cluster.nodes[0], &["*.kv.example", "lb.example"]));
    assert!(
        fs::read_to_string(cluster.out().join("admin/env")).unwrap().contains("RAFTKV_ENDPOINTS=\"lb.example:443\"")
    );

    let mut command = Command::new(RAFTKV);
    command.env("RAFTKV_API_NAMES", "Late.Example.,[fd00::0001]");
    cluster.nodes[0].start_with(command);
    let all = ["*.kv.example", "lb.example", "Late.Example", "fd00::1", "127.0.0.1"];
    eventually("the new names", async || has(&cluster.nodes[0], &all).then_some(())).await;
    cluster.run(&format!("cert renew --ca {}", cluster.out().join("ca").display()));
    assert!(has(&cluster.nodes[0], &all));
}

#[test]
fn a_wrong_variable_is_named_before_the_node_starts() {
    let cluster = Cluster::provision(1);
    for (name, value) in [("RAFTKV_STORAGE_CACHE_MIB", "64"), ("RAFTKV_RESOURCES_MEMORY_MIB", "1")] {
        let started =
            Command::new(RAFTKV).env(name, value).args(["start", "--dir"]).arg(&cluster.nodes[0].folder).output();
        let started = started.unwrap();
        assert!(started.status.code() == Some(2) && stderr(&started).contains(name), "{}", stderr(&started));
    }
}
