//! The scenario `neighbours` measures how much one careless client hurts a well-behaved client.
//!
//! The well-behaved client, the *victim*, is measured twice on a new cluster: first alone, and then
//! next to the *neighbour*. Both clients have the same certificate and the same address, which is
//! the hardest case for a store that tells its callers apart. They run in separate processes, so
//! that the neighbour's scheduling and garbage collection do not delay the victim.
//!
//! Whatever goes wrong after the quiet measurement is a result, and does not end the run.

mod kind;
mod large_writers;
mod role;
mod table;
mod trial;

use crate::go_load::reset_peak_memory;
use crate::members::Members;
use crate::memory::status_number;
use crate::results::Store;
use crate::say;
use crate::target::{Dial, Endpoints};
pub(crate) use kind::Neighbour;
use large_writers::LargeWriters;
use role::Cast;
use std::time::Duration;
pub(crate) use table::{markdown, progress};
use trial::Disturbed;
pub(crate) use trial::Trial;

/// The peak memory of a node cannot be read after the node has died, so it is read at this interval.
const MEMORY_INTERVAL: Duration = Duration::from_millis(100);

/// Measures the victim for `seconds` without the neighbour, and for `seconds` with it.
pub(crate) async fn run<T: Dial>(
    cluster: &mut Members,
    store: Store,
    neighbour: Neighbour,
    seconds: u64,
) -> anyhow::Result<Trial> {
    let cast = Cast::new(cluster, store, seconds).await?;
    let quiet = cast.victim().await?.finish().await?;
    let mut peak_kib = 0;
    let (disturbed, error) = match disturb::<T>(cluster, &cast, neighbour, &mut peak_kib).await {
        Ok(disturbed) => (Some(disturbed), None),
        Err(error) => (None, Some(format!("{error:#}"))),
    };
    let exits = cluster.processes.iter_mut().filter_map(|node| node.check_running().err());
    let dead_nodes = exits.inspect(|exit| say(&format!("{exit:#}\n"))).count();
    let peak_mib = (peak_kib > 0).then_some(peak_kib as f64 / 1024.0);
    Ok(Trial { neighbour, store, quiet, disturbed, error, dead_nodes, peak_mib })
}

async fn disturb<T: Dial>(
    cluster: &Members,
    cast: &Cast,
    neighbour: Neighbour,
    peak_kib: &mut u64,
) -> anyhow::Result<Disturbed> {
    let nodes = cluster.process_ids();
    if neighbour == Neighbour::Writers8m {
        let connections = cluster.connect::<T>(Endpoints::Leader, large_writers::WRITERS).await?;
        let victim = cast.victim().await?;
        let measure = async {
            let writers = LargeWriters::start(connections);
            Ok(Disturbed { victim: victim.finish().await?, neighbour: writers.finish() })
        };
        return with_peak_memory(&nodes, peak_kib, measure).await;
    }
    let mut careless = cast.neighbour(neighbour).await?;
    let victim = cast.victim().await?;
    let measure = async {
        careless.advance_to("started").await?;
        Ok(Disturbed { victim: victim.finish().await?, neighbour: careless.finish().await? })
    };
    with_peak_memory(&nodes, peak_kib, measure).await
}

/// Raises `peak_kib` to the highest resident memory that any node has during `work`.
async fn with_peak_memory<T>(nodes: &[u32], peak_kib: &mut u64, work: impl Future<Output = T>) -> T {
    for node in nodes {
        // This fails only for a node that has died, which the trial reports.
        let _ = reset_peak_memory(*node);
    }
    let mut work = std::pin::pin!(work);
    loop {
        let outcome = tokio::time::timeout(MEMORY_INTERVAL, &mut work).await;
        *peak_kib = nodes.iter().filter_map(|node| status_number(*node, "VmHWM:").ok()).fold(*peak_kib, u64::max);
        if let Ok(outcome) = outcome {
            return outcome;
        }
    }
}
