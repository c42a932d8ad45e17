//! Quotas, shared leases, and the commands that show who uses the cluster.

use crate::common::https::{grpc, request, request_as_nobody};
use crate::common::{Cluster, DEADLINE, eventually, stderr};
use axum::body::Body;
use etcd_api::etcdserverpb::kv_client::KvClient;
use etcd_api::etcdserverpb::lease_client::LeaseClient;
use etcd_api::etcdserverpb::watch_client::WatchClient;
use etcd_api::etcdserverpb::watch_request::RequestUnion;
use etcd_api::etcdserverpb::{
    DeleteRangeRequest, LeaseGrantRequest, PutRequest, RangeRequest, WatchCreateRequest, WatchRequest,
};
use etcd_api::v3electionpb::LeaderRequest;
use etcd_api::v3electionpb::election_client::ElectionClient;
use futures_util::future::join_all;
use futures_util::stream::iter;
use futures_util::stream::{FuturesUnordered, StreamExt};
use hyper::Request;
use serde_json::{Value, json};
use tokio::time::timeout;
use tonic::Code;

fn grant() -> LeaseGrantRequest {
    LeaseGrantRequest { ttl: 600, ..LeaseGrantRequest::default() }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_quota_on_data_is_exact_on_every_api_and_survives_a_restart() {
    let mut cluster = Cluster::start(3).await;
    let follower = (cluster.agreed_leader().await + 1) % 3;
    cluster.sh("raftkv-cli put team/old 12; raftkv-cli quota set --prefix team/ --bytes 100 --keys 11");

    let kv = KvClient::new(grpc(&cluster, &cluster.nodes[follower], true).await);
    let put = async |number: u32| {
        let request = PutRequest { key: format!("team/{number}").into(), value: "1".into(), ..PutRequest::default() };
        kv.clone().put(request).await.err()
    };
    let refusals: Vec<_> = join_all((10..40).map(put)).await.into_iter().flatten().collect();
    assert_eq!(refusals.len(), 20);
    assert!(refusals.iter().all(|it| it.code() == Code::ResourceExhausted && it.message().contains("11 keys")));

    cluster.nodes.iter_mut().for_each(|node| node.kill());
    cluster.start_all().await;
    let replace = |bytes: usize| Request::put("/v1/kv/team/old").body(Body::from(vec![b'x'; bytes])).unwrap();
    let refused = request(&cluster, &cluster.nodes[follower], replace(13)).await;
    assert!(refused.json()["detail"].as_str().unwrap().contains("may have 100 B"), "{refused:?}");
    assert!(request(&cluster, &cluster.nodes[follower], replace(12)).await.status.is_success());
    assert_eq!(cluster.sh("raftkv-cli quota"), "prefix\tteam/\tbytes\t100\t100\nprefix\tteam/\tkeys\t11\t11");
    assert_eq!(cluster.sh("raftkv-cli du"), "team/\t11\t100");

    cluster.sh("raftkv-cli quota set --prefix team/ --keys 1; raftkv-cli put team/old 1; raftkv-cli del team/old");
    cluster.says("raftkv-cli put team/old 1", 5, "may have 1 key (endpoint");
    cluster.sh("raftkv-cli quota unset --prefix team/; raftkv-cli put team/old 1");
    cluster.settled().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_quotas_of_a_user_limit_only_that_user() {
    let mut cluster = Cluster::start(3).await;
    let follower = (cluster.agreed_leader().await + 1) % 3;
    let node = &cluster.nodes[follower];
    cluster.sh("raftkv-cli user add other; raftkv-cli user certificate other --ca-dir out/ca --out other
        raftkv-cli quota set --user admin --leases 2 --watches 1");
    let channel = grpc(&cluster, node, true).await;
    let mut leases = LeaseClient::new(channel.clone());
    for _ in 0..2 {
        leases.lease_grant(grant()).await.unwrap();
    }
    assert!(leases.lease_grant(grant()).await.unwrap_err().message().contains("may have 2 leases"));
    cluster.sh("raftkv-cli --cert other/client.crt --key other/client.key lease grant 60s");

    let create = WatchCreateRequest { key: "a".into(), ..WatchCreateRequest::default() };
    let requests = vec![WatchRequest { request_union: Some(RequestUnion::CreateRequest(create)) }; 2];
    let mut stream = WatchClient::new(channel.clone()).watch(iter(requests)).await.unwrap().into_inner();
    let mut reasons = Vec::new();
    for _ in 0..2 {
        reasons.push(timeout(DEADLINE, stream.message()).await.unwrap().unwrap().unwrap().cancel_reason);
    }
    assert_eq!(reasons.iter().filter(|reason| reason.contains("may have 1 watch ")).count(), 1, "{reasons:?}");
    let observe = ElectionClient::new(channel.clone()).observe(LeaderRequest { name: "e".into() }).await;
    assert!(observe.unwrap_err().message().contains("may have 1 watch "));

    cluster.sh("raftkv-cli quota set --user admin --rate 1");
    let kv = KvClient::new(channel);
    let get = async |_| kv.clone().range(RangeRequest { key: "a".into(), ..RangeRequest::default() }).await.err();
    // The first of these calls wait for the rate, and the others exceed the bound on that wait.
    let mut calls: FuturesUnordered<_> = (0..50).map(get).collect();
    let refusal = calls.by_ref().filter_map(std::future::ready).next().await.unwrap();
    assert!(refusal.message().contains("1 request per second"), "{refusal:?}");
    let release = DeleteRangeRequest { key: "lock".into(), ..DeleteRangeRequest::default() };
    kv.clone().delete_range(release).await.unwrap();
    node.logs("\"admin\" at 127.").await;
    cluster.sh("raftkv-cli quota unset --user admin rate");
    assert!(get(0).await.is_none());
}

/// A follower forwards each write as a request if its limits differ from those of the leader.
#[tokio::test(flavor = "multi_thread")]
async fn a_lease_belongs_to_its_client_even_if_a_follower_forwards_the_request() {
    let mut cluster = Cluster::provision(3);
    (1000..).zip(&mut cluster.nodes).for_each(|(keys, node)| node.set("api", "delete_keys_max", keys));
    cluster.start_all().await;
    let follower = (cluster.agreed_leader().await + 1) % 3;
    cluster.sh("raftkv-cli quota set --user admin --leases 1");
    let mut leases = LeaseClient::new(grpc(&cluster, &cluster.nodes[follower], true).await);
    leases.lease_grant(grant()).await.unwrap();
    assert!(leases.lease_grant(grant()).await.unwrap_err().message().contains("may have 1 lease;"));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_quota_on_connections_refuses_the_next_connection() {
    let cluster = Cluster::start(1).await;
    cluster.sh("raftkv-cli role add all; raftkv-cli role grant all read-write --prefix a
        raftkv-cli user add other --role all; raftkv-cli user certificate other --ca-dir out/ca --out other
        raftkv-cli quota set --user other --connections 1");
    let other = "raftkv-cli --cert other/client.crt --key other/client.key";
    let watch = cluster.spawn(&format!("{other} watch a"), "watch.log");
    cluster.until(r"raftkv-cli quota | grep -P 'connections\t1\t1'").await;
    cluster.says(&format!("{other} --timeout 1s put a 1"), 5, "may have 1 connection ");
    drop(watch);
    cluster.until(&format!("{other} put a 1")).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn leaked_leases_leave_a_lock_to_another_program_and_the_verdict_names_their_holder() {
    let mut cluster = Cluster::start(3).await;
    let follower = (cluster.agreed_leader().await + 1) % 3;
    let node = &cluster.nodes[follower];
    cluster.sh("raftkv-cli settings set leases_max 100");
    let leases = LeaseClient::new(grpc(&cluster, node, true).await);
    let granted = join_all((0..200).map(async |_| leases.clone().lease_grant(grant()).await)).await;
    assert_eq!(granted.iter().flatten().count(), 100);

    cluster.sh("raftkv-cli lock job -- true");
    eventually("the warning", async || {
        let status = stderr(&cluster.cli(&["status", "-o", "table"]));
        (status.contains("100 leases") && status.contains("\"admin\" at 127.")).then_some(())
    })
    .await;
    let top: Value = serde_json::from_str(&cluster.sh("raftkv-cli top --once --sort leases -o json")).unwrap();
    assert_eq!((&top["callers"][0]["name"], &top["callers"][0]["leases"]), (&json!("admin"), &json!(100)), "{top}");
}

#[tokio::test(flavor = "multi_thread")]
async fn top_names_the_busiest_caller_and_prefix_only_to_root() {
    let mut cluster = Cluster::start(3).await;
    let follower = (cluster.agreed_leader().await + 1) % 3;
    cluster.sh("raftkv-cli role add writer; raftkv-cli role grant writer read-write --prefix busy/
        raftkv-cli user add busy --role writer; raftkv-cli user certificate busy --ca-dir out/ca --out busy
        raftkv-cli auth enable --become-root");
    let busy = "raftkv-cli --cert busy/client.crt --key busy/client.key";
    let endpoint = cluster.nodes[follower].client_address();
    let script = format!("{busy} --endpoints {endpoint} shell < <(yes 'put busy/jobs/1 value')");
    let _load = cluster.spawn(&script, "load.log");

    let is_named = |top: &Value| {
        let (caller, prefix) = (&top["callers"][0], &top["prefixes"][0]);
        caller["name"] == "busy" && caller["requests_per_second"] != 0 && prefix["prefix"] == "busy/jobs/"
    };
    eventually("the caller", async || {
        is_named(&serde_json::from_str(&cluster.sh("raftkv-cli top --once -o json")).unwrap()).then_some(())
    })
    .await;
    eventually("the caller over HTTP", async || {
        let get = Request::get("/raft/top").body(Body::empty()).unwrap();
        is_named(&request(&cluster, &cluster.nodes[(follower + 1) % 3], get).await.json()).then_some(())
    })
    .await;
    let _watch = cluster.spawn("raftkv-cli watch --prefix busy/", "watch.log");
    eventually("the bytes of the watch", async || {
        let top: Value = serde_json::from_str(&cluster.sh("raftkv-cli top --once -o json")).unwrap();
        let is_watcher = |caller: &&Value| caller["name"] == "admin" && caller["watches"] == 1;
        top["callers"].as_array()?.iter().find(is_watcher)?["bytes_out_per_second"].as_u64().filter(|bytes| *bytes > 0)
    })
    .await;
    for command in ["top --once", "quota list", "quota set --user busy --rate 9", "du other/"] {
        cluster.says(&format!("{busy} {command}"), 7, "error");
    }
    assert_eq!(cluster.sh(&format!("{busy} du busy/")), "busy/jobs/\t1\t16");
}

#[tokio::test(flavor = "multi_thread")]
async fn du_counts_more_folders_than_one_reply_holds() {
    let cluster = Cluster::start(1).await;
    let value = "x".repeat(1000);
    let lines: String =
        (0..3000).map(|it| format!("{}\n", json!({ "key": format!("a/{it:04}/k"), "value": value }))).collect();
    std::fs::write(cluster.folder.path().join("keys.ndjson"), lines).unwrap();
    cluster.sh("raftkv-cli import keys.ndjson");
    let listed = cluster.sh("raftkv-cli du a/");
    assert!(listed.lines().eq((0..3000).map(|it| format!("a/{it:04}/\t1\t1008"))), "{listed}");
    let get = Request::get("/v1/folders?prefix=a/").body(Body::empty()).unwrap();
    let total = request(&cluster, &cluster.nodes[0], get).await.json();
    assert_eq!([&total["keys"], &total["bytes"], &total["more"]], [&json!(3000), &json!(3_024_000), &json!(true)]);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_token_for_metrics_can_do_nothing_else() {
    let cluster = Cluster::start(1).await;
    let token = cluster.sh("raftkv-cli token create prometheus --metrics");
    assert!(cluster.sh("raftkv-cli token list").ends_with("\tmetrics"));
    let status = async |method: &str, path: &str| {
        let asked = Request::builder().method(method).uri(path).header("authorization", format!("Bearer {token}"));
        request_as_nobody(&cluster, &cluster.nodes[0], asked.body(Body::empty()).unwrap()).await.status.as_u16()
    };
    for step in ["true", "raftkv-cli auth disable"] {
        cluster.sh(step);
        assert_eq!([status("GET", "/metrics").await, status("GET", "/raft/health").await], [200, 200]);
        for (method, path) in
            [("PUT", "/v1/kv/a"), ("GET", "/v1/range"), ("GET", "/raft/top"), ("POST", "/v3/kv/range")]
        {
            assert!(matches!(status(method, path).await, 401 | 403), "{step}: {path}");
        }
    }
}
