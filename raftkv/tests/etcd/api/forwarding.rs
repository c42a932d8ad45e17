//! Tests writes that a follower forwards to the leader.

use super::{get, put};
use crate::common::https::grpc;
use crate::common::{Cluster, eventually};
use etcd_api::etcdserverpb::kv_client::KvClient;
use etcd_api::etcdserverpb::lease_client::LeaseClient;
use etcd_api::etcdserverpb::request_op::Request;
use etcd_api::etcdserverpb::{
    DeleteRangeRequest, LeaseGrantRequest, LeaseKeepAliveRequest, LeaseRevokeRequest, PutRequest, RangeRequest,
    RequestOp, TxnRequest,
};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicI64, Ordering};
use tokio::sync::mpsc;
use tokio::task::JoinSet;
use tokio_stream::wrappers::ReceiverStream;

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

#[tokio::test(flavor = "multi_thread")]
async fn forwarded_writes_succeed_exactly_once_when_the_leader_fails() {
    let mut cluster = Cluster::start(3).await;
    for is_killed in [true, false] {
        let leader = cluster.agreed_leader().await;
        let follower = &cluster.nodes[(leader + 1) % 3];
        let (mut kv, key) =
            (KvClient::new(grpc(&cluster, follower, true).await), if is_killed { "kill" } else { "pause" });
        let (stop, written, mut writers) =
            (Arc::new(AtomicBool::new(false)), Arc::new(AtomicI64::new(0)), JoinSet::new());
        for _ in 0..8 {
            let (mut kv, stop, written) = (kv.clone(), stop.clone(), written.clone());
            writers.spawn(async move {
                while !stop.load(Ordering::Relaxed) {
                    kv.put(PutRequest { key: key.into(), ..PutRequest::default() }).await.unwrap();
                    written.fetch_add(1, Ordering::Relaxed);
                }
            });
        }
        eventually("writes", async || (written.load(Ordering::Relaxed) > 50).then_some(())).await;
        if is_killed {
            cluster.nodes[leader].kill();
        } else {
            cluster.nodes[leader].pause().await;
        }
        stop.store(true, Ordering::Relaxed);
        writers.join_all().await;
        assert_eq!(kv.range(get(key)).await.unwrap().into_inner().kvs[0].version, written.load(Ordering::Relaxed));
        if is_killed {
            cluster.nodes[leader].start();
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn writes_beyond_the_window_of_a_session_also_outlast_the_leader() {
    const WRITES: i64 = protocol::session::WINDOW as i64 + 100;
    let mut cluster = Cluster::start(3).await;
    let leader = cluster.agreed_leader().await;
    let follower = &cluster.nodes[(leader + 1) % 3];
    let mut kv = KvClient::new(grpc(&cluster, follower, true).await);
    kv.put(put("opens the session", "")).await.unwrap();
    cluster.nodes[leader].pause().await;
    let writes = (0..WRITES).map(|_| kv.clone()).map(async |mut kv| kv.put(put("key", "")).await);
    futures_util::future::try_join_all(writes).await.unwrap();
    assert_eq!(kv.range(get("key")).await.unwrap().into_inner().kvs[0].version, WRITES);
}

/// The client runs on one thread, so that its requests leave in order.
#[tokio::test]
async fn a_revocation_does_not_overtake_a_keep_alive_at_any_member() {
    let cluster = Cluster::start(3).await;
    for node in &cluster.nodes {
        let mut leases = LeaseClient::new(grpc(&cluster, node, true).await);
        let (requests, stream) = mpsc::channel(1);
        let mut responses = leases.lease_keep_alive(ReceiverStream::new(stream)).await.unwrap().into_inner();
        let mut ttls = Vec::new();
        for _ in 0..50 {
            let id = leases.lease_grant(LeaseGrantRequest { ttl: 600, id: 0 }).await.unwrap().into_inner().id;
            requests.send(LeaseKeepAliveRequest { id }).await.unwrap();
            // The channel has capacity again when the client has passed the request to its connection.
            drop(requests.reserve().await);
            leases.lease_revoke(LeaseRevokeRequest { id }).await.unwrap();
            ttls.push(responses.message().await.unwrap().unwrap().ttl);
        }
        // As in etcd, two streams have no fixed order, so a busy machine may reorder a few requests.
        assert!(ttls.iter().filter(|ttl| **ttl == 600).count() >= 45, "at {}: {ttls:?}", node.name);
    }
}

/// Kubernetes deletes with such a transaction.
#[tokio::test(flavor = "multi_thread")]
async fn a_full_store_accepts_a_conditional_delete_at_every_member() {
    let mut cluster = Cluster::start(3).await;
    let mut members = Vec::new();
    let leader = cluster.agreed_leader().await;
    for node in &cluster.nodes {
        let mut kv = KvClient::new(grpc(&cluster, node, true).await);
        // A follower opens its session for this write.
        kv.put(PutRequest { key: node.name.clone().into(), ..PutRequest::default() }).await.unwrap();
        members.push((node.name.clone(), kv));
    }
    let full = &mut cluster.nodes[(leader + 1) % 3];
    full.stop();
    full.set("resources", "disk_reserve_mib", 1 << 24);
    full.start();
    cluster.until("! raftkv-cli put small ''").await;
    for (name, mut kv) in members {
        let key = || name.clone().into();
        let delete = Request::RequestDeleteRange(DeleteRangeRequest { key: key(), ..DeleteRangeRequest::default() });
        let read = Request::RequestRange(RangeRequest { key: key(), ..RangeRequest::default() });
        let [success, failure] = [delete, read].map(|request| vec![RequestOp { request: Some(request) }]);
        assert!(kv.txn(TxnRequest { compare: Vec::new(), success, failure }).await.unwrap().get_ref().succeeded);
        assert_eq!(kv.put(put("key", "value")).await.unwrap_err().code(), tonic::Code::ResourceExhausted);
    }
}
