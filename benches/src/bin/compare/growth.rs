//! Measures how raftkv scales with more keys, more nodes and large values.

use crate::arguments::Arguments;
use crate::etcd::EtcdConnection;
use crate::generator::{self, Plan};
use crate::measurement::Measurement;
use crate::members::Members;
use crate::memory::status_number;
use crate::scenarios::{SETTLING, fill, milliseconds, until_done};
use crate::target::{Dial, Endpoints};
use crate::workload::{Operation, Workload};
use anyhow::ensure;
use etcd_api::etcdserverpb::{RangeRequest, RangeResponse};
use std::convert::Infallible;
use std::io::Write;
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio::time::sleep;

pub(crate) const CLIENTS: usize = 1000;
const LAG_PROBE_INTERVAL: Duration = Duration::from_millis(250);

/// Returns the throughput of a closed loop, in operations per second.
pub(crate) async fn rate<T: Dial>(
    nodes: &Members,
    workload: &Arc<Workload>,
    operation: Operation,
    clients: usize,
    arguments: &Arguments,
) -> anyhow::Result<f64> {
    let (warm_up, measured) = (Duration::from_secs(arguments.warmup), Duration::from_secs(arguments.seconds));
    let connections = nodes.connect::<T>(Endpoints::Leader, arguments.connections_for(clients)).await?;
    let Measurement { timings, failures, .. } =
        generator::run(&connections, workload, Plan { operation, clients, warm_up, measured }, &[]).await?;
    ensure!(failures.count == 0, "a {operation} failed: {}", failures.first.unwrap_or_default());
    Ok(timings.completed() as f64 / measured.as_secs_f64())
}

/// What a store achieves with a certain number of keys.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Rates {
    pub(crate) puts: f64,
    pub(crate) gets: f64,
    /// The longest time by which a node lagged behind the leader while the puts were measured.
    pub(crate) lag_ms: f64,
    /// The sum of the nodes' peak resident memory.
    pub(crate) memory_mib: f64,
}

/// Writes the given number of keys, and then measures the puts and the gets per second.
pub(crate) async fn rates<T: Dial>(nodes: &Members, keys: u64, arguments: &Arguments) -> anyhow::Result<Rates> {
    let workload = Arc::new(Workload::new(keys, arguments.value_bytes));
    fill(nodes, &workload).await?;
    sleep(SETTLING).await;
    let (connections, mut lag) = (connect_all(nodes).await?, Duration::ZERO);
    let puts = tokio::select! {
        puts = rate::<T>(nodes, &workload, Operation::Put, CLIENTS, arguments) => puts?,
        Err(error) = probe_lag(&connections, Duration::from_secs(arguments.warmup), &mut lag) => return Err(error),
    };
    // A node that is far behind finishes no probe before the puts end.
    let lag_ms = milliseconds(lag.max(lag_behind_leader(&connections).await?));
    let gets = rate::<T>(nodes, &workload, Operation::Get, CLIENTS, arguments).await?;
    let peak_kib =
        nodes.process_ids().into_iter().map(|node| status_number(node, "VmHWM:")).sum::<anyhow::Result<u64>>()?;
    Ok(Rates { puts, gets, lag_ms, memory_mib: peak_kib as f64 / 1024.0 })
}

/// Measures the lag repeatedly after the warm-up, and keeps its maximum in `longest`.
async fn probe_lag(
    connections: &[EtcdConnection],
    warm_up: Duration,
    longest: &mut Duration,
) -> anyhow::Result<Infallible> {
    sleep(warm_up).await;
    loop {
        *longest = lag_behind_leader(connections).await?.max(*longest);
        sleep(LAG_PROBE_INTERVAL).await;
    }
}

async fn connect_all(nodes: &Members) -> anyhow::Result<Vec<EtcdConnection>> {
    let mut connections = Vec::new();
    for node in 0..nodes.addresses.len() {
        connections.push(nodes.open(node).await?);
    }
    Ok(connections)
}

/// Returns the time until all nodes have reached the revision of the node that is furthest ahead.
async fn lag_behind_leader(connections: &[EtcdConnection]) -> anyhow::Result<Duration> {
    let revision = async |connection: &EtcdConnection| {
        let request = RangeRequest { key: "lag".into(), serializable: true, ..RangeRequest::default() };
        let response: RangeResponse = connection.call("/etcdserverpb.KV/Range", &request).await?;
        anyhow::Ok(response.header.unwrap_or_default().revision)
    };
    let mut newest = 0;
    for connection in connections {
        // A node may refuse to read while it is far behind.
        newest = newest.max(revision(connection).await.unwrap_or(0));
    }
    let began = Instant::now();
    for connection in connections {
        until_done(async || {
            ensure!(revision(connection).await? >= newest, "a node has not reached revision {newest}");
            Ok(())
        })
        .await?;
    }
    Ok(began.elapsed())
}

/// Returns the write throughput of one file in MiB per second, with a sync after every 4 MiB.
pub(crate) fn disk_rate(folder: &Path) -> anyhow::Result<f64> {
    const WRITES: u32 = 256;
    let (mut file, mut block) = (tempfile::tempfile_in(folder)?, vec![0_u8; 4 << 20]);
    rand::fill(&mut block[..]);
    let began = Instant::now();
    (0..WRITES).try_for_each(|_| file.write_all(&block).and_then(|()| file.sync_data()))?;
    Ok(f64::from(4 * WRITES) / began.elapsed().as_secs_f64())
}
