//! Tests the alerts and the dashboard in `deploy/` with a real Prometheus that scrapes a real
//! cluster.
//!
//! `scripts/setup prometheus` downloads Prometheus.

use crate::common::{Cluster, RAFTKV, TestNode, eventually, stderr, tool};
use raft::Membership;
use raftkv::config::FILE_NAME;
use raftkv::ports::free_runs_of_three;
use rustix::process::{Pid, Signal, kill_process};
use serde_json::Value;
use std::fs;
use std::io::{Read, Write};
use std::net::{Ipv4Addr, TcpStream};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::Duration;
use storage::state::{Batch, Bootstrap, Engine, RocksOptions, StateStore, Table};
use tokio::task::JoinHandle;
use transport::proto::client as wire;
use transport::{Authority, Validity};

const RULES: &str = "deploy/prometheus/raftkv.rules.yml";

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
#[ignore = "needs prometheus, strace, mount: make test-all"]
async fn each_alert_fires_in_its_trouble() {
    let mut cluster = Cluster::provision(3);
    for node in &cluster.nodes {
        let path = node.folder.join(FILE_NAME);
        let text = fs::read_to_string(&path).unwrap().replacen("[cluster]\n", "[cluster]\nquota_mib = 128\n", 1);
        let text = text.replace("write_buffer_mib = 64", "write_buffer_mib = 4");
        let text = text.replace("log_retained_mib = 512", "log_retained_mib = 128");
        fs::write(path, text).unwrap();
    }
    let (small, others) = cluster.nodes.split_first_mut().unwrap();
    others.iter_mut().for_each(TestNode::start);
    issue_for_weeks(small, &cluster.folder.path().join("out/ca"));
    start_on_small_disk(small);
    cluster.agreed_leader().await;
    let prometheus = Prometheus::start(&cluster);
    let mut seen = Vec::new();
    let mut sees = async |alert: &'static str| {
        prometheus.sees(alert).await;
        seen.push(alert);
    };

    sees("RaftkvCertificateExpires").await;
    sees("RaftkvDiskNearlyFull").await;
    for _ in 0..8 {
        let transfer = cluster.cli(&["leader", "transfer"]);
        assert!(transfer.status.success(), "{}", stderr(&transfer));
    }
    sees("RaftkvLeaderChangesOften").await;

    // Do this before the load starts, because a node that is far behind receives a snapshot, which
    // replaces the changed state. The first node is not stopped, because its data disappears with
    // its small disk.
    let follower = if cluster.agreed_leader().await == 1 { 2 } else { 1 };
    cluster.settled().await;
    cluster.nodes[follower].stop();
    change_state(&cluster.nodes[follower]);
    cluster.nodes[follower].start();
    sees("RaftkvStatesDiffer").await;
    assert_eq!(cluster.nodes[follower].wait().code(), Some(9));
    let repair = Command::new(RAFTKV).args(["repair", "--dir"]).arg(&cluster.nodes[follower].folder).output().unwrap();
    assert!(repair.status.success(), "{}", stderr(&repair));
    cluster.nodes[follower].start();
    eventually("its vote", async || cluster.nodes[follower].status().await.filter(|it| it.standing == "voter")).await;

    // The disks of all nodes are slow.
    let slow = "fdatasync:delay_enter=600000";
    let injections = cluster.nodes.iter().map(|node| Injection::start(node, "raftkv-log", slow)).collect::<Vec<_>>();
    let load = Load::start(&cluster, 1, 1);
    sees("RaftkvSlowLogWrites").await;
    sees("RaftkvSlowCommits").await;
    drop((load, injections));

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
    let injection = Injection::start(&cluster.nodes[follower], "raftkv-log", "fdatasync:delay_enter=1000000000");
    let load = Load::start(&cluster, 8, 1);
    let commit = async || cluster.nodes[leader].status().await.map_or(0, |status| status.commit);
    // The alert needs 10,000 entries. Each step has its own deadline, so a slow machine gets there too.
    let first = commit().await;
    for entries in (500..=10_000).step_by(500) {
        eventually("more entries", async || (commit().await > first + entries).then_some(())).await;
    }
    sees("RaftkvMemberLagging").await;
    drop((load, injection));

    // RocksDB has no disk space for compactions, and the state grows to its quota. Only writes to
    // new files fail, because a failed write to the manifest would stop the node.
    let injection = Injection::start(&cluster.nodes[follower], "rocksdb:low", "openat:error=ENOSPC");
    let load = Load::start(&cluster, 4, 1 << 20);
    sees("RaftkvBackgroundErrors").await;
    drop(injection);
    sees("RaftkvQuotaNearlyFull").await;
    sees("RaftkvFull").await;
    drop(load);

    let leader = cluster.agreed_leader().await;
    let follower = (leader + 1) % 3;
    cluster.nodes[follower].kill();
    sees("RaftkvMemberUnreachable").await;
    let other = 3 - leader - follower;
    cluster.nodes[other].kill();
    sees("RaftkvNoLeader").await;

    let rules = read(RULES);
    let unseen = rules.lines().filter_map(|line| line.trim().strip_prefix("- alert: "));
    let unseen: Vec<&str> = unseen.filter(|alert| !seen.contains(alert)).collect();
    assert!(unseen.is_empty(), "never fired: {unseen:?}");
}

