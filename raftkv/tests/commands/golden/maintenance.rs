//! Tests the commands for backups, certificates, and moving or replacing members.

use super::cluster::{led_by_the_first, start_the_fourth};
use super::transcript::Transcript;
use crate::common::{Cluster, stderr};
use raftkv::launch::ports::free_runs_of_three;
use std::process::Output;

pub(crate) fn run(cluster: &Cluster, line: &str) -> Output {
    let (mut command, folder) = (cluster.cli_at(&cluster.endpoints()), cluster.folder.path());
    command.current_dir(folder).env("RAFTKV_CONTEXTS", folder.join("contexts.toml")).env("RAFTKV_TIMEOUT", "30s");
    command.args(line.split(' ')).output().expect("the command line starts")
}

/// Records a command without its dates and its progress messages.
pub(crate) fn record(cluster: &Cluster, transcript: &mut Transcript, line: &str) {
    let mut output = run(cluster, line);
    let said = String::from_utf8_lossy(&output.stderr);
    let said: String = said.split_inclusive('\n').filter(|line| !line.starts_with("waiting: ")).collect();
    let all = format!("{} {said}", String::from_utf8_lossy(&output.stdout));
    let words = all.split(|character: char| !character.is_ascii_alphanumeric() && !"-:".contains(character));
    for date in words.filter(|word| word.parse::<jiff::Timestamp>().is_ok()) {
        transcript.replace(date, "TIME");
    }
    output.stderr = said.into_bytes();
    transcript.write(&format!("raftkv-cli {line}"), "", &output);
}

#[tokio::test(flavor = "multi_thread")]
async fn snapshots_and_certificates() {
    let cluster = Cluster::start(1).await;
    let mut transcript = Transcript::of(&cluster);
    transcript.versions_vary();
    transcript.numbers_vary();
    for line in ["put color green", "snapshot save b --check", "snapshot verify b", "snapshot inspect b", "health"] {
        record(&cluster, &mut transcript, line);
    }
    transcript.check("snapshot");

    let mut transcript = Transcript::of(&cluster);
    for line in ["list", "renew --ca out/ca", "rotate-ca --ca out/ca", "rotate-ca --ca out/ca --finish"] {
        record(&cluster, &mut transcript, &format!("cert {line}"));
    }
    cluster.run("user add ops --role root");
    let printed = String::from_utf8(run(&cluster, "token create ops --login").stdout).expect("it is text");
    let token = printed.split_whitespace().last().expect("the token comes last");
    transcript.check("cert");

    let mut transcript = Transcript::of(&cluster);
    let output = run(&cluster, &format!("login {token} --dir ops"));
    transcript.write("raftkv-cli login TOKEN --dir ops", "", &output);
    transcript.check("login");
}

#[tokio::test(flavor = "multi_thread")]
async fn members_are_replaced_and_move() {
    let mut cluster = led_by_the_first().await;
    let ports = free_runs_of_three(2).expect("there are free ports");
    let [client, peer, moved] = [ports[0], ports[0] + 1, ports[1]].map(|port| format!("127.0.0.1:{port}"));
    let added = run(&cluster, &format!("member add n4 --client {client} --peer {peer} --ca-dir out/ca --out out/n4"));
    assert!(added.status.success(), "{}", stderr(&added));
    start_the_fourth(&mut cluster).await;

    let mut transcript = Transcript::of(&cluster);
    transcript.replace(&moved, "NEW");
    for line in [
        "member replace typo n2",
        "member replace n3 n5 --dry-run",
        "member replace n3 n4 --dry-run",
        "member replace n3 n4",
        "member replace n3 n4",
        "member replace typo n4",
        &format!("member update n2 --client {moved}"),
    ] {
        record(&cluster, &mut transcript, line);
    }
    transcript.check("member-replace");
}

/// A second cluster plays the role of etcd.
#[tokio::test(flavor = "multi_thread")]
async fn migration() {
    let (mut etcd, cluster) = (Cluster::provision(1), Cluster::start(1).await);
    etcd.nodes[0].set("node", "api_plaintext", true);
    let endpoint = etcd.nodes[0].client_address().to_owned();
    etcd.nodes[0].set("node", "listen_api", &endpoint);
    etcd.start_all().await;
    etcd.client().put(("color", "green")).await.expect("the put succeeds");
    let mut transcript = Transcript::of(&cluster);
    transcript.replace(&endpoint, "ETCD");
    for line in [format!("migrate --from-etcd {endpoint}"), "get color -o json".to_owned()] {
        let mut output = run(&cluster, &line);
        // The preflight report has sizes and the errors of libraries.
        output.stderr.clear();
        transcript.write(&format!("raftkv-cli {line}"), "", &output);
    }
    transcript.check("migrate");
}
