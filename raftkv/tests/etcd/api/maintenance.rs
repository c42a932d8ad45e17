//! Tests what operators' tools for etcd rely on: alarms, snapshots, metrics and large deletes.

use super::{get, put, refusal};
use crate::common::https::{grpc, request, request_as_nobody, url};
use crate::common::{Cluster, TestNode, eventually, stderr, tool};
use axum::body::Body;
use axum::http::Request;
use etcd_api::etcdserverpb::alarm_request::AlarmAction;
use etcd_api::etcdserverpb::kv_client::KvClient;
use etcd_api::etcdserverpb::maintenance_client::MaintenanceClient;
use etcd_api::etcdserverpb::{
    AlarmMember, AlarmRequest, AlarmType, DeleteRangeRequest, PutRequest, SnapshotRequest, StatusRequest,
};
use raftkv::config::FILE_NAME;
use sha2::{Digest, Sha256};
use std::fs;
use std::process::Command;
use tonic::Code;

/// Starts a cluster with these lines in the section `[api]`.
async fn start(count: u16, api: &str) -> Cluster {
    let mut cluster = Cluster::provision(count);
    for node in &cluster.nodes {
        let path = node.folder.join(FILE_NAME);
        fs::write(&path, format!("{}\n[api]\n{api}\n", fs::read_to_string(&path).unwrap())).unwrap();
    }
    cluster.start_all().await;
    cluster
}

