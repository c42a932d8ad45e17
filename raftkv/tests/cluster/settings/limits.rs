//! Changes each limit of a running cluster, and sees it act.

use super::{refused, verdict_until};
use crate::common::https::{request, url};
use crate::common::load::Load;
use crate::common::{Cluster, eventually};
use axum::body::Body;
use axum::http::{Request, StatusCode};
use client::{Client, Error, Get, Operation, Put, Transaction};
use protocol::Response;
use protocol::proto::client as wire;
use std::time::Duration;
use transport::after;

async fn is_compacted(client: &Client, revision: u64) -> bool {
    matches!(client.get(Get::new("k").at_revision(revision)).await, Err(Error::CompactedRevision { .. }))
}

#[tokio::test(flavor = "multi_thread")]
async fn the_sizes_of_keys_and_values_change_for_clients_that_are_already_connected() {
    let mut cluster = Cluster::provision_with(3, &["--key-bytes-max", "256", "--value-bytes-max", "2048"]);
    cluster.start_all().await;
    let (load, client) = (Load::start(&cluster).await, cluster.client());
    let follower = (cluster.agreed_leader().await + 1) % 3;
    let follower = &cluster.nodes[follower];
    let put_over_http = async |bytes: usize| {
        request(
            &cluster,
            follower,
            Request::put(url(follower, "/v1/kv/http")).body(Body::from(vec![1; bytes])).unwrap(),
        )
        .await
        .status
    };
    let (key, value) = ("k".repeat(20_000), vec![1; 1 << 20]);
    assert!(matches!(client.put((key.clone(), value.clone())).await, Err(Error::TooLarge { .. })));
    assert_eq!(put_over_http(4000).await, StatusCode::PAYLOAD_TOO_LARGE);

    cluster.run("settings set key_bytes_max 32KiB");
    cluster.run("settings set value_bytes_max 1MiB");
    client.put((key.clone(), value.clone())).await.unwrap();
    assert_eq!(client.get(key).await.unwrap().kv.unwrap().value, value);
    assert!(put_over_http(1 << 20).await.is_success());

    cluster.run("settings set value_bytes_max 1KiB");
    assert!(matches!(client.put(("k", vec![1; 1025])).await, Err(Error::TooLarge { .. })));
    assert_eq!(put_over_http(1025).await, StatusCode::PAYLOAD_TOO_LARGE);
    load.finish().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_product_still_works_with_the_lowest_sizes_and_accepts_the_highest() {
    let mut cluster = Cluster::provision(1);
    cluster.nodes[0].set("resources", "memory_mib", 128);
    cluster.start_all().await;
    for setting in ["key_bytes_max 128", "value_bytes_max 1KiB", "transaction_operations_max 16"] {
        cluster.run(&format!("settings set {setting}"));
    }
    for line in ["lock nightly -- true", "user add app", "token create app"] {
        cluster.run(line);
    }
    cluster.run("settings set value_bytes_max 30MiB");
    // The node gets a third of the timeout, and a busy machine needs seconds for this value.
    let client = cluster.patient_client();
    client.put(("k", vec![1; 30 << 20])).await.unwrap();
    assert_eq!(client.get("k").await.unwrap().kv.unwrap().value.len(), 30 << 20);
}

#[tokio::test(flavor = "multi_thread")]
async fn the_limits_on_transactions_leases_and_sessions_act_at_once() {
    let cluster = Cluster::start(3).await;
    let (load, client) = (Load::start(&cluster).await, cluster.client());
    for setting in ["transaction_operations_max 16", "leases_max 1", "lease_keys_max 1"] {
        cluster.run(&format!("settings set {setting}"));
    }
    let puts = (0..17).fold(Transaction::new(), |all, number| all.then(Operation::put((format!("k{number}"), "v"))));
    assert!(client.transaction(puts.clone()).await.unwrap_err().to_string().contains("the 16 compares"));
    let lease = client.grant_lease(Duration::from_secs(600)).await.unwrap();
    assert!(client.grant_lease(Duration::from_secs(600)).await.unwrap_err().to_string().contains("leases_max"));
    client.put(Put::new("a", "v").lease(lease.id())).await.unwrap();
    assert!(client.put(Put::new("b", "v").lease(lease.id())).await.unwrap_err().to_string().contains("lease_keys_max"));

    cluster.run("settings set sessions_max 1");
    let session = Request::post(url(&cluster.nodes[0], "/v1/sessions")).body(Body::empty()).unwrap();
    assert!(request(&cluster, &cluster.nodes[0], session).await.json().to_string().contains("sessions_max"));

    cluster.run("settings unset transaction_operations_max");
    client.transaction(puts).await.unwrap();
    load.finish().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_retention_and_the_quota_act_at_once_and_history_gives_way_if_it_may() {
    let cluster = Cluster::start(1).await;
    let client = cluster.client();
    let overwrite = async || {
        let mut value = vec![0; 1 << 20];
        rand::fill(&mut value[..]);
        client.put(("k", value)).await.map(|written| written.revision)
    };
    for setting in ["compact_early off", "compact_age_min 1s", "quota_mib 16"] {
        cluster.run(&format!("settings set {setting}"));
    }
    let first = overwrite().await.unwrap();
    let refusal = eventually("a full store", async || overwrite().await.err()).await;
    assert!(refusal.to_string().contains("quota") && !is_compacted(&client, first).await, "{refusal}");

    cluster.run("settings set compact_early TRUE");
    // RocksDB may have freed some space by itself, so the writes continue.
    eventually("an early compaction", async || {
        let _refused_or_not = overwrite().await;
        cluster.nodes[0].log().contains("compacting early").then_some(())
    })
    .await;
    let last = eventually("space for writes", async || overwrite().await.ok()).await;
    assert!(is_compacted(&client, first).await);
    verdict_until(&cluster, |verdict| verdict.contains("history was compacted early")).await;

    for setting in ["quota_mib none", "compact_age none", "compact_revisions 1"] {
        cluster.run(&format!("settings set {setting}"));
    }
    for _ in 0..3 {
        overwrite().await.unwrap();
    }
    eventually("a compaction", async || is_compacted(&client, last).await.then_some(())).await;
    verdict_until(&cluster, |verdict| !verdict.contains("compacted early")).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_new_session_stores_as_many_responses_as_the_setting_allows() {
    let cluster = Cluster::start(1).await;
    cluster.run("settings set session_answers_max 1,030");
    let connection = cluster.connection(0).await;
    let opened = connection
        .call(protocol::Request::SessionOpen(wire::SessionOpenRequest::default()), None, after(crate::common::DEADLINE))
        .await;
    let Ok(Response::SessionOpen(wire::SessionOpenReply { session, .. })) = opened else { panic!("{opened:?}") };
    let put = |sequence| {
        let session = Some(wire::SessionCall { session, sequence, oldest: 1 });
        connection.call(
            protocol::Request::Put(wire::PutRequest { key: "k".into(), session, ..Default::default() }),
            None,
            after(crate::common::DEADLINE),
        )
    };
    let responses = futures_util::future::join_all((1..=1040).map(put)).await;
    assert_eq!(responses.iter().filter(|response| matches!(response, Ok(Response::Put(_)))).count(), 1030);
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow: make test-all"]
async fn a_shorter_age_applies_to_the_history_from_before_the_change() {
    let cluster = Cluster::start(1).await;
    let client = cluster.client();
    let first = client.put(("k", "1")).await.unwrap().revision;
    client.put(("k", "2")).await.unwrap();
    tokio::time::sleep(Duration::from_secs(40)).await;
    cluster.run("settings set compact_age 1m");
    eventually("a compaction", async || is_compacted(&client, first).await.then_some(())).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn wrong_names_and_values_are_explained() {
    let cluster = Cluster::start(1).await;
    for (line, expected) in [
        ("settings set qouta 1GiB", "did you mean quota_mib?"),
        ("settings get colour", "raftkv-cli settings list"),
        ("settings set quota_mib 1MiB", "use 16MiB to 16TiB, or none"),
        ("settings set leases_max -1", "not a whole number"),
        ("settings set compact_age 90", "such as 500ms, 90m or 7d"),
        ("settings set election_timeout_ms 100", "lower heartbeat_interval_ms to 33ms"),
        ("settings set lease_reads TRUE", "stop all nodes"),
        ("settings unset lease_reads", "stop all nodes"),
        ("member update n1 --priority 101", "0..=100"),
    ] {
        let message = refused(&cluster, line, 2);
        assert!(message.contains(expected), "{line}: {message}");
    }
    assert!(!cluster.run("settings list -o plain").contains("\tcluster\t"));
}
