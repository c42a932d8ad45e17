//! Tests the output of `token`.

use super::transcript::Transcript;
use crate::common::Cluster;
use std::process::Output;

#[tokio::test(flavor = "multi_thread")]
async fn tokens() {
    let cluster = Cluster::start(1).await;
    let run = |arguments: &[&str]| -> Output {
        cluster.cli_at(&cluster.endpoints()).args(arguments).output().expect("the command line starts")
    };
    let text = |output: &Output| String::from_utf8(output.stdout.clone()).expect("it is text").trim().to_owned();

    cluster.run("user add ci");
    let created = run(&["token", "create", "ci", "--ttl", "30d"]);
    let token = text(&created);
    let id = token.split('_').nth(1).expect("a token has three parts").to_owned();
    let listed: serde_json::Value = serde_json::from_str(&text(&run(&["token", "list", "-o", "json"]))).expect("JSON");
    let mut transcript = Transcript::of(&cluster);
    transcript.replace(token.clone(), "TOKEN");
    transcript.replace(id.clone(), "ID");
    transcript.replace(listed["expires"].as_str().expect("it has an end"), "EXPIRES");
    transcript.write("raftkv-cli token create ci --ttl 30d", "", &created);
    for line in [
        &["token"][..],
        &["token", "list", "-o", "json"],
        &["token", "revoke", &token],
        &["token", "revoke", &id],
        &["token", "revoke", "ci"],
        &["token", "create", "ci", "--ttl", "1ms"],
    ] {
        transcript.run(cluster.cli_at(&cluster.endpoints()), line);
    }
    transcript.check("token");
}
