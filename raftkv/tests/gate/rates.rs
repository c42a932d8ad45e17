//! Every request is counted and limited, and a rate quota only delays the clients that would not retry.

use super::{add_root, authorized, client_of, get, post};
use crate::common::https::{grpc, http2, request, request_as_nobody, url};
use crate::common::{Cluster, DEADLINE, eventually, tool};
use axum::body::Body;
use etcd_api::etcdserverpb::kv_client::KvClient;
use etcd_api::etcdserverpb::maintenance_client::MaintenanceClient;
use etcd_api::etcdserverpb::watch_client::WatchClient;
use etcd_api::etcdserverpb::watch_request::RequestUnion;
use etcd_api::etcdserverpb::{PutRequest, RangeRequest, StatusRequest, WatchCreateRequest, WatchRequest};
use futures_util::StreamExt;
use futures_util::future::{join_all, ready};
use futures_util::stream::{FuturesUnordered, iter};
use hyper::Request;
use protocol::proto::operations::request::Kind;
use protocol::proto::operations::{Empty, Times, TimesRequest};
use std::collections::BTreeSet;
use std::time::{Duration, Instant};
use tokio::time::{sleep, timeout};

const RATE: usize = 10;
/// An idle user can send the requests of one second at once, so this many take two seconds.
const BURST: usize = 3 * RATE;
const BURST_TIME_MIN: Duration = Duration::from_millis(1500);
/// Less time than [`BURST`] requests would wait at a rate of 1, and less than a call may wait.
const WITHOUT_WAITING: Duration = Duration::from_secs(20);
const COUNTED_PATHS: [&str; 3] = ["/raft/log", "/v1/times", "/metrics"];

async fn cluster_with_rate(rate: usize) -> Cluster {
    let cluster = Cluster::start(1).await;
    cluster.sh(&format!("raftkv-cli quota set --user admin --rate {rate}"));
    cluster
}

fn range() -> RangeRequest {
    RangeRequest { key: "k".into(), ..RangeRequest::default() }
}

fn times() -> Kind {
    Kind::Times(TimesRequest::default())
}

/// Sends [`BURST`] requests at once, and returns their distinct statuses.
async fn statuses(cluster: &Cluster, path: &str, build: fn(&str) -> Request<Body>) -> BTreeSet<u16> {
    let connection = http2(cluster, &cluster.nodes[0]).await;
    let url = url(&cluster.nodes[0], path);
    let send = async |_| connection.clone().send_request(build(&url)).await.unwrap().status().as_u16();
    timeout(WITHOUT_WAITING, join_all((0..BURST).map(send))).await.expect(path).into_iter().collect()
}

#[tokio::test(flavor = "multi_thread")]
async fn grpc_calls_wait_for_the_rate() {
    let cluster = cluster_with_rate(RATE).await;
    let kv = KvClient::new(grpc(&cluster, &cluster.nodes[0], true).await);
    let began = Instant::now();
    let calls = (0..BURST / 2).map(async |_| {
        kv.clone().put(PutRequest { key: "k".into(), ..PutRequest::default() }).await.unwrap();
        kv.clone().range(range()).await.unwrap();
    });
    timeout(DEADLINE, join_all(calls)).await.unwrap();
    assert!(began.elapsed() >= BURST_TIME_MIN, "the quota had no effect");
}

#[tokio::test(flavor = "multi_thread")]
async fn only_the_grpc_calls_beyond_thirty_seconds_of_the_rate_are_refused() {
    let cluster = cluster_with_rate(1).await;
    let kv = KvClient::new(grpc(&cluster, &cluster.nodes[0], true).await);
    let mut calls: FuturesUnordered<_> = (0..100).map(async |_| kv.clone().range(range()).await).collect();
    let mut served = 0;
    let mut refused = 0;
    let read = async {
        // The third call can be served only after it has waited.
        while served < 3 || refused < 40 {
            match calls.next().await.expect("some calls wait") {
                Ok(_) => served += 1,
                Err(status) if status.message().contains("1 request per second") => refused += 1,
                Err(status) => panic!("{status}"),
            }
        }
    };
    timeout(WITHOUT_WAITING, read).await.expect("the other calls are refused at once");
    assert!(refused <= 72, "{refused} of 100 calls were refused");
}

#[tokio::test(flavor = "multi_thread")]
async fn the_creation_of_a_watch_waits_for_the_rate() {
    let cluster = cluster_with_rate(RATE).await;
    let mut watches = WatchClient::new(grpc(&cluster, &cluster.nodes[0], true).await);
    let create = WatchCreateRequest { key: "k".into(), ..WatchCreateRequest::default() };
    let requests = vec![WatchRequest { request_union: Some(RequestUnion::CreateRequest(create)) }; BURST];
    let began = Instant::now();
    let mut stream = watches.watch(iter(requests)).await.unwrap().into_inner();
    for _ in 0..BURST {
        let response = timeout(DEADLINE, stream.message()).await.unwrap().unwrap().unwrap();
        assert!(response.created && !response.canceled, "{response:?}");
    }
    assert!(began.elapsed() >= BURST_TIME_MIN, "the quota had no effect");
    cluster.sh("raftkv-cli put k v");
    let events = stream.take(BURST).filter(|response| ready(response.as_ref().unwrap().events.len() == 1));
    assert_eq!(timeout(DEADLINE, events.count()).await.unwrap(), BURST);
}

