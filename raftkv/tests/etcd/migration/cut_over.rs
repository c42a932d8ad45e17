//! Tests the cut-over with a real etcd, while commands are killed, stall, or compete with an operator.

use super::assert_says;
use super::plain_etcd::{PlainEtcd, VERSIONS, migrate, output};
use crate::common::https::grpc;
use crate::common::{Cluster, eventually};
use client::NewLease;
use etcd_api::etcdserverpb::lease_client::LeaseClient;
use etcd_api::etcdserverpb::maintenance_client::MaintenanceClient;
use etcd_api::etcdserverpb::{AlarmRequest, LeaseGrantRequest, LeaseKeepAliveRequest, LeaseRevokeRequest};
use futures_util::StreamExt;
use rustix::process::{Pid, Signal, kill_process};
use std::process::{Child, Command};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

async fn start(version: &'static str) -> (PlainEtcd, Cluster) {
    let (etcd, cluster) = tokio::join!(PlainEtcd::start(version), Cluster::start(1));
    etcd.run("put first 1");
    (etcd, cluster)
}

/// Returns a step for a proxy, which runs these commands of `etcdctl`.
fn running(etcd: &PlainEtcd, lines: &[&str]) -> impl Fn() -> bool + use<> {
    let script: Vec<String> = lines.iter().map(|line| format!("{} {line}", etcd.etcdctl())).collect();
    move || Command::new("sh").args(["-c", &script.join(" && ")]).output().unwrap().status.success()
}

/// Starts a cut-over that is suspended right after its fence, which follows one last write.
async fn stalled_behind_the_fence(etcd: &PlainEtcd, cluster: &Cluster) -> Child {
    let pid = Arc::new(OnceLock::new());
    let (known, write) = (pid.clone(), running(etcd, &["put last acknowledged"]));
    let proxy = etcd.proxy(move || kill_process(*known.wait(), Signal::STOP).is_ok() && write()).await;
    let child = migrate(cluster, &proxy, "--cut-over").spawn().unwrap();
    pid.set(Pid::from_child(&child)).unwrap();
    eventually("the fence", async || etcd.run("alarm list").contains("CORRUPT").then_some(())).await;
    child
}

