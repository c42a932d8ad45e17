//! Tests `raftkv check`.

use crate::common::Cluster;
use pki::{Authority, Holder, Validity};
use raftkv::launch::ports::free_runs_of_three;
use std::net::UdpSocket;
use std::time::{Duration, SystemTime};

const CHECK: &str = "raftkv check --dir out/n1 >&2";

#[tokio::test(flavor = "multi_thread")]
async fn a_new_a_running_and_a_stopped_node_pass_and_nothing_changes() {
    let mut cluster = Cluster::provision(1);
    let files = "find out -printf '%p %s %T@\n' | sort";
    let before = cluster.sh(files);
    cluster.says(CHECK, 0, "n1 is ready to start");
    assert_eq!(cluster.sh(files), before);

    cluster.start_all().await;
    let report = cluster.sh("raftkv check --dir out/n1");
    assert!(report.matches("held by the running node").count() == 4 && report.contains("to restart"), "{report}");

    cluster.nodes[0].kill();
    let before = cluster.sh(files);
    cluster.says(CHECK, 0, "its log and state can be opened");
    assert_eq!(cluster.sh(files), before);
}

#[tokio::test(flavor = "multi_thread")]
async fn changes_that_would_break_a_restart_are_found_while_the_node_runs() {
    let mut cluster = Cluster::start(1).await;
    let taken = UdpSocket::bind(("127.0.0.1", free_runs_of_three(1).unwrap()[0])).unwrap();
    let api = cluster.nodes[0].config.node.listen_api.unwrap().to_string();
    cluster.sh("cp out/n1/raftkv.toml good");
    let hold_back = "sed -i '/^.node.$/a format_max = 7' out/n1/raftkv.toml";
    cluster.says(&format!("{hold_back}; {CHECK}"), 2, "remove the setting on every member");
    cluster.sh("cp good out/n1/raftkv.toml");
    for (table, key, value, code, words) in [
        ("node", "listen_peer", taken.local_addr().unwrap().to_string().into(), 1, "stop the process that uses"),
        ("node", "listen_http", toml_edit::Value::from(api), 1, "its own port"),
        ("logging", "level", "a=b=c".into(), 2, "logging.level"),
        ("tls", "key", "api.key".into(), 7, "does not belong"),
        ("tls", "api_cert", "missing".into(), 7, "no such file"),
        ("node", "data_dir", "not/mounted".into(), 1, "not a directory"),
    ] {
        cluster.nodes[0].set(table, key, value);
        cluster.says(CHECK, code, words);
        cluster.sh("cp good out/n1/raftkv.toml");
    }
    cluster.says(&format!("echo 'levle = 1' >>out/n1/raftkv.toml; {CHECK}"), 2, "did you mean `level`");
}

#[test]
fn all_errors_are_reported_with_the_code_of_the_first() {
    let cluster = Cluster::provision(1);
    let _taken = UdpSocket::bind(cluster.nodes[0].config.listen_peer()).unwrap();
    cluster.says(&format!("rm out/n1/node.key out/n1/data/FIRST_START; {CHECK}"), 7, "fix the 3 errors");
}

#[test]
fn a_certificate_is_reported_before_and_after_it_expires() {
    let cluster = Cluster::provision(1);
    let authority = Authority::load(&cluster.sh("cat out/ca/ca.crt"), &cluster.sh("cat out/ca/ca.key")).unwrap();
    let (now, day) = (SystemTime::now(), Duration::from_secs(24 * 3600));
    for (until, code, words) in [(now + day, 0, "api certificate expires at"), (now - day, 7, "expired")] {
        let issued = authority.issue(&Holder::https("127.0.0.1"), Validity { from: now - 100 * day, until }).unwrap();
        std::fs::write(cluster.path("out/n1/api.crt"), issued.certificate_pem).unwrap();
        std::fs::write(cluster.path("out/n1/api.key"), issued.key_pem).unwrap();
        cluster.says(CHECK, code, words);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn lost_data_is_an_error_unless_other_members_can_repair_it() {
    let (mut alone, mut three) = (Cluster::start(1).await, Cluster::start(3).await);
    alone.nodes.clear();
    three.nodes.clear();
    three.says(&format!("{CHECK} --data-dir out/n2/data"), 8, "belongs to node 2");
    alone.says(&format!("{CHECK} --data-dir {}", three.path("out/n1/data").display()), 8, "belongs to cluster");
    three.says(&format!("echo differs >out/n1/data/DIVERGED; {CHECK}"), 9, "differs");
    for (loss, words) in
        [("rm -rf out/n1/data/{wal,DIVERGED}", "is missing or empty"), ("rm -r out/n1/data", "is empty")]
    {
        alone.says(&format!("{loss}; {CHECK}"), 9, words);
        three.says(&format!("{loss}; {CHECK}"), 0, "until the other members have repaired it");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn the_verdict_on_a_damaged_log_is_what_a_start_does() {
    let mut cluster = Cluster::start(3).await;
    cluster.settled().await;
    cluster.nodes[0].kill();
    let report = cluster.sh("rm out/n1/data/wal/high-water; raftkv check --dir out/n1");
    assert!(report.ends_with("n1 is ready to start, but it needs a repair before it can vote."), "{report}");
    assert!(report.contains("high-water") && !report.contains("cannot start"), "{report}");

    cluster.sh("mkdir out/n1/data/damaged-{1..8}");
    for command in [CHECK, "raftkv start --dir out/n1"] {
        cluster.says(command, 9, "too many directories from earlier repairs");
    }
    cluster.says(&format!("rmdir out/n1/data/damaged-8; {CHECK}"), 0, "is ready to start");
    cluster.nodes[0].start();
    cluster.until("raftkv-cli health 2>&1 | grep '3 of 3 voters work'").await;
}

#[test]
#[ignore = "needs mount: make test-all"]
fn a_disk_that_is_too_small_or_read_only_is_an_error() {
    let cluster = Cluster::provision(1);
    for (options, words) in [("size=1m", "the log needs"), ("ro", "read-only")] {
        let script = format!("mount -t tmpfs -o {options} tmpfs out/n1/data; {CHECK}");
        cluster.says(&format!("unshare --map-root-user --mount bash -c '{script}'"), 1, words);
    }
}

#[test]
fn settings_with_which_a_node_starts_but_does_not_work_are_reported() {
    let mut cluster = Cluster::provision(1);
    let node = &mut cluster.nodes[0];
    node.set("logging", "level", "warning");
    node.set("access_log", "path", "missing/access.log");
    node.set("resources", "disk_reserve_mib", 1 << 24);
    std::fs::copy(node.folder.join("node.key"), node.folder.join("issuer.key")).unwrap();
    let checked = std::process::Command::new(crate::common::RAFTKV).args(["check", "--dir"]).arg(&node.folder).output();
    let report = String::from_utf8(checked.unwrap().stdout).unwrap();
    for finding in
        ["`warning` is not a level", "access_log.path: there is no directory", "are reserved", "no matching key"]
    {
        assert!(report.contains(finding), "{finding}: {report}");
    }
}
