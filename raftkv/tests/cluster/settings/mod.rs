//! Changes settings and chooses the leader while real nodes serve clients.

mod files;
mod leader;
mod limits;

use crate::common::bed::Bed;
use crate::common::load::Load;
use crate::common::{Cluster, DEADLINE, TestNode, eventually, stderr};
use std::time::{Duration, Instant};

/// Runs a command that must fail with this exit code, and returns its message.
fn refused(cluster: &Cluster, line: &str, code: i32) -> String {
    let output = cluster.cli(&line.split(' ').collect::<Vec<_>>());
    assert_eq!(output.status.code(), Some(code), "{line}: {}", stderr(&output));
    stderr(&output)
}

async fn until_healthy(cluster: &Cluster) {
    cluster.until("raftkv-cli health --strict").await;
}

/// Waits until the verdict of `status` satisfies a condition, and returns it.
async fn verdict_until(cluster: &Cluster, condition: impl Fn(&str) -> bool) -> String {
    let deadline = Instant::now() + DEADLINE;
    loop {
        let verdict = stderr(&cluster.cli(&["status", "-o", "table"]));
        if condition(&verdict) {
            return verdict;
        }
        assert!(Instant::now() < deadline, "the verdict is still:\n{verdict}");
        tokio::time::sleep(Duration::from_millis(300)).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow: make test-all"]
async fn the_timeouts_are_raised_and_lowered_without_a_failed_request() {
    let mut cluster = Cluster::provision(3);
    cluster.nodes.iter_mut().for_each(|node| node.set("cluster", "lease_reads", true));
    cluster.start_all().await;
    let load = Load::start(&cluster).await;
    let absent = (cluster.agreed_leader().await + 1) % 3;
    cluster.nodes[absent].stop();

    let raised = cluster.cli(&["settings", "set", "election_timeout_ms", "9s"]);
    assert_eq!(raised.stdout, b"election_timeout_ms: 1s (default) -> 9s (cluster)\n");
    assert!(stderr(&raised).contains(&format!("{} does not respond", cluster.nodes[absent].name)));
    cluster.run("settings set heartbeat_interval_ms 2s");
    load.goes_on().await;
    cluster.nodes[absent].start();
    cluster.nodes[absent].logs("setting=heartbeat_interval_ms from=\"100ms\" to=\"2s\"").await;

    // With the timeout of the files, the others would have elected a leader after two seconds.
    let leader = cluster.agreed_leader().await;
    let term = cluster.nodes[leader].status().await.unwrap().term;
    cluster.nodes[leader].pause().await;
    tokio::time::sleep(Duration::from_millis(2500)).await;
    cluster.nodes[leader].resume();
    load.goes_on().await;
    assert_eq!(cluster.nodes[leader].status().await.unwrap().term, term);

    assert!(refused(&cluster, "settings unset election_timeout_ms", 2).contains("lower heartbeat_interval_ms"));
    cluster.run("settings unset heartbeat_interval_ms");
    // The leader refuses this for as long as a busy machine makes commits slow.
    cluster.until("raftkv-cli settings set election_timeout_ms 900").await;
    cluster.run("get register --level lease");
    cluster.nodes[leader].kill();
    load.finish().await;
    assert_eq!(cluster.run("settings get election_timeout_ms").trim(), "900ms");
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs testbed: make test-all"]
async fn there_is_a_way_out_of_a_timeout_that_prevents_elections() {
    let Some(bed) = Bed::enter() else { return };
    let mut cluster = bed.provision(1);
    cluster.nodes[0].set("cluster", "election_timeout_ms", 20_000);
    cluster.start_all().await;
    cluster.run("settings set election_timeout_ms 500ms");
    let slow_down = |node: &TestNode| node.machine().slow_down_log(Duration::from_millis(1200));
    let fault = slow_down(&cluster.nodes[0]);
    // This write makes the leader step down, and no election can finish afterwards.
    cluster.cli(&["put", "k", "v", "--timeout", "1s"]);
    cluster.says("raftkv-cli settings set election_timeout_ms 5s --timeout 4s", 6, "raftkv-cli status");
    assert_eq!(cluster.run("settings get election_timeout_ms").trim(), "500ms");
    drop(fault);

    cluster.nodes[0].kill();
    cluster.nodes[0].set("elections", "ignore_cluster_timeouts", true);
    cluster.start_all().await;
    let _fault = slow_down(&cluster.nodes[0]);
    cluster.run("settings set election_timeout_ms 5s");
}

#[tokio::test(flavor = "multi_thread")]
async fn changes_need_the_role_root_and_are_logged() {
    let cluster = Cluster::start(1).await;
    cluster.sh("raftkv-cli user add app; raftkv-cli user certificate app --ca-dir out/ca --out app");
    cluster.run("auth enable --become-root");
    for line in ["settings set leases_max 5", "member update n1 --priority 7", "log-level debug"] {
        cluster.says(&format!("raftkv-cli --cert app/client.crt --key app/client.key {line}"), 7, "root");
        cluster.run(line);
    }
    assert!(cluster.sh("raftkv-cli --cert app/client.crt --key app/client.key settings").contains("leases_max"));
    let path = cluster.nodes[0].data().join("access.log");
    let expected = [r#""set_setting""#, r#""leases_max""#, r#""set_priority""#, r#""change_log_level""#];
    let is_complete = |log: &String| expected.iter().all(|text| log.contains(text));
    eventually("the access log", async || std::fs::read_to_string(&path).ok().filter(is_complete)).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_log_level_changes_for_the_given_time() {
    let cluster = Cluster::start(1).await;
    let node = &cluster.nodes[0];
    assert!(refused(&cluster, "log-level debgu", 2).contains("not a level"));
    assert!(refused(&cluster, "log-level debug --for 2d", 2).contains("at most 24h"));
    assert!(!node.log().contains("DEBUG"));
    assert_eq!(cluster.run("log-level DEBUG --node n1 --for 1h -o plain").split('\t').nth(1), Some("DEBUG"));
    cluster.run("status");
    node.logs("client connected").await;
    cluster.run("log-level trace --for 1s");
    node.logs("the configured log level applies again").await;
    assert_eq!(cluster.run("log-level -o plain").trim(), "n1\tinfo\t-");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_backup_has_the_settings_but_not_the_priorities() {
    let mut cluster = Cluster::start(1).await;
    cluster.run("settings set quota 8 gb");
    cluster.run("member update n1 --priority 70");
    cluster.sh("raftkv-cli snapshot save backup.snap");
    cluster.nodes[0].stop();
    let address = cluster.nodes[0].client_address().to_owned();
    cluster.sh(&format!("mv out old; raftkv restore backup.snap --dir out --node n1={address}"));
    cluster.nodes[0] = TestNode::at("n1", cluster.out().join("n1"));
    cluster.start_all().await;
    let list = cluster.run("settings list -o plain");
    assert!(list.contains("quota_mib\t7629MiB\tcluster") && list.contains("compact_early\ttrue\tfile"), "{list}");
    assert!(!cluster.run("member list").contains("PRIORITY"));
}
