//! Compares how etcd and raftkv divide a `RangeStream` into chunks. Kubernetes stops reading once it has
//! `limit` keys, so it is not enough that the chunks add up to the same response.

use super::etcd::Etcd;
use crate::common::Cluster;
use etcd_api::etcdserverpb::kv_client::KvClient;
use etcd_api::etcdserverpb::{PutRequest, RangeRequest, RangeResponse};
use futures_util::TryStreamExt;
use tonic::transport::Channel;

/// What a client may rely on. The number of keys in a chunk is up to the server.
#[derive(Debug, PartialEq)]
struct Division {
    /// The keys, with their revisions and the lengths of their values.
    keys: Vec<(bytes::Bytes, i64, usize)>,
    /// The chunks before the last chunk that have no keys, or more than keys.
    unusual_chunks: Vec<Chunk>,
    last_chunk: Chunk,
}

#[derive(Debug, PartialEq)]
struct Chunk {
    has_keys: bool,
    revision: Option<i64>,
    count: i64,
    more: bool,
}

const ONLY_KEYS: Chunk = Chunk { has_keys: true, revision: None, count: 0, more: false };

async fn division(kv: &mut KvClient<Channel>, request: &RangeRequest) -> Division {
    let stream = kv.range_stream(request.clone()).await.unwrap().into_inner();
    let responses: Vec<RangeResponse> = stream.map_ok(|it| it.range_response.unwrap()).try_collect().await.unwrap();
    let pairs = responses.iter().flat_map(|response| &response.kvs);
    let keys = pairs.map(|kv| (kv.key.clone(), kv.mod_revision, kv.value.len())).collect();
    let mut chunks = responses.iter().map(|RangeResponse { header, kvs, more, count }| Chunk {
        has_keys: !kvs.is_empty(),
        revision: header.map(|header| header.revision),
        count: *count,
        more: *more,
    });
    let last_chunk = chunks.next_back().unwrap();
    Division { keys, unusual_chunks: chunks.filter(|chunk| *chunk != ONLY_KEYS).collect(), last_chunk }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs etcd: make test-all"]
async fn a_range_stream_has_its_header_and_its_count_in_the_same_chunk_as_in_etcd() {
    let folder = tempfile::tempdir().unwrap();
    let etcd = Etcd::start(folder.path()).await;
    let cluster = Cluster::start(1).await;
    let mut theirs = KvClient::new(etcd.channel.clone());
    let mut ours = KvClient::new(Etcd::connect_to_raftkv(&cluster, &cluster.nodes[0]).await.channel);
    // A chunk of raftkv is full after one large value, after 14 medium values, or after 512 keys.
    for (prefix, keys, value_bytes) in [("large", 3, 70_000), ("medium", 42, 5_000), ("small", 512, 1), ("none", 0, 0)]
    {
        for number in 0..keys {
            let key = format!("{prefix}/{number:03}").into();
            let put = PutRequest { key, value: vec![7; value_bytes].into(), ..PutRequest::default() };
            let (their_put, our_put) = tokio::join!(theirs.put(put.clone()), ours.put(put));
            their_put.and(our_put).unwrap();
        }
        let all = RangeRequest {
            key: format!("{prefix}/").into(),
            range_end: format!("{prefix}0").into(),
            ..RangeRequest::default()
        };
        let single = RangeRequest { key: format!("{prefix}/000").into(), ..RangeRequest::default() };
        let pages = (-1..=keys.min(40)).chain([keys - 1, keys, keys + 1]);
        let mut requests: Vec<_> = pages.map(|limit| RangeRequest { limit, ..all.clone() }).collect();
        for limit in [0, 1, keys] {
            requests.extend([
                RangeRequest { limit, count_only: true, ..all.clone() },
                RangeRequest { limit, keys_only: true, ..all.clone() },
                RangeRequest { limit, revision: 3, ..all.clone() },
                RangeRequest { limit, serializable: true, ..all.clone() },
                RangeRequest { limit, ..single.clone() },
            ]);
        }
        for request in requests {
            assert_eq!(division(&mut ours, &request).await, division(&mut theirs, &request).await, "{request:?}");
        }
    }
}
