//! Tests `raftkv-cli migrate`, with a second raftkv cluster in the role of etcd.

use super::{assert_says, text, with_etcd};
use crate::common::https::grpc;
use crate::common::{Cluster, DEADLINE, eventually, stderr};
use client::{Client, Delete, Error, NewLease, Put, Range, Watch};
use etcd_api::etcdserverpb::kv_client::KvClient;
use etcd_api::etcdserverpb::{AlarmRequest, AlarmType, maintenance_client::MaintenanceClient};
use etcd_api::etcdserverpb::{RangeRequest, alarm_request::AlarmAction};
use hyper::body::Incoming;
use hyper::server::conn::http2;
use hyper::service::service_fn;
use hyper_util::rt::{TokioExecutor, TokioIo};
use raftkv::config::FILE_NAME;
use rustix::process::{Pid, Signal, kill_process};
use std::fs;
use std::io::{BufRead, BufReader};
use std::net::TcpListener;
use std::process::{Child, Output, Stdio};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use tokio::task::JoinHandle;
use tokio::time::timeout;
use tower::ServiceExt;
use transport::after;

fn migrate(cluster: &Cluster, options: &[&str], etcd: &Cluster) -> Output {
    with_etcd(cluster, &[&["migrate"], options, &["--from-etcd"]].concat(), etcd).output().unwrap()
}

fn follow(cluster: &Cluster, etcd: &Cluster) -> Child {
    with_etcd(cluster, &["migrate", "--follow", "--from-etcd"], etcd).stderr(Stdio::null()).spawn().unwrap()
}

fn kill(mut child: Child) {
    child.kill().unwrap();
    child.wait().unwrap();
}

/// Returns all keys with their revisions, versions and leases.
fn everything(cluster: &Cluster) -> String {
    let output = cluster.cli(&["export"]);
    assert!(output.status.success(), "{}", stderr(&output));
    String::from_utf8(output.stdout).unwrap()
}

async fn has_reached(cluster: &Cluster, revision: u64) {
    let client = cluster.client();
    eventually("the migration to catch up", async || (client.get("x").await.ok()?.revision >= revision).then_some(()))
        .await;
}

