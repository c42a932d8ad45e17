//! The scenarios whose load comes from etcd's Go client, and the figures that each of them reports.

use crate::arguments::Arguments;
use crate::counts::Traced;
use crate::go_load::{Load, Phase};
use crate::scorecard::Goal::{AtLeast, AtMost};
use crate::scorecard::Score;

/// A lag below this counts as this, so that the ratio of two lags is always defined.
const LAG_MS_MIN: f64 = 0.1;
/// The duration of each phase in which system calls or allocations are counted.
const TRACED_SECONDS: u64 = 3;
/// A store keeps the schedule of a Kubernetes cluster if its p99 latency stays below this.
const MIX_P99_MS_MAX: f64 = 100.0;
/// The smallest, the first and the largest cluster size that is tried.
const MIX_NODES: [u64; 3] = [125, 1000, 64_000];
/// The search ends when the largest size that passed is within this factor of one that failed.
const MIX_PRECISION: f64 = 1.2;

/// A sequence of phases that runs on a new cluster.
#[derive(Debug, Clone, Copy)]
pub(crate) enum Traffic {
    /// Updates of 20,000 objects, with watchers and compaction.
    Updates,
    /// The same updates on a fixed schedule.
    Paced,
    /// Creating, getting and listing 100,000 objects.
    Reads,
    /// Renewals of 100,000 Lease objects, in a store with a million other objects.
    Leases,
    FanOut,
    KeepAlive,
    Mutex,
    Queue,
}

impl Traffic {
    pub(crate) fn load(self, arguments: &Arguments) -> Load {
        let (long, short) = (Some(arguments.kubernetes_seconds), Some(arguments.seconds));
        let (create, traced) = (("create", None), ("paced", Some(TRACED_SECONDS)));
        let (objects, phases) = match self {
            Traffic::Updates => (20_000, vec![create, ("update", long)]),
            Traffic::Paced => (20_000, vec![create, ("paced", long), traced, traced]),
            Traffic::Reads => (100_000, vec![create, ("list", None), ("get", long)]),
            Traffic::Leases => (1_000_000, vec![create, ("leases", Some(arguments.lease_seconds))]),
            Traffic::FanOut => (1, vec![("fan-out", short)]),
            Traffic::KeepAlive => (1, vec![("keep-alive", short)]),
            Traffic::Mutex => (1, vec![("mutex", short), ("separate-locks", short)]),
            Traffic::Queue => (1, vec![("queue", Some(arguments.queue_seconds)), ("queue", short)]),
        };
        let traced: &[Traced] =
            if matches!(self, Traffic::Paced) { &[Traced::SystemCalls, Traced::Allocations] } else { &[] };
        Load { options: vec![("objects", objects)], phases, traced }
    }