#[tokio::test(flavor = "multi_thread")]
async fn http_requests_over_the_rate_are_refused_at_once() {
    let cluster = cluster_with_rate(1).await;
    let gateway = statuses(&cluster, "/v3/kv/range", |url| post(url, r#"{"key": "aw=="}"#)).await;
    assert!(gateway.contains(&429), "{gateway:?}");
    for path in ["/v1/range?prefix=k"].into_iter().chain(COUNTED_PATHS) {
        let statuses = statuses(&cluster, path, get).await;
        assert!(statuses.contains(&503), "{path}: {statuses:?}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn maintenance_requests_wait_for_the_rate() {
    let cluster = cluster_with_rate(RATE).await;
    let client = cluster.client();
    let began = Instant::now();
    for _ in 0..BURST {
        client.operate::<Times>(cluster.nodes[0].client_address(), times()).await.unwrap();
    }
    assert!(began.elapsed() >= BURST_TIME_MIN, "the quota had no effect");
}

#[tokio::test(flavor = "multi_thread")]
async fn probes_status_and_quota_commands_are_free() {
    let cluster = cluster_with_rate(1).await;
    let node = &cluster.nodes[0];
    for path in ["/livez", "/readyz", "/health", "/raft/status"] {
        assert_eq!(statuses(&cluster, path, get).await, [200].into(), "{path}");
    }
    let client = cluster.client();
    let channel = grpc(&cluster, node, true).await;
    let ask = async {
        for _ in 0..BURST {
            client.status().await.unwrap();
            MaintenanceClient::new(channel.clone()).status(StatusRequest {}).await.unwrap();
            for kind in [Kind::Report(Empty {}), Kind::Quotas(Empty {})] {
                client.operate::<Empty>(node.client_address(), kind).await.unwrap();
            }
        }
    };
    timeout(WITHOUT_WAITING, ask).await.expect("these requests do not wait");

    // After the first refusal, a counted request would have to wait for half a minute.
    let kv = KvClient::new(channel);
    let mut calls: FuturesUnordered<_> = (0..100).map(async |_| kv.clone().range(range()).await).collect();
    while calls.next().await.unwrap().is_ok() {}
    for command in ["status", "quota list", "quota set --user admin --leases 9", "quota unset --user admin"] {
        cluster.sh(&format!("raftkv-cli {command} --timeout 10s"));
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn top_counts_requests_that_name_no_key() {
    let cluster = Cluster::start(1).await;
    let node = &cluster.nodes[0];
    let names = ["log", "times", "metrics", "maintenance"];
    cluster.sh("raftkv-cli auth enable --become-root");
    names.iter().for_each(|name| add_root(&cluster, name));
    let tokens: Vec<_> = names[..3].iter().map(|name| cluster.sh(&format!("raftkv-cli token create {name}"))).collect();
    let client = client_of(&cluster, 0, "maintenance");
    let load = async {
        loop {
            for (path, token) in COUNTED_PATHS.iter().zip(&tokens) {
                let response =
                    request_as_nobody(&cluster, node, authorized(get(path), &format!("Bearer {token}"))).await;
                assert_eq!(response.status, 200, "{response:?}");
            }
            client.operate::<Times>(node.client_address(), times()).await.unwrap();
            sleep(Duration::from_millis(20)).await;
        }
    };
    let counted = join_all(names.map(async |name| {
        eventually(&format!("the requests of {name} in top"), async || {
            let top = request(&cluster, node, get("/raft/top")).await.json();
            let mut callers = top["callers"].as_array()?.iter();
            callers.any(|caller| caller["name"] == name && caller["requests_per_second"] != 0).then_some(())
        })
        .await;
    }));
    tokio::select! {
        _ = counted => {}
        () = load => {}
    }
}

fn etcdctl(cluster: &Cluster) -> String {
    let program = tool("etcd", "etcdctl");
    let endpoint = url(&cluster.nodes[0], "");
    format!("{} --endpoints {endpoint} --cacert $RAFTKV_CA --cert $RAFTKV_CERT --key $RAFTKV_KEY", program.display())
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs etcd: make test-all"]
async fn the_watches_of_etcdctl_survive_a_restart_under_a_rate_quota() {
    let mut cluster = Cluster::start(1).await;
    // etcdctl exits at the end of its input. A pipe that it has also opened for writing has no end.
    cluster.sh("mkfifo input");
    let _watches = cluster.spawn(&format!("{} watch -i <>input", etcdctl(&cluster)), "events");
    cluster.sh(&format!("for _ in $(seq {BURST}); do echo 'watch --rev 1 k'; done >input; raftkv-cli put k before"));
    cluster.until(&format!("test $(grep -c ^before events) = {BURST}")).await;
    cluster.sh(&format!("raftkv-cli quota set --user admin --rate {RATE}"));

    cluster.nodes[0].stop();
    cluster.start_all().await;
    cluster.sh("raftkv-cli put k after");
    cluster.until(&format!("grep quota events || test $(grep -c ^after events) = {BURST}")).await;
    assert_eq!(cluster.sh("grep -m 1 quota events || true"), "");
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs etcd: make test-all"]
async fn the_locks_of_etcdctl_work_under_a_rate_quota() {
    let cluster = cluster_with_rate(5).await;
    let lock = format!("{} lock job -- sh -c 'echo enter; echo leave'", etcdctl(&cluster));
    let output = cluster.sh(&format!("seq 6 | xargs -P 6 -I % {lock}"));
    assert_eq!(output, ["enter\nleave"; 6].join("\n"));
}
