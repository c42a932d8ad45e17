//! Tests that common mistakes get a message that names the real cause.

use super::maintenance::record;
use super::transcript::Transcript;
use crate::common::Cluster;
use client::{AccessChange, Permission, Range};
use std::fs;

#[tokio::test(flavor = "multi_thread")]
async fn mistakes_are_explained() {
    let mut cluster = Cluster::start(1).await;
    let pem = |label: &str, headers: &str| format!("-----BEGIN {label}-----\n{headers}AAAA\n-----END {label}-----\n");
    let traditional = "Proc-Type: 4,ENCRYPTED\nDEK-Info: AES-128-CBC,00\n\n";
    fs::write(cluster.path("pkcs8.key"), pem("ENCRYPTED PRIVATE KEY", "")).unwrap();
    fs::write(cluster.path("traditional.key"), pem("EC PRIVATE KEY", traditional)).unwrap();
    cluster.says("raftkv-cli auth disable; raftkv-cli token create ann --login", 0, "warning: there is no user `ann`");
    cluster.sh("raftkv-cli role add web; raftkv-cli auth enable");
    cluster.says("raftkv-cli token create ci", 0, "warning: there is no user `ci`");
    let mut transcript = Transcript::of(&cluster);
    for line in [
        "get color --key pkcs8.key",
        "get color --key traditional.key",
        "role grant web read web/*",
        "role grant web read web/",
        "scan --prefix web/*",
        "del --prefix web/*",
        "del web/*",
        "token create ann --login",
        "put color --verbose",
    ] {
        record(&cluster, &mut transcript, line);
    }
    transcript.check("advice");
    cluster.nodes[0].stop();
    cluster.says("cp pkcs8.key out/n1/node.key; raftkv start --dir out/n1", 7, "decrypt it");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_limit_of_users_and_roles_is_not_reported_as_temporary() {
    let cluster = Cluster::start(1).await;
    let client = cluster.client();
    client.change_access(AccessChange::AddRole("web".into())).await.unwrap();
    for number in 0..1000 {
        let permission = Permission { range: Range::key(number.to_string()), read: true, write: false };
        client.change_access(AccessChange::GrantPermission { role: "web".into(), permission }).await.unwrap();
    }
    cluster.says("raftkv-cli role grant web read more", 2, "grant one prefix instead of many keys");
}
