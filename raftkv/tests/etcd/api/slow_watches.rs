//! Tests a client that writes more than its watch on the same connection receives.

use super::{Watches, put};
use crate::common::https::grpc;
use crate::common::{Cluster, DEADLINE};
use etcd_api::etcdserverpb::PutRequest;
use etcd_api::etcdserverpb::kv_client::KvClient;
use futures_util::future::join_all;
use tokio::time::timeout;

/// The events have 32 MB, which is more than the flow-control window and the node's ring buffer hold.
#[tokio::test(flavor = "multi_thread")]
async fn writes_continue_while_a_watch_is_not_read_and_the_watch_then_catches_up() {
    const WRITERS: usize = 32;
    const WRITES: usize = 50;
    let cluster = Cluster::start(1).await;
    let channel = grpc(&cluster, &cluster.nodes[0], true).await;
    let mut watches = Watches::open(channel.clone()).await;
    watches.create("key", 0).await;
    assert!(watches.next().await.created);

    let write = async |_| {
        let mut kv = KvClient::new(channel.clone());
        for _ in 0..WRITES {
            let request = PutRequest { value: vec![7; 20_000].into(), ..put("key", "") };
            timeout(DEADLINE, kv.put(request)).await.unwrap().unwrap();
        }
    };
    join_all((0..WRITERS).map(write)).await;

    let mut versions = Vec::new();
    while versions.len() < WRITERS * WRITES {
        versions.extend(watches.next().await.events.into_iter().map(|event| event.kv.unwrap().version));
    }
    assert!(versions.into_iter().eq((1..).take(WRITERS * WRITES)));
}
