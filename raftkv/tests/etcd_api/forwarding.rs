//! Tests writes that a follower forwards to the leader.

use super::{get, put};
use crate::common::https::grpc;
use crate::common::{Cluster, eventually};
use etcd_api::etcdserverpb::PutRequest;
use etcd_api::etcdserverpb::kv_client::KvClient;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicI64, Ordering};
use tokio::task::JoinSet;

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
        eventually("sessions", async || follower.status().await.filter(|status| status.format >= 4)).await;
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
    const WRITES: i64 = client::session::WINDOW as i64 + 100;
    let mut cluster = Cluster::start(3).await;
    let leader = cluster.agreed_leader().await;
    let follower = &cluster.nodes[(leader + 1) % 3];
    eventually("sessions", async || follower.status().await.filter(|status| status.format >= 4)).await;
    let mut kv = KvClient::new(grpc(&cluster, follower, true).await);
    kv.put(put("opens the session", "")).await.unwrap();
    cluster.nodes[leader].pause().await;
    let writes = (0..WRITES).map(|_| kv.clone()).map(async |mut kv| kv.put(put("key", "")).await);
    futures_util::future::try_join_all(writes).await.unwrap();
    assert_eq!(kv.range(get("key")).await.unwrap().into_inner().kvs[0].version, WRITES);
}
