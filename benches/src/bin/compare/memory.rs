//! Measures memory usage under three memory-intensive workloads on the etcd API: watches, leases,
//! and a large list.

use crate::etcd::EtcdConnection;
use crate::members::Members;
use crate::target::{Endpoints, Target};
use anyhow::Context;
use bytes::Bytes;
use etcd_api::etcdserverpb::kv_client::KvClient;
use etcd_api::etcdserverpb::lease_client::LeaseClient;
use etcd_api::etcdserverpb::watch_client::WatchClient;
use etcd_api::etcdserverpb::watch_request::RequestUnion;
use etcd_api::etcdserverpb::{
    LeaseGrantRequest, LeaseKeepAliveRequest, RangeRequest, WatchCreateRequest, WatchRequest, WatchResponse,
};
use serde::Serialize;
use std::fs;
use std::time::Duration;
use tokio::task::JoinSet;
use tokio_stream::{StreamExt, iter, pending};
use tonic::Streaming;

const STREAMS: usize = 100;
const WATCHES_PER_STREAM: usize = 100;
const LEASES: usize = 10_000;
const LEASE_SECONDS: i64 = 600;
/// The number of keep-alives for each lease.
const KEEP_ALIVES: usize = 3;
const OBJECTS: usize = 10_000;
const OBJECT_BYTES: usize = 10 << 10;
/// The number of concurrent calls.
const CALLS: usize = 64;
/// A node may allocate memory for a load a moment later.
const SETTLING: Duration = Duration::from_secs(2);

/// Peaks of the resident memory of all nodes together, in KiB.
#[derive(Debug, Clone, Copy, Serialize)]
pub(crate) struct Memory {
    pub(crate) idle: u64,
    pub(crate) watches: u64,
    pub(crate) leases: u64,
    pub(crate) list: u64,
}

/// Applies the workloads to a new cluster one after another, and measures the peak of each.
pub(crate) async fn measure(cluster: &Members, endpoints: Endpoints) -> anyhow::Result<Memory> {
    let processes = cluster.process_ids();
    let connection = cluster.connect::<EtcdConnection>(endpoints, 1).await?.remove(0);
    let idle = peak(&processes).await?;

    let mut streams = Vec::new();
    for stream in 0..STREAMS {
        streams.push(watch(&connection, stream).await.context("cannot open the watches")?);
    }
    notify(&connection, &mut streams).await.context("the watches did not receive their events")?;
    let watches = peak(&processes).await?;
    drop(streams);

    keep_alive(&connection).await.context("cannot keep the leases alive")?;
    let leases = peak(&processes).await?;

    write_objects(&connection).await.context("cannot write the objects")?;
    let request = RangeRequest { key: "object/".into(), range_end: "object0".into(), ..RangeRequest::default() };
    let mut client = KvClient::new(connection.channel()).max_decoding_message_size(usize::MAX);
    let listed = client.range(request).await?.into_inner().kvs.len();
    anyhow::ensure!(listed == OBJECTS, "{listed} of {OBJECTS} objects were listed");
    let list = peak(&processes).await?;
    Ok(Memory { idle, watches, leases, list })
}

/// Opens a stream and creates its watches. Closing the stream cancels them.
async fn watch(connection: &EtcdConnection, stream: usize) -> anyhow::Result<Streaming<WatchResponse>> {
    let requests = (0..WATCHES_PER_STREAM).map(move |number| {
        let key = watched(stream * WATCHES_PER_STREAM + number);
        let create = WatchCreateRequest { key, ..WatchCreateRequest::default() };
        WatchRequest { request_union: Some(RequestUnion::CreateRequest(create)) }
    });
    // The stream of requests stays open.
    let requests = iter(requests).chain(pending());
    let mut events = WatchClient::new(connection.channel()).watch(requests).await?.into_inner();
    for _ in 0..WATCHES_PER_STREAM {
        let created = events.message().await?.context("the stream has ended")?;
        anyhow::ensure!(created.created && !created.canceled, "a watch was not created: {}", created.cancel_reason);
    }
    Ok(events)
}

fn watched(number: usize) -> Bytes {
    format!("watched/{number}").into()
}

/// Gives each watch one event.
async fn notify(connection: &EtcdConnection, streams: &mut [Streaming<WatchResponse>]) -> anyhow::Result<()> {
    in_parallel(STREAMS * WATCHES_PER_STREAM, |number| {
        let connection = connection.clone();
        async move { connection.put(watched(number), "changed".into()).await }
    })
    .await?;
    for stream in streams {
        for _ in 0..WATCHES_PER_STREAM {
            let answer = stream.message().await?.context("the stream has ended")?;
            anyhow::ensure!(answer.events.len() == 1, "a response has {} events", answer.events.len());
        }
    }
    Ok(())
}

async fn keep_alive(connection: &EtcdConnection) -> anyhow::Result<()> {
    let ids = in_parallel(LEASES, |_| {
        let mut client = LeaseClient::new(connection.channel());
        async move {
            let granted = client.lease_grant(LeaseGrantRequest { ttl: LEASE_SECONDS, id: 0 }).await?;
            Ok(granted.into_inner().id)
        }
    })
    .await?;
    let requests = iter(ids.repeat(KEEP_ALIVES).into_iter().map(|id| LeaseKeepAliveRequest { id })).chain(pending());
    let mut kept = LeaseClient::new(connection.channel()).lease_keep_alive(requests).await?.into_inner();
    for _ in 0..LEASES * KEEP_ALIVES {
        let kept = kept.message().await?.context("the stream has ended")?;
        anyhow::ensure!(kept.ttl > 0, "lease {} has expired", kept.id);
    }
    Ok(())
}

async fn write_objects(connection: &EtcdConnection) -> anyhow::Result<()> {
    in_parallel(OBJECTS, |number| {
        let connection = connection.clone();
        let mut value = vec![0_u8; OBJECT_BYTES];
        rand::fill(&mut value[..]);
        async move { connection.put(format!("object/{number}").into(), Bytes::from(value)).await }
    })
    .await?;
    Ok(())
}

/// Makes `count` calls with limited concurrency.
pub(crate) async fn in_parallel<T: Send + 'static, F: Future<Output = anyhow::Result<T>> + Send + 'static>(
    count: usize,
    call: impl Fn(usize) -> F,
) -> anyhow::Result<Vec<T>> {
    let (mut running, mut answers) = (JoinSet::new(), Vec::new());
    for number in 0..count {
        if running.len() >= CALLS {
            answers.push(running.join_next().await.context("no call is in progress")???);
        }
        running.spawn(call(number));
    }
    while let Some(answer) = running.join_next().await {
        answers.push(answer??);
    }
    Ok(answers)
}

/// Returns the peaks since the last call.
async fn peak(processes: &[u32]) -> anyhow::Result<u64> {
    tokio::time::sleep(SETTLING).await;
    let mut sum = 0;
    for process in processes {
        sum += status_number(*process, "VmHWM:")?;
        // This resets the peak; see proc_pid_clear_refs(5).
        fs::write(format!("/proc/{process}/clear_refs"), "5").context("cannot set back the peak of the memory")?;
    }
    Ok(sum)
}

/// Reads a number from the status of a process or a thread. Sizes are in KiB.
pub(crate) fn status_number(process: u32, field: &str) -> anyhow::Result<u64> {
    let status = fs::read_to_string(format!("/proc/{process}/status")).context("a node has exited")?;
    let number = status.lines().find_map(|line| line.strip_prefix(field)?.split_whitespace().next()?.parse().ok());
    number.with_context(|| format!("the kernel does not report {field}"))
}