/// Gives a node an HTTPS certificate that expires in less than a month.
fn issue_for_weeks(node: &TestNode, authority: &Path) {
    let [certificate, key] = ["ca.crt", "ca.key"].map(|file| fs::read_to_string(authority.join(file)).unwrap());
    let validity = Validity::lasting(Duration::from_secs(20 * 86_400));
    let issued = Authority::load(&certificate, &key).unwrap().issue_https("127.0.0.1", validity).unwrap();
    fs::write(node.folder.join("api.crt"), issued.certificate_pem).unwrap();
    fs::write(node.folder.join("api.key"), issued.key_pem).unwrap();
}

/// Starts a node on a disk with less than a gigabyte.
fn start_on_small_disk(node: &mut TestNode) {
    fs::create_dir_all(node.data()).unwrap();
    let mut command = Command::new("unshare");
    command.args(["--mount", "sh", "-c", r#"mount -t tmpfs -o size=900m tmpfs "$0" && exec "$@""#]);
    command.arg(node.data()).arg(RAFTKV);
    node.start_with(command);
}

/// Injects delays or errors into the system calls of one thread of a node, until it is dropped.
struct Injection(Child);

impl Injection {
    fn start(node: &TestNode, thread: &str, injected: &str) -> Injection {
        let tasks = fs::read_dir(format!("/proc/{}/task", node.child.as_ref().unwrap().id())).unwrap();
        let mut tasks = tasks.map(|task| task.unwrap().path());
        let is_thread = |task: &PathBuf| fs::read_to_string(task.join("comm")).unwrap().trim() == thread;
        let task = tasks.find(is_thread).unwrap_or_else(|| panic!("there is no thread {thread}"));
        let mut strace = Command::new("strace");
        strace.arg("-p").arg(task.file_name().unwrap()).args(["-o", "/dev/null", "-e", &format!("inject={injected}")]);
        Injection(strace.stderr(Stdio::null()).spawn().expect("`scripts/setup strace` installs strace"))
    }
}

impl Drop for Injection {
    fn drop(&mut self) {
        let ended = self.0.try_wait().unwrap();
        assert!(ended.is_none(), "strace has ended ({ended:?}); it has to run as root");
        // On SIGTERM, strace detaches from the thread.
        kill_process(Pid::from_child(&self.0), Signal::TERM).unwrap();
        self.0.wait().unwrap();
    }
}

/// Clients that send requests continuously and ignore the responses, until this value is dropped.
struct Load(Vec<JoinHandle<()>>);

impl Load {
    fn start(cluster: &Cluster, clients: usize, bytes: usize) -> Load {
        let client = cluster.client();
        let write = move |number: usize| {
            let client = client.clone();
            tokio::spawn(async move {
                for turn in 0_u64.. {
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
            while connection.call_within(transport::Request::Get(get.clone()), crate::common::DEADLINE).await.is_ok() {}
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

/// A Prometheus server that scrapes the cluster once a second.
struct Prometheus {
    process: Child,
    port: u16,
}

impl Prometheus {
    fn start(cluster: &Cluster) -> Prometheus {
        // The documented configuration names the certificates in this directory.
        let folder = cluster.out().join("admin");
        let page = read("docs/metrics.md");
        let documented = page.split("```yaml\n").nth(1).unwrap().split("```").next().unwrap();
        let (before, targets) = documented.split_once("targets: [").unwrap();
        let (_, after) = targets.split_once(']').unwrap();
        let targets = cluster.nodes.iter().map(|node| format!("\"{}\"", node.config.node.listen_api.unwrap()));
        let targets = targets.collect::<Vec<_>>().join(", ");
        let fast = "global: { scrape_interval: 1s, evaluation_interval: 1s }";
        fs::write(folder.join("prometheus.yml"), format!("{fast}\n{before}targets: [{targets}]{after}")).unwrap();
        // Alerts that wait for minutes wait for a second here.
        let rules = read(RULES);
        let rules = rules.lines().map(|line| match line.split_once("for: ") {
            Some((indent, _)) if indent.trim().is_empty() => format!("{indent}for: 1s\n"),
            Some(_) | None => format!("{line}\n"),
        });
        fs::write(folder.join("raftkv.rules.yml"), rules.collect::<String>()).unwrap();
        let port = free_runs_of_three(1).unwrap()[0];
        let process = Command::new(tool("prometheus", "usr/bin/prometheus"))
            .current_dir(&folder)
            .args(["--config.file=prometheus.yml", "--storage.tsdb.path=prometheus"])
            .arg(format!("--web.listen-address=127.0.0.1:{port}"))
            .stdin(Stdio::null())
            .stdout(Stdio::null())
            .stderr(fs::File::create(folder.join("prometheus.log")).unwrap())
            .spawn()
            .unwrap();
        Prometheus { process, port }
    }

    /// Returns all expressions of the dashboard, and every metric in the alert expressions. The
    /// alert expressions themselves select nothing while the cluster is healthy.
    async fn expressions(&self) -> Vec<String> {
        let rules = eventually("the rules", async || self.ask("rules")).await;
        let rules = rules["groups"][0]["rules"].as_array().unwrap();
        let is_end = |c: char| !c.is_ascii_alphanumeric() && c != '_';
        let words = rules.iter().flat_map(|rule| rule["query"].as_str().unwrap().split(is_end));
        let mut expressions: Vec<String> =
            words.filter(|word| word.starts_with("raftkv_")).map(str::to_owned).collect();
        assert!(expressions.len() >= rules.len(), "{expressions:?}");
        let dashboard: Value = serde_json::from_str(&read("deploy/grafana/raftkv.json")).unwrap();
        for panel in dashboard["panels"].as_array().unwrap() {
            for target in panel["targets"].as_array().into_iter().flatten() {
                let expression = target["expr"].as_str().unwrap();
                let filled_in = [("$job", "raftkv"), ("$instance", ".*"), ("$__rate_interval", "1m")];
                expressions
                    .push(filled_in.iter().fold(expression.to_owned(), |text, (from, to)| text.replace(from, to)));
            }
        }
        expressions
    }

    async fn sees(&self, alert: &str) {
        let firing = format!("ALERTS{{alertname=\"{alert}\", alertstate=\"firing\"}}");
        eventually(alert, async || self.query(&firing).filter(|found| !found.is_empty())).await;
    }

    fn query(&self, expression: &str) -> Option<Vec<Value>> {
        let escaped: String = expression.bytes().map(|byte| format!("%{byte:02X}")).collect();
        let mut data = self.ask(&format!("query?query={escaped}"))?;
        serde_json::from_value(data["result"].take()).ok()
    }

    /// Queries Prometheus. Returns `None` while it is starting.
    fn ask(&self, what: &str) -> Option<Value> {
        let mut stream = TcpStream::connect((Ipv4Addr::LOCALHOST, self.port)).ok()?;
        write!(stream, "GET /api/v1/{what} HTTP/1.0\r\n\r\n").ok()?;
        let mut answer = String::new();
        stream.read_to_string(&mut answer).ok()?;
        let mut answer: Value = serde_json::from_str(answer.split_once("\r\n\r\n")?.1).ok()?;
        assert_eq!(answer["status"], "success", "{what}: {answer}");
        Some(answer["data"].take())
    }
}

impl Drop for Prometheus {
    fn drop(&mut self) {
        let _ = self.process.kill();
        let _ = self.process.wait();
    }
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

fn path(file: &str) -> String {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("..").join(file).display().to_string()
}

fn read(file: &str) -> String {
    fs::read_to_string(path(file)).unwrap()
}
