//! A new cluster has all features as soon as it has a majority (`docs/decisions/0047-formats.md`).

use crate::common::Cluster;
use crate::common::https::grpc;
use etcd_api::etcdserverpb::LeaseGrantRequest;
use etcd_api::etcdserverpb::lease_client::LeaseClient;

#[tokio::test(flavor = "multi_thread")]
async fn two_of_three_members_grant_leases_and_locks() {
    let mut cluster = Cluster::provision_with(3, &["--bootstrap", "marker"]);
    cluster.nodes[..2].iter_mut().for_each(|node| node.start());
    cluster.until("raftkv-cli put k v").await;
    assert_eq!(cluster.sh("raftkv-cli lock job -- echo held"), "held");
    for node in &cluster.nodes[..2] {
        let mut leases = LeaseClient::new(grpc(&cluster, node, true).await);
        leases.lease_grant(LeaseGrantRequest { ttl: 60, id: 0 }).await.unwrap();
    }
}
