//! Checks that `/openapi.json` matches the HTTPS API. schemathesis generates valid and invalid
//! requests from the document, and validates the responses against it.
//!
//! `scripts/setup schemathesis` installs that program. Event streams have no end, so they are left
//! out here and tested in `http_api.rs`.

use crate::common::{Cluster, tool};
use std::process::Command;

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs schemathesis: make test-all"]
async fn the_api_does_what_its_description_says() {
    let cluster = Cluster::start(1).await;
    let admin = cluster.out().join("admin");
    let description = format!("https://{}/openapi.json", cluster.nodes[0].config.node.listen_api.unwrap());
    let folder = tempfile::tempdir().unwrap();
    let run = Command::new(tool("schemathesis", "bin/schemathesis"))
        .current_dir(folder.path())
        .args(["run", &description, "--no-color", "--generation-deterministic", "--max-examples", "20"])
        // The client has a certificate, so a wrong token does not matter. And whether a valid
        // request succeeds depends on what the store holds.
        .args(["--exclude-checks", "ignored_auth,positive_data_acceptance", "--phases", "coverage,fuzzing"])
        .args(["--exclude-path", "/v1/watch", "--exclude-path", "/raft/events", "--request-timeout", "20"])
        .args(["--tls-verify".into(), admin.join("ca.crt")])
        .args(["--request-cert".into(), admin.join("client.crt")])
        .args(["--request-cert-key".into(), admin.join("client.key")])
        .output()
        .unwrap();
    let text = String::from_utf8_lossy(&run.stdout);
    assert!(run.status.success(), "{text}\n{}", String::from_utf8_lossy(&run.stderr));
}
