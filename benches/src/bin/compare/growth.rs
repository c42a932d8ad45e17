//! raftkv against itself and its machine: more keys, more nodes, large values, a long run.

use crate::arguments::Arguments;
use crate::generator::{self, Plan};
use crate::raftkv::{Raftkv, RaftkvConnection};
use crate::say;
use crate::scenarios::{SETTLING, fill, milliseconds};
use crate::target::{Cluster, Target};
use crate::workload::{Choices, Operation, Workload};
use anyhow::ensure;
use std::convert::Infallible;
use std::io::Write;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};
use tokio::task::JoinSet;
use tokio::time::{sleep, sleep_until};

pub(crate) const CLIENTS: usize = 1000;
/// A long run keeps the history of one or two such intervals, or it would fill the disk.
const COMPACTION_INTERVAL: Duration = Duration::from_secs(60);

/// Returns the operations a second of a closed loop.
pub(crate) async fn rate(
    nodes: &Raftkv,
    workload: &Arc<Workload>,
    operation: Operation,
    clients: usize,
    arguments: &Arguments,
) -> anyhow::Result<f64> {
    let (warm_up, measured) = (Duration::from_secs(arguments.warmup), Duration::from_secs(arguments.seconds));
    let connections = nodes.connect(arguments.connections_for(clients)).await?;
    let tally =
        generator::run(&connections, workload, Plan { operation, clients, warm_up, measured }, &[]).await?.tally;
    ensure!(tally.failures() == 0, "a {operation} failed: {}", tally.first_failure().unwrap_or_default());
    Ok(tally.completed() as f64 / measured.as_secs_f64())
}

/// Returns the puts and the gets a second with so many keys.
pub(crate) async fn rates(nodes: &Raftkv, keys: u64, arguments: &Arguments) -> anyhow::Result<[f64; 2]> {
    let workload = Arc::new(Workload::new(keys, arguments.value_bytes));
    fill(nodes, &workload).await?;
    sleep(SETTLING).await;
    let puts = rate(nodes, &workload, Operation::Put, CLIENTS, arguments).await?;
    Ok([puts, rate(nodes, &workload, Operation::Get, CLIENTS, arguments).await?])
}

/// Returns the MiB a second that one file takes, with a sync after every four.
pub(crate) fn disk_rate(folder: &Path) -> anyhow::Result<f64> {
    const WRITES: u32 = 256;
    let (mut file, mut block) = (tempfile::tempfile_in(folder)?, vec![0_u8; 4 << 20]);
    rand::fill(&mut block[..]);
    let began = Instant::now();
    (0..WRITES).try_for_each(|_| file.write_all(&block).and_then(|()| file.sync_data()))?;
    Ok(f64::from(4 * WRITES) / began.elapsed().as_secs_f64())
}

/// Returns the longest wait in milliseconds. It counts from when a put was due, so a client that
/// is still waiting for the one before hides nothing.
pub(crate) async fn soak(nodes: &Raftkv, arguments: &Arguments) -> anyhow::Result<f64> {
    let workload = Arc::new(Workload::new(arguments.keys, arguments.value_bytes));
    // Long enough for RocksDB's merges to take their share.
    let sustained =
        Arguments { seconds: arguments.soak_seconds.min(COMPACTION_INTERVAL.as_secs()), ..arguments.clone() };
    let half = rate(nodes, &workload, Operation::Put, CLIENTS, &sustained).await? / 2.0;
    let connections = nodes.connect(arguments.connections_for(CLIENTS)).await?;
    for connection in &connections {
        connection.put("connected".into(), "yes".into()).await?;
    }
    say(&format!("  {half:.0} puts a second for {} s\n", arguments.soak_seconds));
    let (began, puts) = (Instant::now() + SETTLING, (half * arguments.soak_seconds as f64) as u64);
    let (mut clients, lately_ms) = (JoinSet::new(), Arc::new(AtomicU64::new(0)));
    for (client, target) in connections.iter().cycle().take(CLIENTS).cloned().enumerate() {
        let (workload, lately_ms, mut choices) = (workload.clone(), lately_ms.clone(), Choices::of_client(client));
        clients.spawn(async move {
            let mut longest = Duration::ZERO;
            for number in (client as u64..puts).step_by(CLIENTS) {
                let due = began + Duration::from_secs_f64(number as f64 / half);
                sleep_until(due.into()).await;
                target.put(choices.key(&workload), choices.value(&workload)).await?;
                let waited = due.elapsed();
                lately_ms.fetch_max(waited.as_millis().try_into()?, Ordering::Relaxed);
                longest = longest.max(waited);
            }
            anyhow::Ok(longest)
        });
    }
    tokio::select! {
        Err(error) = keep_compacting(&connections[0], &lately_ms) => Err(error),
        waits = clients.join_all() => waits.into_iter().try_fold(0.0, |longest, wait| Ok(milliseconds(wait?).max(longest))),
    }
}

async fn keep_compacting(
    RaftkvConnection { client }: &RaftkvConnection,
    lately_ms: &AtomicU64,
) -> anyhow::Result<Infallible> {
    loop {
        let revision = client.status().await?.revision;
        sleep(COMPACTION_INTERVAL).await;
        say(&format!("  the longest wait of this minute: {} ms\n", lately_ms.swap(0, Ordering::Relaxed)));
        match client.compact(revision).await {
            Ok(_) | Err(client::Error::CompactedRevision { .. }) => {}
            Err(error) => return Err(error.into()),
        }
    }
}
