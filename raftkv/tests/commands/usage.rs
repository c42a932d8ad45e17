//! Tests the server's command line: a usage error is reported once, and the server exits with code
//! 2.

use crate::common::{Cluster, RAFTKV, stderr};
use raftkv::launch::ports::free_runs_of_three;
use raftkv::provision::{ClusterSettings, NodeSpec, provision, random_cluster_id};
use std::process::{Command, Output};
use std::time::{Duration, Instant, SystemTime};

const HOUR: Duration = Duration::from_secs(3600);

fn raftkv(arguments: &[&str]) -> Output {
    Command::new(RAFTKV).args(arguments).output().unwrap()
}

#[track_caller]
fn refused(output: &Output, code: i32, words: &[&str]) {
    let text = stderr(output);
    assert_eq!(output.status.code(), Some(code), "{text}");
    for word in words {
        assert!(text.contains(word), "{word:?} is missing in {text}");
    }
    assert!(!text.contains("exit status"), "{text}");
}

#[test]
fn a_configuration_that_cannot_be_used_ends_with_two() {
    let folder = tempfile::tempdir().unwrap();
    let path = folder.path().to_str().unwrap();
    refused(&raftkv(&["start", "--dir", path]), 2, &["raftkv.toml", "raftkv init"]);
    std::fs::write(folder.path().join("raftkv.toml"), "[cluster]\nidd = \"x\"\n").unwrap();
    refused(&raftkv(&["start", "--dir", path]), 2, &["idd", "line 2"]);
    std::fs::write(folder.path().join("raftkv.toml"), b"\xff\xfe").unwrap();
    refused(&raftkv(&["start", "--dir", path]), 2, &["raftkv.toml"]);
    refused(&raftkv(&["start"]), 2, &["--dir"]);
    refused(&raftkv(&["inspect", "wal", "--dir", "/nonexistent"]), 2, &["neither a log nor a state"]);
}

#[test]
fn provisioning_refuses_what_would_not_work() {
    let folder = tempfile::tempdir().unwrap();
    let out = folder.path().join("out");
    let path = out.to_str().unwrap();
    let init = |more: &[&str]| raftkv(&[&["init", "--dir", path, "--node", "n1=127.0.0.1:20000"], more].concat());
    refused(&init(&["--value-bytes-max", "0"]), 2, &["value_bytes_max"]);
    refused(&init(&["--node", "n1=127.0.0.1:20010"]), 2, &["n1"]);
    refused(&init(&["--cluster", "Not A Name"]), 2, &["Not A Name"]);
    refused(&init(&["--node", "2=127.0.0.1:20010"]), 2, &["`2`", "digits alone"]);
    refused(&init(&["--node", "n2=0.0.0.0:20010"]), 2, &["0.0.0.0:20010", "127.0.0.1:20010"]);
    assert!(init(&[]).status.success());
    refused(&init(&[]), 2, &["not empty"]);
}

/// On the same machine, a node can be reached at 0.0.0.0. So a single-node cluster may already have
/// run with this address, and must still start.
#[tokio::test(flavor = "multi_thread")]
async fn an_address_that_nobody_can_dial_stops_a_node_only_before_its_first_start() {
    let mut cluster = Cluster::provision(1);
    let folder = cluster.nodes[0].folder.clone();
    let path = folder.join("raftkv.toml");
    let good = std::fs::read_to_string(&path).unwrap();
    let bad = good.replace("\nclient = \"127.0.0.1", "\nclient = \"0.0.0.0");
    assert_ne!(bad, good);
    std::fs::write(&path, &bad).unwrap();
    refused(&raftkv(&["start", "--dir", folder.to_str().unwrap()]), 2, &["cluster.members", "0.0.0.0", "127.0.0.1"]);
    std::fs::write(&path, &good).unwrap();
    cluster.start_all().await;
    assert!(cluster.nodes[0].stop().success());
    std::fs::write(&path, &bad).unwrap();
    cluster.start_all().await;
    cluster.nodes[0].logs("other machines cannot connect to").await;
}

