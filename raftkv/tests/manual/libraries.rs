//! Runs the examples of `docs/libraries.md` against a node, and checks what the page says about the
//! locks of their libraries. `scripts/setup` installs the libraries outside the checkout.

use super::{read, root};
use crate::common::{Cluster, DEADLINE, eventually, tool};
use harness::Process;
use std::fs;
use std::time::{Duration, Instant};

const PAGE: &str = "docs/libraries.md";
const LOCK: &str = "locks/report";
/// Longer than the TTL of the examples' leases, which is 10 seconds.
const BEYOND_THE_TTL: &str = "13s";

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs python-library: make test-all"]
async fn the_python_example_follows_a_setting_and_holds_a_lock() {
    let cluster = node_with_example("python/worker.py").await;
    let python = format!("'{}'", tool("python-library", "bin/python").display());
    assert_follows_and_holds(&cluster, &format!("{python} worker.py")).await;

    let port = cluster.nodes[0].client_address().rsplit_once(':').unwrap().1;
    let script = format!("import etcd3gw; assert etcd3gw.client(\"127.0.0.1\", {port}).lock(\"own\", 600).acquire()");
    cluster.sh(&format!("{python} -c '{script}'"));
    cluster.sh("raftkv-cli lock own --try -- raftkv-cli get /locks/own");
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs go-library: make test-all"]
async fn the_go_example_follows_a_setting_and_holds_a_lock() {
    let cluster = node_with_example("go/worker/main.go").await;
    let module = root().join("docs/examples/go");
    cluster.sh(&format!("go build -C '{}' -buildvcs=false -o \"$PWD/worker\" ./worker", module.display()));
    assert_eq!(cluster.sh(&format!("cd '{}'; gofmt -l worker; go vet ./worker", module.display())), "");
    assert_follows_and_holds(&cluster, "./worker").await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs node-library: make test-all"]
async fn the_node_example_follows_a_setting_and_holds_a_lock() {
    let cluster = node_with_example("node/worker.mjs").await;
    cluster.sh(&format!("ln -s '{}' .", tool("node-library", "node_modules").display()));
    assert_follows_and_holds(&cluster, "node worker.mjs").await;

    let client = format!("new (require(\"etcd3\").Etcd3)({{ hosts: \"{}\" }})", endpoint(&cluster));
    cluster.sh(&format!("node -e '{client}.lock(\"own\").ttl(600).acquire().then(() => process.exit())'"));
    cluster.sh("raftkv-cli lock own --try -- raftkv-cli get own");
    let elected = "election(\"own\", 600).campaign(\"node\").wait()";
    cluster.sh(&format!("node -e '{client}.{elected}.then(() => process.exit())'"));
    assert_ne!(cluster.sh("raftkv-cli ls election/own/ -o plain"), "");
    cluster.sh("raftkv-cli lock election/own --try -- true");
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs java-library: make test-all"]
async fn the_java_example_follows_a_setting_and_holds_a_lock() {
    let cluster = node_with_example("java/Worker.java").await;
    let jars = tool("java-library", "target/dependency");
    assert_follows_and_holds(&cluster, &format!("java -cp '{}/*' Worker.java", jars.display())).await;
}

/// Starts a node that accepts clients without TLS, and copies an example into its directory.
async fn node_with_example(example: &str) -> Cluster {
    assert!(read(PAGE).contains(&format!("](examples/{example})")), "{PAGE} does not link to {example}");
    let mut cluster = Cluster::provision(1);
    cluster.nodes[0].set("node", "api_plaintext", true);
    let address = cluster.nodes[0].client_address().to_owned();
    cluster.nodes[0].set("node", "listen_api", &address);
    cluster.start_all().await;
    cluster.sh(&format!("cp '{}' .", root().join("docs/examples").join(example).display()));
    cluster
}

fn endpoint(cluster: &Cluster) -> String {
    format!("http://{}", cluster.nodes[0].client_address())
}

async fn assert_follows_and_holds(cluster: &Cluster, command: &str) {
    // The example finds the lock held, and waits in the same queue as the CLI.
    cluster.sh("raftkv-cli put config/log-level info");
    let holder = cluster.spawn(&format!("raftkv-cli lock {LOCK} --ttl 60s"), "holder.log");
    cluster.until(&queue_has(1)).await;
    let mut example = cluster.spawn(&format!("env ETCD_ENDPOINT={} {command}", endpoint(cluster)), "example.log");
    until_printed(cluster, "log level: info").await;
    cluster.until(&queue_has(2)).await;

    cluster.sh("raftkv-cli put config/log-level debug");
    until_printed(cluster, "log level: debug").await;
    assert!(!printed(cluster).contains("holding the lock"), "two clients hold the lock:\n{}", printed(cluster));

    cluster.sh(&format!("kill {}", holder.id()));
    until_printed(cluster, "holding the lock").await;

    // A key that expires measures the time on the clock that also expires the example's lease.
    cluster.sh(&format!("raftkv-cli put timer running --ttl {BEYOND_THE_TTL}"));
    cluster.until("keys=$(raftkv-cli ls -o plain); [[ $keys != *timer* ]]").await;
    assert!(is_running(&mut example), "the example has exited:\n{}", printed(cluster));
    cluster.says(&format!("raftkv-cli lock {LOCK} --try -- true"), 4, LOCK);

    cluster.sh("raftkv-cli lease list -o plain | awk '$4 == 1 { print $1 }' | xargs -n 1 raftkv-cli lease revoke");
    until_printed(cluster, "lost the lock").await;
    eventually("the example to exit", || std::future::ready((!is_running(&mut example)).then_some(()))).await;
    assert_eq!(example.wait().unwrap().code(), Some(1));
}

/// Returns a script that succeeds if this many clients hold the lock or wait for it.
fn queue_has(count: usize) -> String {
    format!("test \"$(raftkv-cli ls {LOCK}/ -o plain | wc -l)\" = {count}")
}

fn is_running(example: &mut Process) -> bool {
    example.status().is_none()
}

fn printed(cluster: &Cluster) -> String {
    fs::read_to_string(cluster.path("example.log")).unwrap()
}

async fn until_printed(cluster: &Cluster, words: &str) {
    let deadline = Instant::now() + DEADLINE;
    while !printed(cluster).contains(words) {
        assert!(Instant::now() < deadline, "the example has not printed \"{words}\":\n{}", printed(cluster));
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
}
