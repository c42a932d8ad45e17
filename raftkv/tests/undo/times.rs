//! Reads by time, through the CLI and the HTTP API.

use super::{moment, now_ms};
use crate::common::bed::Bed;
use crate::common::https::request;
use crate::common::{Cluster, eventually};
use axum::body::Body;
use hyper::Request;
use protocol::proto::operations::TimesRequest;
use serde_json::Value;

#[tokio::test(flavor = "multi_thread")]
async fn every_read_takes_a_time_which_survives_a_restart() {
    let mut cluster = Cluster::start(3).await;
    cluster.sh("raftkv-cli put color red");
    let red = moment().await;
    cluster.sh("raftkv-cli put color green");
    cluster.nodes.iter_mut().for_each(|node| node.kill());
    let green = moment().await;
    cluster.start_all().await;
    cluster.sh("raftkv-cli put color blue");

    assert_eq!(cluster.sh(&format!("raftkv-cli get color --at {red}")), "red");
    assert_eq!(cluster.sh(&format!("raftkv-cli scan --at {green} --level stale")), "color\tgreen");
    assert!(cluster.sh(&format!("raftkv-cli export --at {red}")).contains("red"));
    assert_eq!(cluster.sh(&format!("raftkv-cli watch color --at {green} --count 1")), "put\tcolor\tblue");
    cluster.says(&format!("TZ=JST-9 raftkv-cli get color --at {red}"), 0, "JST is revision 2");
    assert_eq!(cluster.sh("raftkv-cli history color | head -1"), "2\tput\tred");
    let history = cluster.sh("raftkv-cli history color -o json");
    let time = |line| serde_json::from_str::<Value>(line).unwrap()["time"].as_str().unwrap().to_owned();
    let times: Vec<String> = history.lines().map(time).collect();
    assert!([&times[0], &red, &times[1], &green, &times[2]].is_sorted(), "{history}");

    for node in &cluster.nodes {
        let get = async |path: String| request(&cluster, node, Request::get(path).body(Body::empty()).unwrap()).await;
        let found = get(format!("/v1/kv/color?at={}", red.replace('Z', "+00:00"))).await;
        assert_eq!((&found.body[..], found.headers["raftkv-at-revision"].to_str().unwrap()), (&b"red"[..], "2"));
        assert_eq!(get(format!("/v1/range?prefix=&at={green}")).await.json()["kvs"][0]["value"], "green");
        assert_eq!(get("/v1/times?revisions=1,3".into()).await.json()["times"], serde_json::json!([null, times[1]]));
        for (at, status) in [("14:05", 400), ("2999-01-01T00:00:00Z", 400), ("1h", 410)] {
            let refused = get(format!("/v1/kv/color?at={at}")).await;
            assert_eq!(refused.status, status);
            assert!(refused.json()["detail"].as_str().unwrap().contains("the oldest available time is"));
        }
    }

    assert_eq!(cluster.sh(&format!("raftkv-cli compact --at {green}")), "3");
    cluster.says(&format!("raftkv-cli get color --at {red}"), 1, "has been compacted; the oldest available time is");
    cluster.says("raftkv-cli get color --at 1200", 2, "the oldest available time is");
    cluster.says("raftkv-cli get color --at 2999-01-01", 2, "is in the future");
    assert_eq!(cluster.sh(&format!("raftkv-cli get color --at {green}")), "green");
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "takes minutes: make test-long"]
async fn a_node_that_restarts_more_often_than_the_age_still_compacts() {
    let mut cluster = Cluster::start(1).await;
    cluster.sh("raftkv-cli put color red; raftkv-cli put color green; raftkv-cli settings set compact_age 1m");
    for _ in 0..200 {
        moment().await;
        // This write also records the time that has passed.
        cluster.sh("raftkv-cli put other x");
        cluster.nodes[0].stop();
        cluster.start_all().await;
        if !cluster.cli(&["get", "color", "--rev", "2"]).status.success() {
            return cluster.says("raftkv-cli get color --rev 2", 1, "compacted");
        }
    }
    panic!("the history was never compacted");
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs testbed: make test-all"]
async fn a_leader_with_a_wrong_clock_neither_dates_nor_compacts_the_history() {
    let Some(bed) = Bed::enter() else { return };
    let mut cluster = bed.start(3).await;
    let (client, began_ms) = (cluster.client(), now_ms());
    let first = client.put(("color", "red")).await.unwrap().revision;
    cluster.nodes[0].stop();
    let _clock = cluster.nodes[0].machine().shift_clock(3 * 24 * 60);
    cluster.nodes[0].start();
    cluster.until("raftkv-cli leader transfer n1").await;
    cluster.nodes[0].logs("differs from the clocks of a majority").await;
    let second = client.put(("color", "green")).await.unwrap().revision;

    let request = || TimesRequest { revisions: vec![first, second], ..TimesRequest::default() };
    let times = eventually("the times", async || client.times(request()).await.ok()).await;
    assert!(times.times_ms.iter().all(|time_ms| (began_ms - 1000..now_ms() + 1000).contains(time_ms)), "{times:?}");
    assert_eq!(times.compacted, 0);
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs testbed: make test-all"]
async fn a_client_that_contradicts_the_only_clock_gets_candidates_from_all_its_terms() {
    let Some(bed) = Bed::enter() else { return };
    let mut cluster = bed.provision(1);
    let _clock = cluster.nodes[0].machine().shift_clock(-1);
    cluster.start_all().await;
    cluster.sh("raftkv-cli put color red");
    let good = moment().await;
    cluster.sh("raftkv-cli put color green");
    for _ in 0..2 {
        cluster.says(&format!("raftkv-cli rollback color --at {good} --yes"), 8, " and 3");
        cluster.nodes[0].stop();
        cluster.start_all().await;
    }
}