    /// Pairs the measurements of raftkv with those of etcd.
    pub(crate) fn scores(self, ours: &[Phase], theirs: &[Phase]) -> Vec<Score> {
        let score = |phase: usize, name: &str, goal, figure: fn(&Phase) -> f64| {
            Score::new(name, goal, figure(&ours[phase]), figure(&theirs[phase]))
        };
        let rate = |phase: &Phase| phase.report.operations / phase.report.seconds;
        let cpu_us = |phase: &Phase| phase.cpu_us;
        let p99_ms = |phase: &Phase| phase.report.p99_ms;
        let sustained = |work: &str| {
            vec![
                score(1, &format!("Kubernetes {work}s/s"), AtLeast(2.0), rate),
                score(1, &format!("CPU per {work}, µs"), AtMost(0.4), cpu_us),
                score(1, &format!("p99 of {work}s, ms"), AtMost(0.6), p99_ms),
                score(1, &format!("p99 watch lag during {work}s, ms"), AtMost(1.0), |phase| {
                    phase.report.watch_lag_ms.max(LAG_MS_MIN)
                }),
                score(1, &format!("peak memory during {work}s, MiB"), AtMost(0.6), |phase| phase.memory_mib),
            ]
        };
        match self {
            Traffic::Updates => sustained("update"),
            Traffic::Leases => sustained("Lease renewal"),
            Traffic::Paced => {
                let mut scores = vec![
                    score(1, "CPU per paced update, µs", AtMost(0.5), cpu_us),
                    score(1, "p99 of paced updates, ms", AtMost(1.0), p99_ms),
                    score(1, "peak memory during paced updates, MiB", AtMost(0.8), |phase| phase.memory_mib),
                    score(1, "context switches per paced update", AtMost(1.0), |phase| phase.context_switches),
                ];
                // The kernel counts no writes if the data is in memory.
                if theirs[1].written_bytes > 0.0 {
                    let written_kib = |phase: &Phase| phase.written_bytes / 1024.0;
                    scores.push(score(1, "KiB written per paced update", AtMost(1.0), written_kib));
                }
                for (phase, name) in [(2, "system calls per paced update"), (3, "allocations per paced update")] {
                    let counts = ours[phase].traced.zip(theirs[phase].traced);
                    scores.extend(counts.map(|(ours, theirs)| Score::new(name, AtMost(1.0), ours, theirs)));
                }
                scores
            }
            Traffic::Reads => vec![
                score(0, "Kubernetes creates/s", AtLeast(2.0), rate),
                score(0, "CPU per create, µs", AtMost(0.35), cpu_us),
                score(1, "list of 100,000 objects in pages, ms", AtMost(1.0), |phase| phase.report.seconds * 1e3),
                score(2, "Kubernetes gets/s", AtLeast(1.0), rate),
                score(2, "CPU per get of an object, µs", AtMost(1.0), cpu_us),
            ],
            Traffic::FanOut => {
                vec![score(0, "CPU per change to 5,000 watchers, ms", AtMost(0.45), |phase| phase.cpu_us / 1e3)]
            }
            Traffic::KeepAlive => vec![
                score(0, "lease keep-alives/s", AtLeast(1.0), rate),
                score(0, "CPU per lease keep-alive, µs", AtMost(0.6), cpu_us),
            ],
            Traffic::Mutex => vec![
                score(0, "handovers of a mutex/s", AtLeast(2.0), rate),
                score(1, "separate locks/s", AtLeast(1.0), rate),
            ],
            Traffic::Queue => vec![
                score(1, "rounds of a queue/s", AtLeast(1.5), rate),
                score(1, "p99 of a round of the queue, ms", AtMost(0.7), p99_ms),
            ],
        }
    }
}

/// Returns the mixed traffic of a Kubernetes cluster with this number of nodes.
pub(crate) fn mix(nodes: u64, arguments: &Arguments) -> Load {
    Load { options: vec![("nodes", nodes)], phases: vec![("mix", Some(arguments.mix_seconds))], traced: &[] }
}

/// Returns the largest cluster size whose schedule a store keeps, given its p99 latency for each
/// size. The result is zero if the store does not even keep the smallest schedule.
pub(crate) async fn largest_cluster(p99_ms: impl AsyncFn(u64) -> anyhow::Result<f64>) -> anyhow::Result<u64> {
    let [least, mut nodes, most] = MIX_NODES;
    let (mut kept, mut missed) = (None, None);
    loop {
        if p99_ms(nodes).await? < MIX_P99_MS_MAX {
            kept = Some(nodes)
        } else {
            missed = Some(nodes)
        }
        nodes = match (kept, missed) {
            (Some(kept), None) if kept < most => 2 * kept,
            (None, Some(missed)) if missed > least => missed / 2,
            (Some(kept), Some(missed)) if missed as f64 > MIX_PRECISION * kept as f64 => (kept * missed).isqrt(),
            (kept, _) => return Ok(kept.unwrap_or(0)),
        };
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn the_search_ends_close_below_the_limit_of_the_store() {
        for (limit, found) in [(100, 0), (300, 297), (1000, 1000), (5000, 4756), (u64::MAX, 64_000)] {
            let p99_ms = async |nodes| Ok(if nodes <= limit { 1.0 } else { 500.0 });
            assert_eq!(largest_cluster(p99_ms).await.unwrap(), found, "{limit}");
        }
    }
}
