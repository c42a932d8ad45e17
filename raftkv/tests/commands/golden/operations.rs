//! Tests the output of `doctor`, `cert clients` and `cert revoke`.

use super::transcript::Transcript;
use crate::common::Cluster;
use crate::security::access::client_of;
use serde_json::Value;

#[tokio::test(flavor = "multi_thread")]
async fn doctor() {
    let cluster = Cluster::start(1).await;
    let mut transcript = Transcript::of(&cluster);
    transcript.numbers_vary();
    transcript.run(cluster.cli_at(&cluster.endpoints()), &["doctor", "-o", "table"]);
    transcript.check("doctor");
}

#[tokio::test(flavor = "multi_thread")]
async fn revocation() {
    let cluster = Cluster::start(1).await;
    cluster.run("user add web --role root");
    client_of(&cluster, "web").get("key").await.unwrap();
    let mut transcript = Transcript::of(&cluster);
    for line in cluster.run("cert clients -o json").lines() {
        let certificate: Value = serde_json::from_str(line).unwrap();
        transcript
            .replace(certificate["id"].as_str().unwrap(), format!("ID-OF-{}", certificate["user"].as_str().unwrap()));
    }
    let file = cluster.folder.path().join("web/client.crt");
    for line in [
        &["cert", "revoke", file.to_str().unwrap()][..],
        &["cert", "revoke", "--user", "admin"],
        &["cert", "revoke", "--user", "typo"],
    ] {
        transcript.run(cluster.cli_at(&cluster.endpoints()), line);
    }
    let listed = cluster.cli(&["cert", "clients", "-o", "plain"]);
    let text = String::from_utf8_lossy(&listed.stdout);
    text.split('\t').filter(|cell| cell.ends_with('Z')).for_each(|time| transcript.replace(time, "TIME"));
    transcript.write("raftkv-cli cert clients -o plain", "", &listed);
    transcript.check("cert-revoke");
}
