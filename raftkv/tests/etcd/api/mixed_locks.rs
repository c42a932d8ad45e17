//! Tests locks and elections that are shared by clients of the etcd API and of the native protocol.

use crate::common::https::grpc;
use crate::common::{Cluster, DEADLINE, eventually};
use client::{Lock, NewLease, Operation, Range, Scan, Transaction};
use etcd_api::v3electionpb::election_client::ElectionClient;
use etcd_api::v3electionpb::{CampaignRequest, ResignRequest};
use etcd_api::v3lockpb::lock_client::LockClient;
use etcd_api::v3lockpb::{LockRequest, UnlockRequest};
use std::time::Duration;
use tokio::time::timeout;

async fn until_queue_has(client: &client::Client, places: u64) {
    let count = Transaction::new().then(Operation::range(Scan::new(Range::prefix("y/")).keys_only()));
    eventually("the queue", async || {
        let found = client.transaction(count.clone()).await.unwrap().operations[0].pairs().len();
        (found as u64 == places).then_some(())
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_lock_has_one_holder_in_the_order_of_arrival() {
    let cluster = Cluster::start(1).await;
    let (client, etcd) = (cluster.client(), LockClient::new(grpc(&cluster, &cluster.nodes[0], true).await));
    let lock_of_etcd = || {
        let mut etcd = etcd.clone();
        tokio::spawn(
            async move { etcd.lock(LockRequest { name: "y".into(), lease: 0 }).await.unwrap().into_inner().key },
        )
    };
    let key = lock_of_etcd().await.unwrap();
    assert!(client.try_lock(Lock::new("y")).await.unwrap().is_none());
    cluster.sh("! raftkv-cli lock y --try -- true");
    let second = tokio::spawn({
        let client = client.clone();
        async move { client.lock(Lock::new("y")).await.unwrap() }
    });
    until_queue_has(&client, 2).await;
    let third = lock_of_etcd();
    until_queue_has(&client, 3).await;
    assert!(!second.is_finished());
    etcd.clone().unlock(UnlockRequest { key }).await.unwrap();
    let guard = timeout(DEADLINE, second).await.unwrap().unwrap();
    assert!(!third.is_finished());
    guard.unlock().await.unwrap();
    timeout(DEADLINE, third).await.unwrap().unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_leader_of_etcd_is_observed_among_other_keys_with_the_same_prefix() {
    let cluster = Cluster::start(1).await;
    let client = cluster.client();
    let mut observer = client.observe("y").unwrap();
    assert_eq!(observer.next().await.unwrap(), None);
    let lease = client.create_lease(NewLease::new(Duration::from_secs(600)).with_id(0xfe)).await.unwrap().id;
    let campaign = CampaignRequest { name: "y".into(), lease: lease.try_into().unwrap(), value: "etcd".into() };
    let mut etcd = ElectionClient::new(grpc(&cluster, &cluster.nodes[0], true).await);
    let leader = etcd.campaign(campaign).await.unwrap().into_inner().leader;
    assert_eq!(timeout(DEADLINE, observer.next()).await.unwrap().unwrap().unwrap().value, "etcd");

    // More than one page of other keys sorts before the leader's key.
    for part in 0..2 {
        let puts = (0..600).map(|number| Operation::put((format!("y/a{part}{number}"), "data")));
        client.transaction(puts.fold(Transaction::new(), Transaction::then)).await.unwrap();
    }
    assert_eq!(client.elected("y").await.unwrap().unwrap().key, "y/fe");
    etcd.resign(ResignRequest { leader }).await.unwrap();
    assert_eq!(timeout(DEADLINE, observer.next()).await.unwrap().unwrap(), None);
    assert!(client.try_lock(Lock::new("y")).await.unwrap().is_some());
}

#[tokio::test(flavor = "multi_thread")]
async fn locks_work_with_three_operations_in_a_transaction() {
    let mut cluster = Cluster::provision(1);
    cluster.sh(r"printf '[cluster.limits]\ntransaction_operations_max = 3\n' >>out/n1/raftkv.toml");
    cluster.start_all().await;
    assert_eq!(cluster.sh("raftkv-cli lock y -- echo alone").trim(), "alone");
}
