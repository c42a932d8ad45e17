//! Writes that a follower forwards to the leader.

use super::put;
use crate::common::Cluster;
use crate::common::https::grpc;
use etcd_api::etcdserverpb::kv_client::KvClient;

#[tokio::test(flavor = "multi_thread")]
async fn members_need_only_the_peer_ports_of_each_other() {
    let mut cluster = Cluster::provision(3);
    // Nothing listens at the advertised client addresses, as behind a firewall.
    for node in &mut cluster.nodes {
        let elsewhere = format!("127.0.0.2:{}", node.config.listen_client().port());
        node.set("node", "listen_client", elsewhere);
    }
    cluster.start_all().await;
    for node in &cluster.nodes {
        KvClient::new(grpc(&cluster, node, true).await).put(put("key", "value")).await.unwrap();
    }
}
