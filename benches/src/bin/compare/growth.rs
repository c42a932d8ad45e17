//! Measures how raftkv scales with more keys, more nodes and large values.

use crate::arguments::Arguments;
use crate::generator::{self, Plan};
use crate::measurement::Measurement;
use crate::memory::status_number;
use crate::scenarios::{Members, SETTLING, fill};
use crate::target::Cluster;
use crate::workload::{Operation, Workload};
use anyhow::ensure;
use std::io::Write;
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio::time::sleep;

pub(crate) const CLIENTS: usize = 1000;

/// Returns the throughput of a closed loop, in operations per second.
pub(crate) async fn rate(
    nodes: &impl Cluster,
    workload: &Arc<Workload>,
    operation: Operation,
    clients: usize,
    arguments: &Arguments,
) -> anyhow::Result<f64> {
    let (warm_up, measured) = (Duration::from_secs(arguments.warmup), Duration::from_secs(arguments.seconds));
    let connections = nodes.connect(arguments.connections_for(clients)).await?;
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
    /// The sum of the nodes' peak resident memory.
    pub(crate) memory_mib: f64,
}

/// Writes the given number of keys, and then measures the puts and the gets per second.
pub(crate) async fn rates(nodes: &(impl Cluster + Members), keys: u64, arguments: &Arguments) -> anyhow::Result<Rates> {
    let workload = Arc::new(Workload::new(keys, arguments.value_bytes));
    fill(nodes, &workload).await?;
    sleep(SETTLING).await;
    let puts = rate(nodes, &workload, Operation::Put, CLIENTS, arguments).await?;
    let gets = rate(nodes, &workload, Operation::Get, CLIENTS, arguments).await?;
    let peak_kib =
        nodes.process_ids().into_iter().map(|node| status_number(node, "VmHWM:")).sum::<anyhow::Result<u64>>()?;
    Ok(Rates { puts, gets, memory_mib: peak_kib as f64 / 1024.0 })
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
