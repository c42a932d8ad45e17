//! Tests that a migration keeps the history of a real etcd, and what it does if it cannot.

use super::plain_etcd::{PlainEtcd, VERSIONS, compact, migrate, output, put};
use super::{assert_says, text};
use crate::common::{Cluster, DEADLINE, eventually};
use client::{Error, Get, Range, Watch};
use etcd_api::etcdserverpb::RangeRequest;
use futures_util::future::join_all;
use tokio::time::timeout;

/// Returns the revisions and keys of the events from one revision through another.
async fn events(cluster: &Cluster, prefix: &'static str, from: u64, through: u64) -> Result<Vec<(u64, String)>, Error> {
    let mut stream = cluster.client().watch(Watch::range(Range::prefix(prefix)).from_revision(from)).await?;
    let mut found: Vec<(u64, String)> = Vec::new();
    while found.last().is_none_or(|(revision, _)| *revision < through) {
        let events = timeout(DEADLINE, stream.next()).await.unwrap()?.events;
        found.extend(events.iter().map(|it| (it.revision(), String::from_utf8_lossy(it.key()).into_owned())));
    }
    Ok(found)
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs etcd, old-etcd: make test-all"]
async fn watches_and_reads_continue_from_the_revision_of_the_last_compaction() {
    for version in VERSIONS {
        let (etcd, cluster) = tokio::join!(PlainEtcd::start(version), Cluster::start(1));
        let mut kv = etcd.kv().await;
        put(&mut kv, "quiet/a", "compacted").await;
        let oldest = put(&mut kv, "quiet/a", "old").await;
        compact(&mut kv, oldest).await;
        // This history is long enough to be read with several watches at once.
        join_all((0..10).map(async |writer| {
            let mut kv = kv.clone();
            for number in 0..600 {
                put(&mut kv, format!("busy/{writer}"), number.to_string()).await;
            }
        }))
        .await;
        etcd.run("del quiet/a");
        let migrated = output(&mut migrate(&cluster, &etcd.endpoint, "--cut-over"));
        assert_says(&migrated, 0, &["migrated revision 6004", "the history begins at revision 3"]);

        let quiet = [(3, "quiet/a".to_owned()), (6004, "quiet/a".to_owned())];
        assert_eq!(events(&cluster, "quiet/", 3, 6004).await.unwrap(), quiet, "{version}");
        assert_eq!(events(&cluster, "busy/", 4, 6003).await.unwrap().len(), 6000);
        assert_eq!(cluster.client().get(Get::new("quiet/a").at_revision(4000)).await.unwrap().kv.unwrap().value, "old");
        assert!(matches!(events(&cluster, "quiet/", 2, 2).await, Err(Error::CompactedRevision { .. })));
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs etcd: make test-all"]
async fn a_copy_succeeds_although_etcd_compacts_after_every_write() {
    let (etcd, cluster) = tokio::join!(PlainEtcd::start("etcd"), Cluster::start(1));
    let mut kv = etcd.kv().await;
    for number in 0..1_000 {
        put(&mut kv, format!("key/{number:03}"), vec![0; 30_000]).await;
    }
    let mut writer = kv.clone();
    let writing = tokio::spawn(async move {
        for number in 0.. {
            let key = format!("key/{:03}", number * 37 % 1_000).into();
            let request =
                etcd_api::etcdserverpb::PutRequest { key, value: vec![1; 30_000].into(), ..Default::default() };
            let Ok(response) = writer.put(request).await else { return };
            let revision = response.into_inner().header.unwrap().revision;
            let _ = writer.compact(etcd_api::etcdserverpb::CompactionRequest { revision, physical: true }).await;
            tokio::time::sleep(std::time::Duration::from_millis(20)).await;
        }
    });
    assert_says(
        &output(&mut migrate(&cluster, &etcd.endpoint, "--cut-over")),
        0,
        &["copying the keys again", "1000 keys at"],
    );
    writing.await.unwrap();
    let all = RangeRequest { key: "key/".into(), range_end: "key0".into(), keys_only: true, ..RangeRequest::default() };
    let mut ours = cluster.client().scan(client::Scan::new(Range::all()).keys_only()).await.unwrap();
    for theirs in kv.range(all).await.unwrap().into_inner().kvs {
        assert_eq!(ours.next().await.unwrap().unwrap().mod_revision, theirs.mod_revision.unsigned_abs());
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs etcd: make test-all"]
async fn a_follower_compacts_as_far_as_etcd() {
    let (etcd, cluster) = tokio::join!(PlainEtcd::start("etcd"), Cluster::start(1));
    let mut following = migrate(&cluster, &etcd.endpoint, "--follow").spawn().unwrap();
    let mut kv = etcd.kv().await;
    let client = cluster.client();
    for revision in [2, 3] {
        put(&mut kv, "k", "").await;
        eventually("the put", async || client.get("k").await.ok()?.kv.filter(|it| it.mod_revision == revision)).await;
    }
    compact(&mut kv, 3).await;
    let is_compacted =
        async || matches!(client.get(Get::new("k").at_revision(2)).await, Err(Error::CompactedRevision { .. }));
    eventually("the compaction", async || is_compacted().await.then_some(())).await;
    following.kill().unwrap();
    following.wait().unwrap();
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs etcd: make test-all"]
async fn an_old_value_that_does_not_fit_costs_only_the_history() {
    let etcd = PlainEtcd::start("etcd").await;
    let mut cluster = Cluster::provision_with(1, &["--value-bytes-max", "2048"]);
    cluster.start_all().await;
    put(&mut etcd.kv().await, "k", vec![0; 3_000]).await;
    etcd.run("put k small");
    let migrated = output(&mut migrate(&cluster, &etcd.endpoint, ""));
    assert_says(&migrated, 0, &["too long a value", "without their history", "the history begins at revision 3"]);
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs etcd, old-etcd: make test-all"]
async fn a_prefix_does_not_rely_on_the_progress_of_a_watch_in_older_versions() {
    for version in ["etcd-3.4", "etcd-3.5"] {
        let (etcd, cluster) = tokio::join!(PlainEtcd::start(version), Cluster::start(1));
        let mut kv = etcd.kv().await;
        for number in 0..3_000 {
            put(&mut kv, format!("{}/{number}", ["app", "other"][number % 2]), "").await;
        }
        for line in ["user add root:secret", "user grant-role root root", "user add ann:hers", "role add app"] {
            etcd.run(line);
        }
        for line in ["role grant-permission app read app/ --prefix", "user grant-role ann app", "auth enable"] {
            etcd.run(line);
        }
        let refused = output(&mut migrate(&cluster, &etcd.endpoint, "--prefix app/ --etcd-user ann:hers --allow-open"));
        assert_says(&refused, 8, &["a user who may read all keys"]);
        let options = "--prefix app/ --etcd-user root:secret --cut-over --certificate-users ann";
        let migrated = output(&mut migrate(&cluster, &etcd.endpoint, options));
        assert_says(&migrated, 0, &["migrated revision 3001", "1500 keys at revision 3001"]);
        assert!(!text(&migrated).contains("again;"), "{}", text(&migrated));
    }
}
