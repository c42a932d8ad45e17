//! The scenarios with the traffic of Kubernetes.
//!
//! The load comes from `benches/kubernetes/`, a Go program that uses etcd's official client. It
//! reports when each phase begins and ends, and this module measures the store in between.

use crate::arguments::Arguments;
use crate::cpu::CpuClock;
use crate::memory::status_kib;
use crate::scenarios::Members;
use crate::scorecard::Goal::{AtLeast, AtMost};
use crate::scorecard::Score;
use crate::supervised::Supervised;
use anyhow::{Context, ensure};
use serde::Deserialize;
use std::path::PathBuf;
use std::process::Stdio;
use tokio::io::{AsyncBufReadExt, BufReader};
use tokio::process::Command;

const PROGRAM: &str = "kubernetes-load";
/// A lag below this counts as this, so that the ratio of two lags is always defined.
const LAG_MS_MIN: f64 = 0.1;

/// A sequence of phases that runs on a new cluster.
#[derive(Debug, Clone, Copy)]
pub(crate) enum Traffic {
    /// Updates of 20,000 objects, with watchers and compaction.
    Updates,
    /// Creating, getting and listing 100,000 objects.
    Reads,
    /// Renewals of 100,000 Lease objects, in a store with a million other objects.
    Leases,
}

/// What the load generator reports about a phase.
#[derive(Debug, Clone, Copy, Deserialize)]
struct Report {
    operations: f64,
    seconds: f64,
    watch_lag_ms: f64,
}

/// The measurements of one phase.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Phase {
    report: Report,
    /// The CPU time of all nodes for one operation.
    cpu_us: f64,
    /// The sum of the nodes' peak resident memory since they started.
    memory_mib: f64,
}

impl Traffic {
    /// Runs the phases, and returns their measurements in order.
    pub(crate) async fn run(self, members: &mut impl Members, arguments: &Arguments) -> anyhow::Result<Vec<Phase>> {
        let (objects, seconds, phases): (u32, u64, &[&str]) = match self {
            Traffic::Updates => (20_000, arguments.kubernetes_seconds, &["create", "update"]),
            Traffic::Reads => (100_000, arguments.kubernetes_seconds, &["create", "first-keys", "keys", "list", "get"]),
            Traffic::Leases => (1_000_000, arguments.lease_seconds, &["create", "leases"]),
        };
        let (ports, tls) = members.etcd_endpoints();
        let endpoints: Vec<String> = ports.iter().map(|port| format!("127.0.0.1:{port}")).collect();
        let mut command = Command::new(find()?);
        command.args(["-endpoints", &endpoints.join(","), "-objects", &objects.to_string()]);
        command.args(["-duration", &format!("{seconds}s")]);
        if let Some(tls) = tls {
            command.arg("-ca").arg(tls.authority).arg("-cert").arg(tls.certificate).arg("-key").arg(tls.key);
        }
        command.args(phases).stdout(Stdio::piped()).kill_on_drop(true);
        let mut load = command.spawn().with_context(|| format!("cannot start {PROGRAM}"))?;
        let mut lines = BufReader::new(load.stdout.take().expect("it is piped")).lines();
        let nodes: Vec<u32> = members.processes().iter().map(Supervised::id).collect();

        let mut measured = Vec::new();
        for phase in phases {
            let failed = || format!("{PROGRAM} failed in the phase {phase}; its error is above");
            lines.next_line().await?.with_context(failed)?;
            let before = CpuClock::read(&nodes)?;
            let report: Report = serde_json::from_str(&lines.next_line().await?.with_context(failed)?)?;
            let cpu_us = CpuClock::read(&nodes)?.since(before).store.as_secs_f64() * 1e6 / report.operations;
            let peak_kib = nodes.iter().map(|node| status_kib(*node, "VmHWM:")).sum::<anyhow::Result<u64>>()?;
            measured.push(Phase { report, cpu_us, memory_mib: peak_kib as f64 / 1024.0 });
        }
        ensure!(load.wait().await?.success(), "{PROGRAM} failed; its error is above");
        Ok(measured)
    }

    /// Pairs the measurements of raftkv with those of etcd.
    pub(crate) fn scores(self, ours: &[Phase], theirs: &[Phase]) -> Vec<Score> {
        let score = |phase: usize, name: &str, goal, figure: fn(&Phase) -> f64| {
            Score::new(name, goal, figure(&ours[phase]), figure(&theirs[phase]))
        };
        let rate = |phase: &Phase| phase.report.operations / phase.report.seconds;
        let time_ms = |phase: &Phase| phase.report.seconds * 1e3;
        let cpu_us = |phase: &Phase| phase.cpu_us;
        let sustained = |work: &str| {
            vec![
                score(1, &format!("Kubernetes {work}s/s"), AtLeast(2.0), rate),
                score(1, &format!("CPU per {work}, µs"), AtMost(0.35), cpu_us),
                score(1, &format!("p99 watch lag during {work}s, ms"), AtMost(1.0), |phase| {
                    phase.report.watch_lag_ms.max(LAG_MS_MIN)
                }),
                score(1, &format!("peak memory during {work}s, MiB"), AtMost(0.6), |phase| phase.memory_mib),
            ]
        };
        match self {
            Traffic::Updates => sustained("update"),
            Traffic::Leases => sustained("Lease renewal"),
            Traffic::Reads => vec![
                score(0, "Kubernetes creates/s", AtLeast(2.0), rate),
                score(0, "CPU per create, µs", AtMost(0.35), cpu_us),
                score(1, "first list of 100,000 keys without values, ms", AtMost(1.0), time_ms),
                score(2, "repeated list of 100,000 keys without values, ms", AtMost(1.0), time_ms),
                score(3, "list of 100,000 objects in pages, ms", AtMost(1.0), time_ms),
                score(4, "Kubernetes gets/s", AtLeast(1.0), rate),
                score(4, "CPU per get of an object, µs", AtMost(1.0), cpu_us),
            ],
        }
    }
}

/// Finds the load generator, which is in the directory of this program.
fn find() -> anyhow::Result<PathBuf> {
    let program = std::env::current_exe().context("cannot find this binary")?.with_file_name(PROGRAM);
    ensure!(program.is_file(), "{} is missing; build it with `make build-kubernetes-load`", program.display());
    Ok(program)
}