fn cut_over_and_stop(etcd: &PlainEtcd, cluster: &Cluster, command: &str) -> std::process::Output {
    output(migrate(cluster, &etcd.endpoint, "--cut-over --stop-etcd").arg(command))
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs etcd, old-etcd: make test-all"]
async fn a_time_before_the_migration_names_no_revision() {
    let (etcd, cluster) = start(VERSIONS[0]).await;
    let before = cluster.sh("sleep 1; date -u +%FT%T.%3NZ");
    assert_says(&output(&mut migrate(&cluster, &etcd.endpoint, "--cut-over")), 0, &[]);
    cluster.says(&format!("raftkv-cli rollback first --at {before} --yes"), 1, "name a revision");
    assert_eq!(cluster.sh("raftkv-cli get first --at now"), "1");
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs etcd, old-etcd: make test-all"]
async fn an_incomplete_cut_over_can_be_aborted_but_opens_only_if_the_loss_is_accepted() {
    for version in VERSIONS {
        let (mut etcd, cluster) = start(version).await;
        let mut killed = stalled_behind_the_fence(&etcd, &cluster).await;
        killed.kill().unwrap();
        killed.wait().unwrap();
        assert_says(&cluster.cli(&["migrate", "--finish"]), 8, &["could lose writes", "--accept-data-loss"]);
        assert_says(&cluster.cli(&["status"]), 0, &["a cut-over from etcd has begun", "--abort"]);
        let mut maintenance = MaintenanceClient::new(grpc(&cluster, &cluster.nodes[0], true).await);
        let mistaken = maintenance.alarm(AlarmRequest::default()).await.unwrap_err();
        assert!(mistaken.message().contains("raftkv-cli migrate --abort"), "{mistaken}");
        assert!(!etcd.accepts_writes());
        for _ in 0..2 {
            assert_says(
                &cluster.cli(&["migrate", "--abort", "--from-etcd", &etcd.endpoint]),
                0,
                &["etcd is not fenced"],
            );
        }
        assert!(etcd.accepts_writes());
        assert_says(&output(&mut migrate(&cluster, &etcd.endpoint, "")), 8, &["could lose writes"]);
        assert_says(&cluster.cli(&["migrate", "--finish", "--accept-data-loss"]), 8, &["is not fenced"]);
        etcd.kill();
        assert_says(&cluster.cli(&["migrate", "--finish"]), 8, &["could lose writes"]);
        assert_says(&cluster.cli(&["migrate", "--finish", "--accept-data-loss"]), 0, &["are lost", "is open"]);
        assert_says(&cluster.cli(&["migrate", "--abort"]), 8, &["has already finished"]);
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs etcd: make test-all"]
async fn a_replaced_command_leaves_the_fence_of_its_successor() {
    let (etcd, cluster) = start("etcd").await;
    let stalled = stalled_behind_the_fence(&etcd, &cluster).await;
    assert_says(&output(&mut migrate(&cluster, &etcd.endpoint, "--cut-over")), 0, &["an earlier cut-over has fenced"]);
    kill_process(Pid::from_child(&stalled), Signal::CONT).unwrap();
    assert_says(&tokio::task::block_in_place(|| stalled.wait_with_output().unwrap()), 4, &["has taken over"]);
    assert!(!etcd.accepts_writes());
    assert_eq!(cluster.client().get("last").await.unwrap().kv.unwrap().value, "acknowledged");
    assert_says(&output(&mut migrate(&cluster, &etcd.endpoint, "--cut-over")), 8, &["has already finished"]);
    let second = Cluster::start(1).await;
    assert_says(
        &output(&mut migrate(&second, &etcd.endpoint, "--cut-over")),
        8,
        &["another raftkv cluster has fenced"],
    );
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs etcd: make test-all"]
async fn an_abandoned_attempt_ends_its_stop_command() {
    let (etcd, cluster) = start("etcd").await;
    // The output is complete only once every process of the command has exited.
    let script = format!("(sleep 30; kill -9 {}) & {} alarm disarm; wait", etcd.pid(), etcd.etcdctl());
    assert_says(&cut_over_and_stop(&etcd, &cluster, &script), 8, &["etcd accepts writes again"]);
    assert!(etcd.accepts_writes());
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs etcd: make test-all"]
async fn leases_are_held_again_if_etcd_is_restarted() {
    let (mut etcd, cluster) = start("etcd").await;
    assert_says(&cut_over_and_stop(&etcd, &cluster, &format!("kill -9 {}; sleep 3", etcd.pid())), 0, &[]);
    assert!(!super::text(&cluster.cli(&["status"])).contains("do not expire"));
    etcd.kill();
    // This stands for the peer port of the restarted etcd.
    let port: u16 = etcd.endpoint.rsplit_once(':').unwrap().1.parse().unwrap();
    let _peer = std::net::TcpListener::bind(("127.0.0.1", port + 2)).unwrap();
    eventually("the warning", async || super::text(&cluster.cli(&["status"])).contains("do not expire").then_some(()))
        .await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs etcd: make test-all"]
async fn the_fence_is_lifted_through_another_endpoint_if_the_one_in_use_goes_silent() {
    let (etcd, cluster) = start("etcd").await;
    let proxy = etcd.proxy(|| false).await;
    assert_says(&output(&mut migrate(&cluster, &proxy, "--cut-over")), 5, &["etcd accepts writes again"]);
    assert!(etcd.accepts_writes());
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs etcd, old-etcd: make test-all"]
async fn a_write_after_a_disarmed_fence_keeps_the_cluster_closed_even_if_etcd_stops_at_once() {
    for version in VERSIONS {
        let (etcd, cluster) = start(version).await;
        // The command is suspended meanwhile, so only its watch can reveal the write.
        let ctl = etcd.etcdctl();
        let script = format!(
            "kill -STOP $PPID; {ctl} alarm disarm; {ctl} put late 1; {ctl} get late; kill -9 {}; kill -CONT $PPID",
            etcd.pid()
        );
        assert_says(&cut_over_and_stop(&etcd, &cluster, &script), 8, &["has disarmed the alarm", "stays closed"]);
        assert_says(&cluster.cli(&["migrate", "--finish"]), 8, &["could lose writes"]);
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs etcd: make test-all"]
async fn a_write_after_a_disarmed_fence_is_noticed_even_if_all_calls_to_etcd_fail() {
    let (etcd, cluster) = start("etcd").await;
    let (proxy, trigger) = etcd.proxy_that_calls_break().await;
    let (ctl, trigger) = (etcd.etcdctl(), trigger.display());
    let script = format!("touch {trigger}; sleep 0.3; {ctl} alarm disarm; {ctl} put late 1; sleep 1");
    let cut_over = output(migrate(&cluster, &proxy, "--cut-over --stop-etcd").arg(script));
    assert_says(&cut_over, 8, &["has disarmed the alarm", "stays closed"]);
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs etcd: make test-all"]
async fn finish_checks_the_fence_of_an_etcd_that_is_still_running() {
    let (etcd, cluster) = start("etcd").await;
    assert_eq!(cut_over_and_stop(&etcd, &cluster, "kill -KILL $PPID").status.code(), None);
    etcd.run("alarm disarm");
    etcd.run("put late 1");
    assert_says(&cluster.cli(&["migrate", "--finish"]), 8, &["has disarmed the alarm", "etcd accepts writes again"]);

    assert_eq!(cut_over_and_stop(&etcd, &cluster, "kill -KILL $PPID").status.code(), None);
    let resumed = cut_over_and_stop(&etcd, &cluster, &format!("kill -KILL {}", etcd.pid()));
    assert_says(&resumed, 0, &["continuing it", "migrated revision 3"]);
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs etcd: make test-all"]
async fn the_cluster_opens_while_a_slow_stop_command_still_runs() {
    let (etcd, cluster) = start("etcd").await;
    let put = format!("{} put opened 1", cluster.cli_at("").get_program().display());
    let script =
        format!("sleep 1.5; kill -TERM {}; for i in $(seq 100); do {put} && exit; sleep 0.1; done; exit 1", etcd.pid());
    assert_says(&cut_over_and_stop(&etcd, &cluster, &script), 0, &["--stop-etcd is slow", "migrated revision 2"]);
    assert!(!super::text(&cluster.cli(&["status"])).contains("do not expire"));
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs etcd: make test-all"]
async fn a_lock_does_not_expire_while_etcd_renews_it_during_a_graceful_shutdown() {
    let (etcd, cluster) = start("etcd").await;
    let channel = tonic::transport::Channel::from_shared(etcd.endpoint.clone()).unwrap().connect().await.unwrap();
    let mut leases = LeaseClient::new(channel);
    leases.lease_grant(LeaseGrantRequest { id: 1, ttl: 3 }).await.unwrap();
    let requests = futures_util::stream::repeat(LeaseKeepAliveRequest { id: 1 }).then(async |request| {
        tokio::time::sleep(Duration::from_millis(200)).await;
        request
    });
    let mut renewals = leases.lease_keep_alive(requests).await.unwrap().into_inner();
    let mut command = migrate(&cluster, &etcd.endpoint, "--cut-over --stop-etcd");
    let child = command.arg(format!("kill -TERM {}", etcd.pid())).spawn().unwrap();
    let client = cluster.client();
    let mut has_copied = false;
    while let Ok(Some(_)) = renewals.message().await {
        let exists = client.show_lease(1, false).await.is_ok();
        assert!(exists || !has_copied, "etcd has renewed a lease that has expired here");
        has_copied |= exists;
    }
    assert!(has_copied);
    assert_says(&tokio::task::block_in_place(|| child.wait_with_output().unwrap()), 0, &[]);
    eventually("the lease to expire", async || client.show_lease(1, false).await.err()).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs etcd, old-etcd: make test-all"]
async fn leases_keep_their_latest_time_to_live_and_expire_only_after_etcd_has_stopped() {
    for version in ["etcd-3.4", "etcd"] {
        let (mut etcd, cluster) = start(version).await;
        let channel = tonic::transport::Channel::from_shared(etcd.endpoint.clone()).unwrap().connect().await.unwrap();
        let leases = LeaseClient::new(channel);
        for id in [1, 2] {
            leases.clone().lease_grant(LeaseGrantRequest { id, ttl: 600 }).await.unwrap();
        }
        etcd.run("put lock held --lease 1");
        let lock_again = running(&etcd, &["put lock again --lease 1"]);
        let grant_again = move || {
            tokio::runtime::Handle::current().block_on(async {
                for id in [1, 2] {
                    leases.clone().lease_revoke(LeaseRevokeRequest { id }).await.unwrap();
                    leases.clone().lease_grant(LeaseGrantRequest { id, ttl: 3 }).await.unwrap();
                }
            });
            lock_again()
        };
        let proxy = etcd.proxy(grant_again).await;
        assert_says(&output(&mut migrate(&cluster, &proxy, "--cut-over")), 0, &["do not expire here"]);
        let client = cluster.client();
        for id in [1, 2] {
            assert_eq!(client.show_lease(id, false).await.unwrap().0.ttl, Duration::from_secs(3), "lease {id}");
        }
        let longer = client.create_lease(NewLease::new(Duration::from_secs(4))).await.unwrap().id;
        eventually("a newer lease to expire", async || client.show_lease(longer, false).await.err()).await;
        assert_eq!(client.get("lock").await.unwrap().kv.unwrap().value, "again");
        assert_says(&cluster.cli(&["status"]), 0, &["do not expire, because etcd may still be running"]);
        etcd.kill();
        eventually("the lock to expire", async || client.get("lock").await.unwrap().kv.is_none().then_some(())).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs etcd: make test-all"]
async fn no_key_of_etcd_becomes_a_token() {
    let (etcd, cluster) = start("etcd").await;
    let (id, token, row) = pki::token::TokenRow::create("admin".into(), std::time::Duration::from_hours(1));
    etcd.run(&format!("put .raftkv/tokens/{id} {}", serde_json::to_string(&row).unwrap()));

    let mut held_back = Cluster::provision(1);
    held_back.nodes[0].set("node", "format_max", 8);
    held_back.start_all().await;
    let refused = output(&mut migrate(&held_back, &etcd.endpoint, "--cut-over"));
    assert!(!refused.status.success() && super::text(&refused).contains("only in format 9"), "{refused:?}");

    assert_says(&output(&mut migrate(&cluster, &etcd.endpoint, "--cut-over")), 0, &["access control is now disabled"]);
    assert_eq!(cluster.sh("raftkv-cli scan --prefix .raftkv/ --count"), "1");
    assert!(!crate::security::tokens::can_write(&cluster, &token).await);
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs etcd, old-etcd: make test-all"]
async fn a_permission_or_a_password_that_is_revoked_just_before_the_fence_is_not_kept() {
    for version in ["etcd-3.4", "etcd"] {
        let (etcd, cluster) = start(version).await;
        for line in [
            "user add root:secret",
            "user add ann:hers",
            "user grant-role root root",
            "user grant-role ann root",
            "auth enable",
        ] {
            etcd.run(line);
        }
        let options = "--cut-over --etcd-user root:secret --certificate-users ann";
        // Deleting the user and adding it again replaces only its password.
        let replace = ["--user root:secret user delete ann", "--user root:secret user add ann:new"];
        for lines in [&["--user root:secret user revoke-role ann root"][..], &replace] {
            let proxy = etcd.proxy(running(&etcd, lines)).await;
            let words = ["users, roles or passwords have changed", "accepts writes again"];
            assert_says(&output(&mut migrate(&cluster, &proxy, options)), 4, &words);
        }
        assert_says(&output(&mut migrate(&cluster, &etcd.endpoint, options)), 0, &[]);
        assert_eq!(cluster.client().user("ann").await.unwrap().roles, [""; 0]);
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs etcd: make test-all"]
async fn finish_does_not_open_the_cluster_after_etcd_has_enabled_access_control() {
    let (etcd, cluster) = start("etcd").await;
    let following = migrate(&cluster, &etcd.endpoint, "--follow").spawn().unwrap();
    let client = cluster.client();
    eventually("the copy", async || client.get("first").await.ok()?.kv).await;
    for line in ["user add root:secret", "user grant-role root root", "auth enable"] {
        etcd.run(line);
    }
    assert_says(&tokio::task::block_in_place(|| following.wait_with_output().unwrap()), 7, &["--etcd-user"]);
    assert_says(&cluster.cli(&["migrate", "--finish"]), 8, &["access control has changed"]);
    assert_says(&cluster.cli(&["migrate", "--finish", "--allow-open"]), 0, &["is open"]);
}