#[tokio::test(flavor = "multi_thread")]
async fn an_alarm_that_is_raised_on_one_member_holds_on_all_until_it_is_disarmed() {
    let mut cluster = Cluster::start(3).await;
    let leader = cluster.agreed_leader().await;
    let (one, other) = (&cluster.nodes[(leader + 1) % 3], &cluster.nodes[(leader + 2) % 3]);
    let channels = [grpc(&cluster, one, true).await, grpc(&cluster, other, true).await];
    let alarm = async |node: usize, action: AlarmAction, kind: AlarmType| {
        let request = AlarmRequest { action: action.into(), member_id: 123, alarm: kind.into() };
        MaintenanceClient::new(channels[node].clone()).alarm(request).await.unwrap().into_inner().alarms
    };
    let mut kv = KvClient::new(channels[1].clone());
    let delete = || DeleteRangeRequest { key: "a".into(), ..DeleteRangeRequest::default() };
    for (kind, code) in [(AlarmType::Nospace, Code::ResourceExhausted), (AlarmType::Corrupt, Code::DataLoss)] {
        let raised = [AlarmMember { member_id: 123, alarm: kind.into() }];
        assert_eq!(alarm(0, AlarmAction::Activate, kind).await, raised);
        assert_eq!(alarm(1, AlarmAction::Get, AlarmType::None).await, raised);
        assert_eq!(refusal(kv.put(put("a", "1")).await).0, code);
        assert_eq!(kv.delete_range(delete()).await.is_ok(), kind == AlarmType::Nospace);
        kv.range(get("a")).await.unwrap();

        let status = MaintenanceClient::new(channels[1].clone()).status(StatusRequest {}).await.unwrap();
        assert_eq!(status.get_ref().errors, [format!("memberID:123 alarm:{} ", kind.as_str_name())]);
        let health = request_as_nobody(&cluster, other, Request::get("/health").body(Body::empty()).unwrap()).await;
        assert_eq!(health.json()["reason"], format!("ALARM {}", kind.as_str_name()));
        assert!(stderr(&cluster.cli(&["put", "a", "1"])).contains("etcdctl alarm disarm"));

        assert_eq!(alarm(1, AlarmAction::Deactivate, kind).await, raised);
        assert_eq!(alarm(0, AlarmAction::Deactivate, kind).await, []);
        kv.put(put("a", "1")).await.unwrap();
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_snapshot_has_the_checksum_of_etcd_and_restores_a_cluster() {
    let cluster = Cluster::start(1).await;
    cluster.sh("head -c 3M /dev/urandom | raftkv-cli put large -");
    let mut maintenance = MaintenanceClient::new(grpc(&cluster, &cluster.nodes[0], true).await);
    // More downloads are abandoned than the node keeps open at a time.
    for _ in 0..6 {
        eventually("a free slot", async || maintenance.clone().snapshot(SnapshotRequest {}).await.ok()).await;
    }
    let mut file = Vec::new();
    let mut responses = maintenance.snapshot(SnapshotRequest {}).await.unwrap().into_inner();
    while let Some(response) = responses.message().await.unwrap() {
        file.extend(response.blob);
    }
    let (content, checksum) = file.split_at(file.len() - 32);
    assert_eq!((content.len() % 512, checksum), (0, &Sha256::digest(content)[..]));
    fs::write(cluster.path("etcd.db"), file).unwrap();
    cluster.says("raftkv-cli import etcd.db", 2, "raftkv restore");
    assert_eq!(cluster.restored("etcd.db", 1).await.sh("raftkv-cli export"), cluster.sh("raftkv-cli export"));
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs etcd: make test-all"]
async fn etcdctl_saves_a_snapshot_that_verifies() {
    let cluster = Cluster::start(1).await;
    cluster.sh(&format!(". out/admin/env; {} snapshot save etcd.db", tool("etcd", "etcdctl").display()));
    cluster.sh("raftkv-cli snapshot verify etcd.db");
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow: make test-all"]
async fn the_limit_on_deleted_keys_is_a_setting_that_also_holds_for_a_follower() {
    // Each of the keys counts as 1,025 keys because of its value.
    for (setting, fits) in [("", true), ("delete_keys_max = 100000", false)] {
        let mut cluster = start(2, setting).await;
        let follower = 1 - cluster.agreed_leader().await;
        let mut kv = KvClient::new(grpc(&cluster, &cluster.nodes[follower], true).await);
        for number in 0..100 {
            let value = vec![0; 1 << 20].into();
            kv.put(PutRequest { key: format!("dir/{number}").into(), value, ..PutRequest::default() }).await.unwrap();
        }
        let delete = DeleteRangeRequest { key: "dir/".into(), range_end: "dir0".into(), prev_kv: false };
        let deleted =
            kv.delete_range(delete).await.map(|it| (it.get_ref().deleted, it.get_ref().header.unwrap().revision));
        assert_eq!(deleted.ok(), fits.then_some((100, 102)));
    }
}

async fn metrics(cluster: &Cluster, node: &TestNode, accept: &str) -> (String, String) {
    let get = Request::get(url(node, "/metrics")).header("accept", accept).body(Body::empty()).unwrap();
    let answer = request(cluster, node, get).await;
    (answer.header("content-type").to_owned(), String::from_utf8(answer.body.to_vec()).unwrap())
}

#[tokio::test(flavor = "multi_thread")]
async fn the_format_of_the_metrics_follows_accept() {
    for (setting, is_default_open) in [("", true), ("etcd_metrics = true", false)] {
        let cluster = start(1, setting).await;
        for (accept, is_open) in [
            ("*/*", is_default_open),
            ("text/plain;version=0.0.4", false),
            ("application/openmetrics-text;version=1.0.0;q=0.5, text/plain;q=0.3,*/*;q=0.1", true),
            ("application/openmetrics-text;q=0.2,TEXT/PLAIN", false),
        ] {
            let (kind, text) = metrics(&cluster, &cluster.nodes[0], accept).await;
            assert_eq!((kind.contains("openmetrics"), text.ends_with("# EOF\n")), (is_open, is_open), "{accept}");
            assert_eq!(text.contains("\netcd_server_has_leader 1\n"), !is_default_open);
        }
    }
}

/// Expressions over every metric that etcd's alert rules use, each with the alert that uses it.
const EXPRESSIONS: [(&str, &str); 12] = [
    ("MembersDown", r#"count without (To) (rate(etcd_network_peer_sent_failures_total{To!=""}[5m]) > 0)"#),
    ("NoLeader", "etcd_server_has_leader == 1"),
    ("LeaderChanges", "etcd_server_leader_changes_seen_total >= 1"),
    ("FailedRequests", r#"grpc_server_handled_total{grpc_code="OutOfRange",grpc_method="Range"} == 1"#),
    ("Requests", r#"grpc_server_handled_total{grpc_code="OK",grpc_service="etcdserverpb.KV",grpc_method="Put"} > 0"#),
    (
        "RequestsSlow",
        r#"histogram_quantile(0.99, rate(grpc_server_handling_seconds_bucket{grpc_type="unary"}[5m])) > 0"#,
    ),
    ("CommunicationSlow", "histogram_quantile(0.99, rate(etcd_network_peer_round_trip_time_seconds_bucket[5m])) > 0"),
    ("FailedProposals", "rate(etcd_server_proposals_failed_total[5m]) == 0"),
    ("FsyncDurations", "histogram_quantile(0.99, rate(etcd_disk_wal_fsync_duration_seconds_bucket[5m])) > 0"),
    ("CommitDurations", "histogram_quantile(0.99, rate(etcd_disk_backend_commit_duration_seconds_bucket[5m])) > 0"),
    ("QuotaLowSpace", "etcd_mvcc_db_total_size_in_bytes / etcd_server_quota_backend_bytes < 0.95"),
    ("Fragmentation", "etcd_mvcc_db_total_size_in_use_in_bytes / etcd_mvcc_db_total_size_in_bytes == 1"),
];

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs prometheus: make test-all"]
async fn rules_for_etcd_find_their_metrics() {
    let mut cluster = start(3, "etcd_metrics = true").await;
    let leader = cluster.agreed_leader().await;
    cluster.nodes[(leader + 1) % 3].stop();
    let node = &cluster.nodes[leader];
    let mut kv = KvClient::new(grpc(&cluster, node, true).await);
    kv.range(etcd_api::etcdserverpb::RangeRequest { revision: 99, ..get("a") }).await.unwrap_err();
    let scrape = async |accept| {
        kv.clone().put(put("a", "1")).await.unwrap();
        metrics(&cluster, node, accept).await.1
    };
    let failures = |text: &str| {
        text.lines().find(|line| line.starts_with("etcd_network_peer_sent_failures_total{")).map(str::to_owned)
    };
    let before =
        eventually("a failure", async || Some(scrape("*/*").await).filter(|text| failures(text).is_some())).await;
    let after =
        eventually("more failures", async || Some(scrape("*/*").await).filter(|it| failures(it) != failures(&before)))
            .await;

    let promtool = tool("prometheus", "usr/bin/promtool");
    for accept in ["text/plain", "application/openmetrics-text"] {
        fs::write(cluster.path("page"), scrape(accept).await).unwrap();
        let checked = Command::new(&promtool)
            .args(["check", "metrics"])
            .stdin(fs::File::open(cluster.path("page")).unwrap())
            .output();
        // Code 3 reports names that do not follow the conventions, which some of etcd's names do not.
        assert!(matches!(checked.as_ref().unwrap().status.code(), Some(0 | 3)), "{checked:?}");
    }
    let samples = |text: &str| -> Vec<(String, String)> {
        let lines = text.lines().filter(|line| line.starts_with("etcd_") || line.starts_with("grpc_"));
        lines.map(|line| line.rsplit_once(' ').unwrap()).map(|(name, value)| (name.into(), value.into())).collect()
    };
    let before: std::collections::HashMap<_, _> = samples(&before).into_iter().collect();
    let series = samples(&after).into_iter().map(|(name, value)| {
        serde_json::json!({ "values": format!("{} {value}", before.get(&name).map_or("0", String::as_str)), "series": name })
    });
    let checks = EXPRESSIONS.map(|(alert, expression)| {
        let found = format!(r#"label_replace(group({expression}), "alert", "{alert}", "", "")"#);
        serde_json::json!({ "expr": found, "eval_time": "1m", "exp_samples": [{ "labels": format!("{{alert=\"{alert}\"}}"), "value": 1 }] })
    });
    let test = serde_json::json!({ "tests": [{ "interval": "1m", "input_series": series.collect::<Vec<_>>(), "promql_expr_test": checks }] });
    fs::write(cluster.path("test.yml"), test.to_string()).unwrap();
    let tested = Command::new(&promtool).args(["test", "rules"]).arg(cluster.path("test.yml")).output().unwrap();
    assert!(tested.status.success(), "{}{}", String::from_utf8_lossy(&tested.stdout), stderr(&tested));
}
