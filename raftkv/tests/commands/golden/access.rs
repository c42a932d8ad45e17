//! Tests the output of `user`, `role` and `auth`, and the errors for users without permission.

use super::transcript::Transcript;
use crate::common::{Cluster, eventually, stderr};
use std::process::Command;

/// Starts a cluster and waits until it accepts changes of users and roles.
async fn cluster() -> Cluster {
    let cluster = Cluster::start(1).await;
    eventually("the cluster takes roles", || async {
        cluster.cli(&["role", "add", "spare"]).status.success().then_some(())
    })
    .await;
    assert!(cluster.cli(&["role", "delete", "spare"]).status.success());
    cluster
}

/// Returns the administrator's command line. On a busy machine, hashing a password can take longer
/// than the default timeout.
fn patient_cli(cluster: &Cluster) -> Command {
    let mut command = cluster.cli_at(&cluster.endpoints());
    command.env("RAFTKV_TIMEOUT", "60s");
    command
}

/// Issues a certificate for a user, and returns a CLI command that runs as that user.
fn cli_of(cluster: &Cluster, name: &str) -> Command {
    let folder = cluster.folder.path().join(name);
    if !folder.exists() {
        let (ca, out) = (cluster.out().join("ca").display().to_string(), folder.display().to_string());
        let written = cluster.cli(&["user", "certificate", name, "--ca-dir", &ca, "--out", &out]);
        assert!(written.status.success(), "{}", stderr(&written));
    }
    let mut command = patient_cli(cluster);
    command.env("RAFTKV_CERT", folder.join("client.crt")).env("RAFTKV_KEY", folder.join("client.key"));
    command
}

#[tokio::test(flavor = "multi_thread")]
async fn users_and_roles() {
    let cluster = cluster().await;
    let mut transcript = Transcript::of(&cluster);
    let admin = || patient_cli(&cluster);
    for line in [
        &["auth"][..],
        &["role", "add", "web"],
        &["role", "add", "web"],
        &["role", "grant", "web", "read", "--prefix", "web/"],
        &["role", "grant", "web", "read-write", "web/counter"],
        &["role", "grant", "web", "write", "--range", "b", "a"],
        &["role", "show", "web"],
        &["role", "list", "-o", "json"],
        &["user", "add", "backend", "--role", "web"],
        &["user", "add", "frontend"],
        &["user", "grant", "frontend", "web"],
        &["user", "add", "frontend"],
        &["user", "grant", "frontend", "mail"],
        &["user", "list"],
        &["auth", "enable"],
        &["auth", "enable", "--become-root"],
        &["auth", "status"],
        &["put", "web/color", "green"],
        &["user", "show"],
        &["user", "delete", "admin"],
    ] {
        transcript.run(admin(), line);
    }
    transcript.run_with_input(admin(), &["user", "password", "frontend"], "secret\n");
    transcript.run_with_input(admin(), &["user", "password", "frontend"], "\n");
    transcript.run(admin(), &["user", "list", "-o", "json"]);
    transcript.run(admin(), &["user", "password", "frontend", "--remove"]);
    let folder = cluster.folder.path().display().to_string();
    let (ca, out) = (format!("{folder}/out/ca"), format!("{folder}/backend"));
    for _ in 0..2 {
        transcript.run(admin(), &["user", "certificate", "backend", "--ca-dir", &ca, "--out", &out]);
    }
    transcript.check("user-role-auth");

    let mut transcript = Transcript::of(&cluster);
    for line in [
        &["auth"][..],
        &["user", "show", "-o", "table"],
        &["get", "web/color"],
        &["put", "web/color", "red"],
        &["put", "web/counter", "1"],
        &["scan", "--prefix", ""],
        &["scan", "--prefix", "web/"],
        &["watch", "--prefix", "mail/", "--count", "1"],
        &["compact", "2"],
        &["user", "list"],
        &["auth", "disable"],
    ] {
        transcript.run(cli_of(&cluster, "frontend"), line);
    }
    transcript.run(cli_of(&cluster, "stranger"), &["get", "web/color"]);
    transcript.run(cli_of(&cluster, "stranger"), &["put", "web/color", "red"]);
    transcript.check("permissions");

    let mut transcript = Transcript::of(&cluster);
    for line in [
        &["role", "revoke", "web", "web/color"][..],
        &["role", "revoke", "web", "web/counter"],
        &["user", "revoke", "frontend", "web"],
        &["user", "revoke", "frontend", "web"],
        &["role", "delete", "web"],
        &["user", "delete", "frontend"],
        &["user", "delete", "frontend"],
        &["auth", "disable"],
        &["user", "certificate", "Front End", "--ca-dir", "/nonexistent", "--out", "/nonexistent/out"],
    ] {
        transcript.run(admin(), line);
    }
    transcript.check("user-role-auth-end");
}
