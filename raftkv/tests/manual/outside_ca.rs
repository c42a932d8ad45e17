//! Follows the guide to certificates from an outside CA, with OpenSSL as that CA.

use super::tutorial::blocks_of;
use crate::common::Cluster;
use crate::common::https::request;
use crate::common::shell::address_options;
use axum::body::Body;
use axum::http::Request;

const CREATE_CA: &str = r"
openssl req -x509 -newkey rsa:2048 -nodes -subj '/O=Example/CN=Example CA' -days 900 -keyout company-ca.key -out company-ca.crt
printf '[ca]\ndefault_ca=c\n[c]\ndatabase=index\ndefault_md=sha256\ndefault_crl_days=9\n' >ca.conf; touch index";
/// Without a file of list numbers, OpenSSL writes lists of version 1.
const CA: &str = "openssl ca -config ca.conf -cert company-ca.crt -keyfile company-ca.key";

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs openssl: make test-all"]
async fn a_cluster_runs_with_the_certificates_and_lists_of_an_outside_ca() {
    let blocks = blocks_of("docs/operations/certificates.md", "sh");
    let guide = blocks.iter().find(|block| block.contains("company-ca.key")).unwrap();
    let mut cluster = Cluster::provision_with(3, &["--cluster", "prod"]);
    cluster.sh(CREATE_CA);
    cluster.sh(&guide.replace("-days 365", "-days 20"));
    cluster.sh(&format!("{CA} -gencrl -out list.crl"));
    cluster.nodes.iter_mut().for_each(|node| node.set("tls", "crl", "../../list.crl"));
    cluster.start_all().await;
    cluster.sh("raftkv-cli put color green");
    let read = Request::get("/v1/kv/color").body(Body::empty()).unwrap();
    assert!(request(&cluster, &cluster.nodes[0], read).await.status.is_success());

    cluster.says("raftkv-cli health", 7, "replace the files tls.cert and tls.key");
    cluster.nodes[0].logs("replace the files tls.cert and tls.key").await;
    let advice = cluster.sh("raftkv-cli health 2>&1 || true; raftkv check --dir out/n1 2>&1") + &cluster.logs();
    assert!(!advice.contains("cert renew") && !advice.contains("rotate-ca"), "{advice}");

    cluster.sh(&format!("cp -r out/admin old; {guide}"));
    cluster.until("raftkv-cli health").await;
    let as_old = "raftkv-cli get color --cert old/client.crt --key old/client.key";
    cluster.sh(as_old);
    cluster.sh(&format!("{CA} -revoke old/client.crt; {CA} -gencrl | openssl crl -outform DER -out list.crl"));
    for node in &cluster.nodes {
        node.logs("new revocation lists are in use").await;
    }
    cluster.says(as_old, 7, "was revoked by a list");
    assert_eq!(cluster.sh("raftkv-cli get color"), "green");

    cluster.sh(&format!("raftkv-cli member add n4 {} --ca-dir out/ca --out out/n4", address_options()));
    cluster.sh(&guide.replace("in 1 2 3", "in 4"));
    cluster.adopt("n4");
    cluster.until("raftkv-cli member promote n4").await;

    cluster.nodes[0].stop();
    cluster.sh(&guide.replace("in 1 2 3", "in 1").replace("-days 365", "-days -1"));
    cluster.says("raftkv start --dir out/n1", 7, "from the CA that issued it");
}