#[test]
#[ignore = "needs mount: make test-all"]
fn a_cluster_is_provisioned_in_the_root_of_a_new_file_system() {
    let folder = tempfile::tempdir().unwrap();
    std::fs::create_dir(folder.path().join("lost+found")).unwrap();
    let mut mounted = crate::common::with_mount(folder.path());
    mounted.args([RAFTKV, "init", "--node", "n1=127.0.0.1:20000", "--dir"]).arg(folder.path());
    let output = mounted.output().unwrap();
    assert!(output.status.success(), "{}", stderr(&output));
    let names = std::fs::read_dir(folder.path()).unwrap().map(|entry| entry.unwrap().file_name());
    assert_eq!(
        names.collect::<std::collections::BTreeSet<_>>(),
        ["admin", "ca", "lost+found", "n1"].map(Into::into).into()
    );
    assert!(folder.path().join("n1/raftkv.toml").exists());
}

#[test]
fn a_demo_does_not_run_another_cluster_than_the_one_asked_for() {
    let folder = tempfile::tempdir().unwrap();
    let path = folder.path().join("demo");
    let path = path.to_str().unwrap();
    let nodes = ["--node", "n1=127.0.0.1:20000", "--node", "n2=127.0.0.1:20010"];
    assert!(raftkv(&[&["init", "--dir", path], &nodes[..]].concat()).status.success());
    let demo = |more: &[&str]| raftkv(&[&["demo", "--dir", path], more].concat());
    refused(&demo(&["--nodes", "5"]), 2, &["2 nodes", "--nodes", "--dir"]);
    refused(&demo(&["--nodes", "2", "--base-port", "7420"]), 2, &["20000", "--base-port", "--dir"]);
}

#[test]
fn a_demo_whose_ports_are_taken_leaves_no_cluster_behind_that_has_them() {
    let folder = tempfile::tempdir().unwrap();
    let path = folder.path().join("demo");
    let port = free_runs_of_three(1).unwrap()[0];
    let _taken = std::net::UdpSocket::bind(("127.0.0.1", port + 1)).unwrap();
    let demo = ["demo", "--nodes", "1", "--dir", path.to_str().unwrap(), "--base-port", &port.to_string()];
    refused(&raftkv(&demo), 1, &[&port.to_string(), "--base-port", "0"]);
    assert!(!path.exists());
}

#[test]
fn a_port_that_is_taken_is_named_once_with_the_cause() {
    let cluster = Cluster::provision(1);
    let address = cluster.nodes[0].config.listen_client();
    let _taken = std::net::UdpSocket::bind(address).unwrap();
    let output = raftkv(&["start", "--dir", cluster.nodes[0].folder.to_str().unwrap()]);
    refused(&output, 1, &[&address.to_string(), "node.listen_client"]);
    let text = stderr(&output);
    assert_eq!(text.matches("another process").count(), 1, "{text}");
    assert_eq!(text.matches("cannot listen").count(), 1, "{text}");
}

#[test]
fn a_certificate_that_cannot_be_used_ends_with_seven() {
    let cluster = Cluster::provision(2);
    let [one, two] = [&cluster.nodes[0].folder, &cluster.nodes[1].folder];
    for file in ["node.crt", "node.key"] {
        std::fs::copy(two.join(file), one.join(file)).unwrap();
    }
    let output = raftkv(&["start", "--dir", one.to_str().unwrap()]);
    refused(&output, 7, &["node.crt", "node/2", "node/1"]);
    std::fs::remove_file(one.join("node.key")).unwrap();
    refused(&raftkv(&["start", "--dir", one.to_str().unwrap()]), 7, &["node.key"]);
}

/// Issues a new certificate for the node, valid for one hour from this time on. Certificate and key
/// are in one file, which is replaced as a whole.
fn certify(cluster: &Cluster, from: SystemTime) {
    let read = |name: &str| std::fs::read_to_string(cluster.out().join("ca").join(name)).unwrap();
    let authority = pki::Authority::load(&read("ca.crt"), &read("ca.key")).unwrap();
    let validity = pki::Validity { from, until: from + HOUR };
    let issued = authority.issue_node(raft::NodeId(1), validity).unwrap();
    let folder = &cluster.nodes[0].folder;
    std::fs::write(folder.join("node.new"), issued.certificate_pem + &issued.key_pem).unwrap();
    std::fs::rename(folder.join("node.new"), folder.join("node.pem")).unwrap();
}

/// Receives the messages that a node sends to the service manager.
struct Notified(std::os::unix::net::UnixDatagram);

