//! Sends puts at half of the peak throughput for a long time, and measures the maximum latency.

use crate::arguments::Arguments;
use crate::generator::establish;
use crate::growth::{CLIENTS, rate};
use crate::members::Members;
use crate::raftkv::RaftkvConnection;
use crate::say;
use crate::scenarios::SETTLING;
use crate::target::{Endpoints, Target};
use crate::workload::{Choices, Operation, Workload};
use anyhow::Context;
use std::convert::Infallible;
use std::fs::File;
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};
use tokio::task::{JoinSet, spawn_blocking};
use tokio::time::{sleep, sleep_until};

/// A long run keeps the history of one or two such intervals, or it would fill the disk.
const COMPACTION_INTERVAL: Duration = Duration::from_secs(60);
const PROBE_INTERVAL: Duration = Duration::from_millis(20);

/// The maximum of a series of latencies, in milliseconds.
#[derive(Debug, Default)]
struct Longest {
    of_all: AtomicU64,
    since_report: AtomicU64,
}

impl Longest {
    fn add(&self, waited: Duration) {
        let waited = waited.as_millis().try_into().unwrap_or(u64::MAX);
        self.of_all.fetch_max(waited, Ordering::Relaxed);
        self.since_report.fetch_max(waited, Ordering::Relaxed);
    }

    fn report(&self) -> u64 {
        self.since_report.swap(0, Ordering::Relaxed)
    }
}

/// Returns the maximum latency of a put, and of an fdatasync in `folder`, in milliseconds. A put's
/// latency counts from its scheduled time, which avoids coordinated omission when a client is still
/// waiting for its previous put.
pub(crate) async fn soak(nodes: &Members, folder: &Path, arguments: &Arguments) -> anyhow::Result<[f64; 2]> {
    let workload = Arc::new(Workload::new(arguments.keys, arguments.value_bytes));
    // This run is long enough to include the cost of RocksDB compactions.
    let sustained =
        Arguments { seconds: arguments.soak_seconds.min(COMPACTION_INTERVAL.as_secs()), ..arguments.clone() };
    let half = rate::<RaftkvConnection>(nodes, &workload, Operation::Put, CLIENTS, &sustained).await? / 2.0;
    let connections = nodes.connect::<RaftkvConnection>(Endpoints::Leader, arguments.connections_for(CLIENTS)).await?;
    establish(&connections, Operation::Put).await?;
    say(&format!("  {half:.0} puts per second for {} s\n", arguments.soak_seconds));
    let (began, count) = (Instant::now() + SETTLING, (half * arguments.soak_seconds as f64) as u64);
    let (mut clients, puts, syncs) = (JoinSet::new(), Arc::new(Longest::default()), Longest::default());
    for (client, target) in connections.iter().cycle().take(CLIENTS).cloned().enumerate() {
        let (workload, puts, mut choices) = (workload.clone(), puts.clone(), Choices::of_client(client));
        clients.spawn(async move {
            for number in (client as u64..count).step_by(CLIENTS) {
                let due = began + Duration::from_secs_f64(number as f64 / half);
                sleep_until(due.into()).await;
                target.put(choices.key(&workload), choices.value(&workload)).await?;
                puts.add(due.elapsed());
            }
            anyhow::Ok(())
        });
    }
    let all_done = async {
        while let Some(done) = clients.join_next().await {
            done??;
        }
        anyhow::Ok(())
    };
    tokio::select! {
        Err(error) = keep_compacting(&connections[0], &puts, &syncs) => Err(error),
        Err(error) = probe_disk(folder, &syncs) => Err(error),
        done = all_done => done,
    }?;
    Ok([&*puts, &syncs].map(|longest| longest.of_all.load(Ordering::Relaxed) as f64))
}

async fn keep_compacting(
    RaftkvConnection { client }: &RaftkvConnection,
    puts: &Longest,
    syncs: &Longest,
) -> anyhow::Result<Infallible> {
    loop {
        let revision = client.status().await?.revision;
        sleep(COMPACTION_INTERVAL).await;
        say(&format!("  maximum latency in this minute: put {} ms, fdatasync {} ms\n", puts.report(), syncs.report()));
        match client.compact(revision).await {
            Ok(_) | Err(client::Error::CompactedRevision { .. }) => {}
            Err(error) => return Err(error.into()),
        }
    }
}

/// Times the smallest durable write repeatedly. No put is faster than the disk.
async fn probe_disk(folder: &Path, syncs: &Longest) -> anyhow::Result<Infallible> {
    let file = Arc::new(tempfile::tempfile_in(folder).context("cannot create a file to probe the disk")?);
    // The first write allocates the block.
    write_durably(&file)?;
    loop {
        let file = file.clone();
        syncs.add(spawn_blocking(move || write_durably(&file)).await??);
        sleep(PROBE_INTERVAL).await;
    }
}

fn write_durably(file: &File) -> anyhow::Result<Duration> {
    let began = Instant::now();
    file.write_all_at(&[1; 4096], 0).and_then(|()| file.sync_data()).context("cannot probe the disk")?;
    Ok(began.elapsed())
}