/// Puts and deletes keys until a write is refused. Returns the last acknowledged revision.
fn write_until_refused(client: Client, name: usize) -> JoinHandle<u64> {
    tokio::spawn(async move {
        let mut acknowledged = 0;
        for number in 0.. {
            let key = format!("load/{name}/{}", number % 7);
            let written = match number % 3 {
                0 => client.delete(Delete::key(key)).await.map(|it| it.revision),
                _ => client.put((key, number.to_string())).await.map(|it| it.revision),
            };
            let Ok(revision) = written else { break };
            acknowledged = revision;
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
        acknowledged
    })
}

#[tokio::test(flavor = "multi_thread")]
async fn without_history_all_metadata_is_kept_and_old_watchers_learn_that_they_must_list_again() {
    let (etcd, cluster) = (Cluster::start_open(1).await, Cluster::start(1).await);
    let (there, here) = (etcd.client(), cluster.client());
    for id in [4_711, 4_712] {
        there.create_lease(NewLease::new(Duration::from_secs(600)).with_id(id)).await.unwrap();
    }
    let waiting = there.put(Put::new("lock/z", "first").lease(4_711)).await.unwrap().revision;
    for key in ["lock/a", "large/1", "large/2", "large/1", "gone"] {
        there.put((key, vec![7; 1 << 20])).await.unwrap();
    }
    let revision = there.delete(Delete::key("gone")).await.unwrap().revision;

    assert_says(&migrate(&cluster, &["--dry-run"], &etcd), 0, &["4 keys", "2 leases fit", "this cluster is empty"]);
    assert_eq!(here.get("x").await.unwrap().revision, 1);
    let migrated = migrate(&cluster, &["--history-revisions", "0"], &etcd);
    assert_says(&migrated, 0, &[&format!("migrated revision {revision} with 2 leases")]);
    assert_eq!(everything(&cluster), everything(&etcd));
    assert_eq!(here.show_lease(4_712, false).await.unwrap().0.ttl, Duration::from_secs(600));

    let first_event = async |watch: Watch, from: u64| {
        let mut stream = here.watch(watch.from_revision(from)).await?;
        loop {
            if !timeout(DEADLINE, stream.next()).await.unwrap()?.events.is_empty() {
                return Ok(());
            }
        }
    };
    assert_eq!(here.revoke_lease(4_711).await.unwrap().revision, revision + 1);
    first_event(Watch::key("lock/z"), waiting + 1).await.expect("a candidate keeps waiting for its predecessor");
    for (watch, from) in [
        (Watch::key("lock/z"), waiting),
        (Watch::key("gone"), revision - 1),
        (Watch::range(Range::prefix("lock/")), revision - 1),
    ] {
        assert!(matches!(first_event(watch, from).await, Err(Error::CompactedRevision { .. })));
    }
    assert_says(&migrate(&cluster, &[], &etcd), 8, &["has already finished"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_cut_over_under_load_survives_crashes_and_loses_no_acknowledged_write() {
    let (etcd, mut cluster) = (Cluster::start_open(1).await, Cluster::start(3).await);
    let there = etcd.client();
    let writers: Vec<_> = (0..3).map(|name| write_until_refused(there.clone(), name)).collect();
    let lease = there.create_lease(NewLease::new(Duration::from_secs(2))).await.unwrap().id;
    let following = follow(&cluster, &etcd);
    has_reached(&cluster, there.put(Put::new("expires", "").lease(lease)).await.map_or(2, |it| it.revision)).await;

    let leader = cluster.agreed_leader().await;
    let put = protocol::Request::Put(Put::new("k", "v").into_wire());
    let refused = cluster.connection(leader).await.call(put, None, after(DEADLINE)).await.unwrap();
    assert!(format!("{refused:?}").contains("a migration from etcd is in progress"), "{refused:?}");
    assert_says(&cluster.cli(&["status"]), 0, &["a migration from etcd is in progress"]);
    let read = RangeRequest { key: "x".into(), ..RangeRequest::default() };
    let refused = KvClient::new(grpc(&cluster, &cluster.nodes[0], true).await).range(read).await.unwrap_err();
    assert_eq!(refused.code(), tonic::Code::Unavailable);

    cluster.nodes[leader].kill();
    has_reached(&cluster, there.put(("after", "the crash")).await.unwrap().revision).await;
    cluster.nodes[leader].start();
    kill(following);
    there.put(("while", "nobody follows")).await.unwrap();
    there.compact(there.put(("compacted", "")).await.unwrap().revision).await.unwrap();

    assert_says(&migrate(&cluster, &["--cut-over"], &etcd), 0, &["copying the keys again", "etcd stays fenced"]);
    let revision = cluster.client().get("x").await.unwrap().revision;
    for writer in writers {
        assert!(writer.await.unwrap() <= revision);
    }
    assert_eq!(there.get("x").await.unwrap().revision, revision);
    let without_lease = |all: String| all.lines().filter(|line| !line.contains("expires")).collect::<String>();
    assert_eq!(without_lease(everything(&cluster)), without_lease(everything(&etcd)));
    let statuses = cluster.settled().await;
    assert!(statuses.iter().all(|status| status.state_hash == statuses[0].state_hash));
}

#[tokio::test(flavor = "multi_thread")]
async fn an_interrupted_cut_over_can_be_undone_or_finished_and_only_then_is_the_port_taken_over() {
    let (etcd, mut cluster) = (Cluster::start_open(1).await, Cluster::provision(1));
    let address = format!("127.0.0.1:{}", raftkv::launch::ports::free_runs_of_three(1).unwrap()[0]);
    let path = cluster.nodes[0].folder.join(FILE_NAME);
    let api = format!("\n[api]\ninsecure_allow_anonymous = true\nlisten_after_migration = \"{address}\"\n");
    let theirs = etcd.out().join("n1");
    let tls = format!(
        "api_cert = {:?}\napi_key = {:?}\napi_client_ca = {:?}\n",
        theirs.join("api.crt"),
        theirs.join("api.key"),
        theirs.join("ca.crt")
    );
    let config = fs::read_to_string(&path).unwrap().replace("api_cert = \"api.crt\"\napi_key = \"api.key\"\n", &tls);
    fs::write(&path, config + &api).unwrap();
    cluster.start_all().await;
    etcd.client().put(("k", "1")).await.unwrap();

    assert_says(&migrate(&cluster, &[], &etcd), 8, &["etcd requires a client certificate"]);
    let cut_over = |command| migrate(&cluster, &["--allow-open", "--cut-over", "--stop-etcd", command], &etcd);
    assert_says(&cut_over("exit 3"), 1, &["--stop-etcd has failed", "etcd accepts writes again"]);
    etcd.client().put(("k", "2")).await.unwrap();
    let of_etcd = TcpListener::bind(&address).unwrap();

    // This command is killed while etcd is fenced.
    assert_eq!(cut_over("kill -KILL $PPID").status.code(), None);
    assert!(matches!(etcd.client().delete(Delete::key("k")).await, Err(Error::Corrupt { .. })));
    assert_says(&migrate(&cluster, &["--allow-open", "--follow"], &etcd), 8, &["an earlier cut-over has fenced etcd"]);
    assert_says(&cluster.cli(&["migrate", "--finish"]), 0, &["open at revision 3"]);
    assert_eq!(cluster.client().put(("k", "3")).await.unwrap().revision, 4);
    cluster.nodes[0].logs("stop etcd if it is still running").await;
    drop(of_etcd);
    eventually("the port", async || tokio::net::TcpStream::connect(&address).await.ok()).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_fence_is_lifted_only_after_the_cluster_has_recorded_that_the_attempt_is_abandoned() {
    let (etcd, cluster) = (Cluster::start_open(1).await, Cluster::start(1).await);
    etcd.client().put(("k", "v")).await.unwrap();
    // This proxy stops the new cluster when the command tests the fence.
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let endpoint = listener.local_addr().unwrap().to_string();
    let (channel, node) = (
        grpc(&etcd, &etcd.nodes[0], true).await,
        Pid::from_raw(cluster.nodes[0].child.as_ref().unwrap().id().cast_signed()).unwrap(),
    );
    let has_stopped = Arc::new(AtomicBool::new(false));
    let proxy = service_fn(move |request: hyper::Request<Incoming>| {
        if request.uri().path().ends_with("/DeleteRange") && !has_stopped.swap(true, Ordering::Relaxed) {
            kill_process(node, Signal::STOP).unwrap();
        }
        channel.clone().oneshot(request.map(tonic::body::Body::new))
    });
    tokio::spawn(async move {
        while let Ok((stream, _)) = listener.accept().await {
            tokio::spawn(
                http2::Builder::new(TokioExecutor::new()).serve_connection(TokioIo::new(stream), proxy.clone()),
            );
        }
    });
    let mut command = cluster.cli_at(&cluster.endpoints());
    command.args(["migrate", "--cut-over", "--allow-unknown", "--from-etcd", &endpoint]).stderr(Stdio::piped());
    let mut child = command.spawn().unwrap();
    let mut lines = BufReader::new(child.stderr.take().unwrap()).lines().map(Result::unwrap);
    let mut says = |words| tokio::task::block_in_place(|| lines.any(|line| line.contains(words)));
    assert!(says("abandoning the attempt"));
    assert!(matches!(etcd.client().delete(Delete::key("k")).await, Err(Error::Corrupt { .. })));
    kill_process(node, Signal::CONT).unwrap();
    assert!(says("etcd accepts writes again"));
    assert_eq!(child.wait().unwrap().code(), Some(5));
    etcd.client().put(("k", "later")).await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_plain_copy_stays_closed_while_programs_write() {
    let (etcd, cluster) = (Cluster::start_open(1).await, Cluster::start(1).await);
    let there = etcd.client();
    let writer = write_until_refused(there.clone(), 0);
    // These keys make the command last longer than the pause between two writes.
    for number in 0..20 {
        there.put((format!("large/{number}"), vec![0; 1 << 20])).await.unwrap();
    }
    assert_says(&migrate(&cluster, &[], &etcd), 4, &["programs have written to etcd", "--cut-over"]);
    writer.abort();
    writer.await.unwrap_err();
    there.put(("last", "")).await.unwrap();
    assert_says(&migrate(&cluster, &[], &etcd), 0, &["etcd was not fenced"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn an_idle_follower_exits_when_another_command_has_cut_over() {
    let (etcd, cluster) = (Cluster::start_open(1).await, Cluster::start(1).await);
    let revision = etcd.client().put(("k", "v")).await.unwrap().revision;
    let mut following = follow(&cluster, &etcd);
    has_reached(&cluster, revision).await;
    assert_says(&migrate(&cluster, &["--cut-over"], &etcd), 0, &[]);
    let status = eventually("the follower to exit", || std::future::ready(following.try_wait().unwrap())).await;
    assert_eq!(status.code(), Some(4));
}

#[tokio::test(flavor = "multi_thread")]
async fn the_preflight_check_names_what_does_not_fit_and_changes_nothing() {
    let (etcd, mut cluster) =
        (Cluster::start_open(1).await, Cluster::provision_with(1, &["--value-bytes-max", "2048"]));
    cluster.start_all().await;
    etcd.client().put(("large\x1b", vec![0; 2049])).await.unwrap();
    cluster.client().put(("k", "")).await.unwrap();
    let alarm = AlarmRequest { action: AlarmAction::Activate.into(), member_id: 1, alarm: AlarmType::Corrupt.into() };
    MaintenanceClient::new(grpc(&etcd, &etcd.nodes[0], true).await).alarm(alarm).await.unwrap();
    let refused = migrate(&cluster, &["--cut-over"], &etcd);
    assert_says(&refused, 8, &["raise cluster.value_bytes_max", "must be empty", "member 1 is corrupt", "3 errors"]);
    assert!(!text(&refused).contains('\x1b'));
    cluster.client().put(("k", "still open")).await.unwrap();
    assert_says(&cluster.cli(&["migrate", "--finish"]), 4, &["no migration has started"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn the_way_back_keeps_the_order_of_a_queue_and_warns_about_revisions() {
    let (etcd, cluster) = (Cluster::start_open(1).await, Cluster::start_open(1).await);
    let here = cluster.client();
    let lease = here.create_lease(NewLease::new(Duration::from_secs(600))).await.unwrap().id;
    let queue: Vec<String> = (0..20).map(|number| format!("lock/{}", number * 7 % 20)).collect();
    for key in queue.iter().chain(&queue) {
        here.put(Put::new(key.clone(), "").lease(lease)).await.unwrap();
    }
    assert_says(&with_etcd(&cluster, &["export", "--to-etcd"], &etcd).output().unwrap(), 0, &["Restart every program"]);
    let scan = client::Scan::new(Range::all()).sort_by(client::SortBy::CreateRevision);
    let mut pairs = etcd.client().scan(scan).await.unwrap();
    for key in queue {
        assert_eq!(pairs.next().await.unwrap().unwrap().key, key);
    }
}
