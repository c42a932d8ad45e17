//! Tests the alerts and the dashboard in `deploy/` with a real Prometheus that scrapes a real
//! cluster.
//!
//! `scripts/setup prometheus` downloads Prometheus.

use crate::common::bed::{Bed, LOG_THREADS};
use crate::common::https::{http2, url};
use crate::common::prometheus::{Prometheus, RULES, path, read};
use crate::common::{Cluster, RAFTKV, TestNode, eventually, stderr, tool};
use axum::body::Body;
use futures_util::future::join_all;
use pki::{Authority, Validity};
use protocol::formats::unix_milliseconds;
use protocol::proto::client as wire;
use protocol::proto::operations::Empty;
use protocol::proto::operations::request::Kind;
use raft::Membership;
use raftkv::config::FILE_NAME;
use rustix::io::Errno;
use serde_json::json;
use std::fs;
use std::path::Path;
use std::process::Command;
use std::time::{Duration, SystemTime};
use storage::state::{Batch, Bootstrap, Engine, RocksOptions, StateStore, Table};
use tokio::task::JoinHandle;
use transport::after;

#[test]
#[ignore = "needs prometheus: make test-all"]
fn alerts_fire_when_they_should_and_not_before() {
    let tests = path("deploy/prometheus/raftkv.rules.test.yml");
    let tested = Command::new(tool("prometheus", "usr/bin/promtool")).args(["test", "rules", &tests]).output().unwrap();
    assert!(tested.status.success(), "{}{}", String::from_utf8_lossy(&tested.stdout), stderr(&tested));
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs prometheus: make test-all"]
async fn alerts_and_dashboard_find_their_metrics() {
    let cluster = Cluster::start(3).await;
    let prometheus = Prometheus::start(&cluster);
    for expression in &prometheus.expressions().await {
        eventually(expression, async || prometheus.query(expression).filter(|values| !values.is_empty())).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs prometheus, testbed: make test-all"]
async fn each_alert_fires_in_its_trouble() {
    // Disks of this size are nearly full from the start.
    let Some(bed) = Bed::enter_with(&["-disk-mib=900", "-calls=sync,open"]) else { return };
    let mut cluster = bed.provision(3);
    for node in &cluster.nodes {
        let path = node.folder.join(FILE_NAME);
        let text = fs::read_to_string(&path).unwrap().replacen("[cluster]\n", "[cluster]\nquota_mib = 128\n", 1);
        let text = text.replace("[storage]\n", "[storage]\nwrite_buffer_mib = 4\n");
        let text = text.replace("log_retained_mib = 512", "log_retained_mib = 128");
        fs::write(path, text).unwrap();
    }
    fs::write(cluster.nodes[1].data().join("last-backup"), "1000000000\n").unwrap();
    issue_for_weeks(&cluster.nodes[0], &cluster.path("out/ca"));
    cluster.nodes.iter_mut().for_each(TestNode::start);
    cluster.agreed_leader().await;
    let prometheus = Prometheus::start(&cluster);
    // `health::resources` fills a disk.
    let mut seen = vec!["RaftkvDiskLow"];
    let mut sees = async |alert: &'static str| {
        prometheus.sees(alert).await;
        seen.push(alert);
    };

    sees("RaftkvCertificateExpires").await;
    sees("RaftkvDiskNearlyFull").await;
    sees("RaftkvBackupOld").await;
    report_changes_stored(&cluster, SystemTime::now() - Duration::from_secs(3600)).await;
    sees("RaftkvBackupLagging").await;
    let identity = cluster.nodes[0].data().join("IDENTITY");
    std::fs::rename(&identity, identity.with_extension("moved")).unwrap();
    sees("RaftkvNeedsAttention").await;
    std::fs::rename(identity.with_extension("moved"), &identity).unwrap();
    let mut connection = http2(&cluster, &cluster.nodes[0]).await;
    let events = || hyper::Request::get(url(&cluster.nodes[0], "/raft/events")).body(Body::empty()).unwrap();
    let streams = join_all((0..256).map(|_| connection.send_request(events()))).await;
    sees("RaftkvNearLimit").await;
    eventually("the holder", async || prometheus.alerts().filter(|text| text.contains("is admin at 10.0.0.254"))).await;
    drop((streams, connection));
    for _ in 0..8 {
        let transfer = cluster.cli(&["leader", "transfer"]);
        assert!(transfer.status.success(), "{}", stderr(&transfer));
    }
    sees("RaftkvLeaderChangesOften").await;

    // Do this before the load starts, because a node that is far behind receives a snapshot, which
    // replaces the changed state.
    let follower = (cluster.agreed_leader().await + 1) % 3;
    cluster.settled().await;
    cluster.nodes[follower].stop();
    change_state(&cluster.nodes[follower]);
    cluster.nodes[follower].start();
    sees("RaftkvStatesDiffer").await;
    assert_eq!(cluster.nodes[follower].wait().code(), Some(9));
    let mut repair = cluster.nodes[follower].machine().command(RAFTKV);
    let repair = repair.args(["repair", "--dir"]).arg(&cluster.nodes[follower].folder).output().unwrap();
    assert!(repair.status.success(), "{}", stderr(&repair));
    cluster.nodes[follower].start();
    eventually("its vote", async || cluster.nodes[follower].status().await.filter(|it| it.standing == "voter")).await;

    // The disks of all nodes are slow.
    let slow = Duration::from_millis(600);
    let faults = cluster.nodes.iter().map(|node| node.machine().slow_down_log(slow)).collect::<Vec<_>>();
    let load = Load::start(&cluster, 1, 1);
    sees("RaftkvSlowLogWrites").await;
    sees("RaftkvSlowCommits").await;
    drop((load, faults));

    // No node hears from the leader, so its state becomes too stale for reads. Writes would count
    // only if they arrived before it steps down.
    let leader = cluster.agreed_leader().await;
    let followers = [(leader + 1) % 3, (leader + 2) % 3];
    for follower in followers {
        cluster.nodes[follower].pause().await;
    }
    let load = Load::of_fresh_reads(cluster.connection(leader).await);
    sees("RaftkvRequestErrors").await;
    drop(load);
    followers.iter().for_each(|follower| cluster.nodes[*follower].resume());

    // One disk stalls. With more clients, each log entry would contain many writes.
    let leader = cluster.agreed_leader().await;
    let follower = (leader + 1) % 3;
    let fault = cluster.nodes[follower].machine().hang_syncs(LOG_THREADS);
    let load = Load::start(&cluster, 8, 1);
    let commit = async || cluster.nodes[leader].status().await.map_or(0, |status| status.commit);
    // The alert needs 10,000 entries. Each step has its own deadline, so a slow machine gets there too.
    let first = commit().await;
    for entries in (500..=10_000).step_by(500) {
        eventually("more entries", async || (commit().await > first + entries).then_some(())).await;
    }
    sees("RaftkvMemberLagging").await;
    drop((load, fault));

    // RocksDB has no disk space for one compaction, and the state grows to its quota. The node would
    // stop after a failed write to the manifest, and can stop if compactions keep failing. The
    // first three calls of `openat` fail, because a compaction opens the directory before and after
    // it creates its file, and ignores errors from those two calls.
    let no_space = json!({"call": "open", "thread": "^rocksdb:low$", "errno": Errno::NOSPC.raw_os_error(), "times": 3});
    let fault = cluster.nodes[follower].machine().disk_fault(&no_space);
    let load = Load::start(&cluster, 4, 1 << 20);
    sees("RaftkvBackgroundErrors").await;
    drop(fault);
    sees("RaftkvQuotaNearlyFull").await;
    sees("RaftkvFull").await;
    sees("RaftkvClusterFailed").await;
    drop(load);

    let leader = cluster.agreed_leader().await;
    let follower = (leader + 1) % 3;
    cluster.nodes[follower].kill();
    sees("RaftkvMemberUnreachable").await;
    sees("RaftkvClusterDegraded").await;
    let other = 3 - leader - follower;
    cluster.nodes[other].kill();
    sees("RaftkvNoLeader").await;

    let rules = read(RULES);
    let unseen = rules.lines().filter_map(|line| line.trim().strip_prefix("- alert: "));
    let unseen: Vec<&str> = unseen.filter(|alert| !seen.contains(alert)).collect();
    assert!(unseen.is_empty(), "never fired: {unseen:?}");
}

/// Reports what a continuous backup would report after it has stored the changes up to this time.
async fn report_changes_stored(cluster: &Cluster, through: SystemTime) {
    let client = cluster.client();
    let endpoints = client.configured_endpoints();
    client.operate::<Empty>(&endpoints[0], Kind::ChangesStored(unix_milliseconds(through))).await.unwrap();
}

/// Gives a node an HTTPS certificate that expires in less than a month.
fn issue_for_weeks(node: &TestNode, authority: &Path) {
    let [certificate, key] = ["ca.crt", "ca.key"].map(|file| fs::read_to_string(authority.join(file)).unwrap());
    let validity = Validity::lasting(Duration::from_secs(20 * 86_400));
    let host = node.machine().address().to_string();
    let issued = Authority::load(&certificate, &key).unwrap().issue_https(&host, validity).unwrap();
    fs::write(node.folder.join("api.crt"), issued.certificate_pem).unwrap();
    fs::write(node.folder.join("api.key"), issued.key_pem).unwrap();
}

/// Clients that send requests continuously and ignore the responses, until this value is dropped.
struct Load(Vec<JoinHandle<()>>);

impl Load {
    fn start(cluster: &Cluster, clients: usize, bytes: usize) -> Load {
        let client = cluster.client();
        let write = move |number: usize| {
            let client = client.clone();
            tokio::spawn(async move {
                for turn in 0..u64::MAX {
                    // The value does not compress.
                    let mut value = vec![0; bytes];
                    rand::fill(&mut value[..]);
                    let _answer = client.put((format!("load/{number}/{turn}"), value)).await;
                }
            })
        };
        Load((0..clients).map(write).collect())
    }

    fn of_fresh_reads(connection: transport::ClientConnection) -> Load {
        let level = wire::ReadLevel::Stale.into();
        let get = wire::GetRequest { key: "key".into(), level, age_ms_max: Some(500), ..wire::GetRequest::default() };
        Load(vec![tokio::spawn(async move {
            while connection
                .call(protocol::Request::Get(get.clone()), None, after(crate::common::DEADLINE))
                .await
                .is_ok()
            {}
        })])
    }
}

impl Drop for Load {
    fn drop(&mut self) {
        self.0.iter().for_each(JoinHandle::abort);
    }
}

/// Changes the hash of a stopped node's state, as if it had applied something else.
fn change_state(node: &TestNode) {
    let bootstrap = Bootstrap { cluster: node.config.cluster.id.clone(), membership: Membership::default() };
    let (_, machine) = StateStore::open(&node.data().join("state"), RocksOptions::default(), &bootstrap).unwrap();
    let reader = machine.reader();
    let mut progress = reader.engine().load(Table::Meta, b"progress").unwrap().unwrap().to_vec();
    *progress.last_mut().unwrap() ^= 1;
    let mut batch = reader.engine().batch(progress.len());
    batch.put(Table::Meta, b"progress", &progress);
    reader.engine().write(batch).unwrap();
    reader.engine().flush(true).unwrap();
}

#[test]
fn alerts_name_the_next_step() {
    let rules = read(RULES);
    let alerts: Vec<&str> = rules.split("- alert: ").skip(1).collect();
    assert!(!alerts.is_empty());
    for alert in alerts {
        let text = alert.split_whitespace().collect::<Vec<_>>().join(" ");
        let reference = text.split_once("See \"").and_then(|(_, rest)| rest.split_once("\" in docs/operations/"));
        let (section, rest) = reference.unwrap_or_else(|| panic!("no section of the manual in: {text}"));
        let (page, _) = rest.split_once(".md.").unwrap_or_else(|| panic!("no page of the manual in: {text}"));
        let manual = read(&format!("docs/operations/{page}.md"));
        assert!(manual.lines().any(|line| line.trim_start_matches('#') == format!(" {section}")), "{section}: {text}");
    }
}