impl Notified {
    /// Waits for a message that contains all of these strings.
    fn wait_for(&self, words: &[&str]) {
        let mut said = Vec::new();
        let deadline = Instant::now() + crate::common::DEADLINE;
        while Instant::now() < deadline {
            let mut message = [0; 1024];
            let Ok(length) = self.0.recv(&mut message) else { continue };
            let text = String::from_utf8_lossy(&message[..length]).into_owned();
            if words.iter().all(|word| text.contains(word)) {
                return;
            }
            said.push(text);
        }
        panic!("{words:?} are not among {said:?}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_clock_that_is_behind_is_waited_for() {
    let mut cluster = Cluster::provision(1);
    let folder = cluster.nodes[0].folder.clone();
    let config = std::fs::read_to_string(folder.join("raftkv.toml")).unwrap();
    let config = config.replace("node.crt", "node.pem").replace("node.key", "node.pem");
    std::fs::write(folder.join("raftkv.toml"), config).unwrap();
    let socket = std::os::unix::net::UnixDatagram::bind(folder.join("notify")).unwrap();
    socket.set_read_timeout(Some(Duration::from_secs(1))).unwrap();
    let notified = Notified(socket);
    let notifying = || {
        let mut command = Command::new(RAFTKV);
        command.env("NOTIFY_SOCKET", folder.join("notify"));
        command
    };

    // A certificate that becomes valid tomorrow has the same effect as a clock that is a day late.
    certify(&cluster, SystemTime::now() + 24 * HOUR);
    cluster.nodes[0].start_with(notifying());
    let waiting = ["STATUS=waiting for the clock", "EXTEND_TIMEOUT_USEC="];
    notified.wait_for(&waiting);
    cluster.nodes[0].logs("not valid yet; check this machine's clock").await;
    assert!(cluster.nodes[0].stop().success(), "{}", cluster.nodes[0].log());

    cluster.nodes[0].start_with(notifying());
    notified.wait_for(&waiting);
    certify(&cluster, SystemTime::now() - HOUR / 2);
    notified.wait_for(&["READY=1", "STATUS=serving"]);
    assert!(cluster.nodes[0].stop().success(), "{}", cluster.nodes[0].log());

    certify(&cluster, SystemTime::now() - 24 * HOUR);
    refused(&raftkv(&["start", "--dir", folder.to_str().unwrap()]), 7, &["node.pem", "has expired"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn the_log_stays_within_its_bound_whatever_the_size_of_its_entries() {
    let mut cluster = Cluster::provision(1);
    for (key, value) in [("log_segment_mib", 4), ("log_retained_mib", 32), ("write_buffer_mib", 8)] {
        cluster.nodes[0].set_storage(key, value);
    }
    cluster.start_all().await;
    let client = cluster.client();
    for number in 0..200u32 {
        client.put((format!("key{}", number % 10), vec![3; 1 << 20])).await.unwrap();
    }
    // The bound is the log's size limit, plus six segments that are in use, prepared or spare.
    crate::common::eventually("the log to shrink to its bound", async || {
        let status = cluster.nodes[0].status().await?;
        (status.log_bytes <= (32 + 6 * 4) << 20).then_some(())
    })
    .await;
}

#[test]
fn a_host_name_cannot_put_a_command_into_the_env_file() {
    let cluster = Cluster::provision(1);
    cluster.says("raftkv init --dir new --node 'n1=$(>ran)'", 2, "a host name cannot contain '$'");
    // A program that embeds raftkv can describe a node without the parser of the command line.
    let host = "$(>ran)`>ran`\\\"";
    let node = NodeSpec { name: "n1".into(), host: host.into(), port: 7420 };
    provision(&cluster.path("new"), &random_cluster_id(), &[node], ClusterSettings::default()).unwrap();
    assert_eq!(cluster.sh(". new/admin/env; [ ! -e ran ]; echo \"$RAFTKV_ENDPOINTS\""), format!("{host}:7420"));
}

#[tokio::test]
async fn printed_commands_work_for_a_directory_with_a_space() {
    let cluster = Cluster::provision(1);
    let printed = cluster.sh("raftkv init --dir 'a b' --node n1=127.0.0.1 2>&1");
    assert!(printed.contains(". 'a b/admin/env' && "), "{printed}");
    let _demo = cluster.spawn("raftkv demo --nodes 1 --base-port 0 --dir \"it's here\"", "demo.log");
    cluster.until("grep Ctrl-C demo.log").await;
    cluster.sh("eval \"$(grep '^  [.] ' demo.log)\"; raftkv-cli put color green");
}
