//! Tests the order of the responses on a watch stream, on which etcd's Go client relies.

use super::{Watches, put};
use crate::common::Cluster;
use crate::common::https::grpc;
use etcd_api::etcdserverpb::kv_client::KvClient;
use etcd_api::etcdserverpb::watch_request::RequestUnion;
use etcd_api::etcdserverpb::{WatchCreateRequest, WatchProgressRequest};

async fn with_quick_progress() -> Cluster {
    let mut cluster = Cluster::provision(1);
    cluster.nodes[0].set("node", "etcd_progress_interval_ms", 100);
    cluster.start_all().await;
    cluster
}

fn of_prefix(prefix: &str) -> WatchCreateRequest {
    WatchCreateRequest {
        key: format!("{prefix}/").into(),
        range_end: format!("{prefix}0").into(),
        ..Default::default()
    }
}

/// Writes 40 values of 100 kB under `big/`, and deletes `deleted` in one revision, which it returns.
async fn delete_large_values(cluster: &Cluster, deleted: &'static str) -> i64 {
    let client = cluster.client();
    for number in 0..40 {
        client.put((format!("big/{number:02}"), vec![b'v'; 100_000])).await.unwrap();
    }
    client.delete(client::Delete::range(client::Range::prefix(deleted))).await.unwrap().revision.try_into().unwrap()
}

#[tokio::test(flavor = "multi_thread")]
async fn the_fragments_of_a_response_follow_each_other_directly() {
    const WATCHES: usize = 4;
    let cluster = Cluster::start(1).await;
    let start_revision = delete_large_values(&cluster, "big/").await;
    let mut watches = Watches::open(grpc(&cluster, &cluster.nodes[0], true).await).await;
    let create = WatchCreateRequest { start_revision, prev_kv: true, fragment: true, ..of_prefix("big") };
    for _ in 0..WATCHES {
        watches.ask(RequestUnion::CreateRequest(create.clone())).await;
    }
    let (mut events, mut unfinished, mut fragments) = (0, None, 0);
    while events < 40 * WATCHES || unfinished.is_some() {
        let response = watches.next().await;
        assert!(unfinished.is_none_or(|id| id == response.watch_id), "{} interrupts {unfinished:?}", response.watch_id);
        assert!(response.header.unwrap().revision >= start_revision);
        unfinished = response.fragment.then_some(response.watch_id);
        fragments += usize::from(response.fragment);
        events += response.events.len();
    }
    assert!(fragments >= WATCHES && events == 40 * WATCHES, "{events} events in {fragments} fragments");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_large_revision_arrives_when_its_last_changes_are_not_watched() {
    let cluster = Cluster::start(1).await;
    let start_revision = delete_large_values(&cluster, "big/").await;
    // Eleven of these values fill one fragment, and the rest of the revision is outside the range.
    for fragment in [false, true] {
        let mut watches = Watches::open(grpc(&cluster, &cluster.nodes[0], true).await).await;
        let range_end = "big/11".into();
        let create = WatchCreateRequest { start_revision, prev_kv: true, fragment, range_end, ..of_prefix("big") };
        watches.ask(RequestUnion::CreateRequest(create)).await;
        assert!(watches.next().await.created);
        let mut events = 0;
        loop {
            let response = watches.next().await;
            events += response.events.len();
            if !response.fragment {
                break;
            }
        }
        assert_eq!(events, 11);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn progress_is_never_below_a_revision_that_was_sent_before() {
    let cluster = with_quick_progress().await;
    let channel = grpc(&cluster, &cluster.nodes[0], true).await;
    let (mut kv, mut watches) = (KvClient::new(channel.clone()), Watches::open(channel).await);
    watches.ask(RequestUnion::CreateRequest(WatchCreateRequest { progress_notify: true, ..of_prefix("quiet") })).await;
    watches.create("busy", 0).await;
    let (mut highest, mut of_one, mut of_all) = (0, 0, 0);
    while of_one < 5 || of_all < 5 {
        let written = kv.put(put("busy", "value")).await.unwrap().into_inner().header.unwrap().revision;
        watches.ask(RequestUnion::ProgressRequest(WatchProgressRequest {})).await;
        while highest < written {
            let response = watches.next().await;
            if response.created {
                continue;
            }
            let revision = response.header.unwrap().revision;
            if response.events.is_empty() {
                assert!(revision >= highest, "progress {revision} of watch {} after {highest}", response.watch_id);
                *(if response.watch_id == -1 { &mut of_all } else { &mut of_one }) += 1;
            }
            highest = highest.max(revision);
        }
        crate::common::load::pace().await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn progress_names_no_revision_of_the_future() {
    let cluster = with_quick_progress().await;
    let mut watches = Watches::open(grpc(&cluster, &cluster.nodes[0], true).await).await;
    for start_revision in [1_000_000, 0] {
        let create = WatchCreateRequest { start_revision, progress_notify: true, ..of_prefix("quiet") };
        watches.ask(RequestUnion::CreateRequest(create)).await;
    }
    // The second watch shows that several intervals pass.
    for _ in 0..7 {
        let response = watches.next().await;
        assert!(response.created || response.watch_id == 1, "{response:?}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_client_that_pauses_while_it_catches_up_gets_every_event_once() {
    const WRITES: i64 = 600;
    let cluster = Cluster::start(1).await;
    let client = cluster.client();
    for number in 0..WRITES {
        client.put((format!("old/{}", number % 7), vec![b'v'; 10_000])).await.unwrap();
    }
    let mut watches = Watches::open(grpc(&cluster, &cluster.nodes[0], true).await).await;
    let create = WatchCreateRequest { start_revision: 2, prev_kv: true, ..of_prefix("old") };
    watches.ask(RequestUnion::CreateRequest(create)).await;
    assert!(watches.next().await.created);
    // The events exceed all buffers, and this pause makes the node drop what it has read ahead.
    tokio::time::sleep(std::time::Duration::from_secs(2)).await;
    let mut next = 2;
    while next < 2 + WRITES {
        for event in watches.next().await.events {
            assert_eq!(event.kv.unwrap().mod_revision, next);
            assert_eq!(event.prev_kv.map(|previous| previous.mod_revision), Some(next - 7).filter(|it| *it >= 2));
            next += 1;
        }
    }
}
