//! Runs `benches/kubernetes/`, a load generator that uses etcd's official Go client. The generator
//! reports when each phase begins and ends, and this module measures the store in between.

use crate::counts::{Counts, Traced, Tracer};
use crate::cpu::CpuClock;
use crate::etcd::TlsFiles;
use crate::members::Members;
use crate::memory::status_number;
use crate::raftkv::endpoints;
use crate::say;
use anyhow::{Context, ensure};
use serde::Deserialize;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::process::Stdio;
use tokio::io::{AsyncBufReadExt, BufReader};
use tokio::process::Command;

pub(crate) const PROGRAM: &str = "kubernetes-load";

/// The generator's options, and the phases that it runs on a new cluster.
pub(crate) struct Load {
    pub(crate) options: Vec<(&'static str, u64)>,
    /// Each phase has a name, and a duration in seconds unless its work is fixed.
    pub(crate) phases: Vec<(&'static str, Option<u64>)>,
    /// What is counted during each of the last phases.
    pub(crate) traced: &'static [Traced],
}

/// What the generator reports about a phase.
#[derive(Debug, Clone, Copy, Deserialize)]
pub(crate) struct Report {
    pub(crate) operations: f64,
    pub(crate) seconds: f64,
    pub(crate) watch_lag_ms: f64,
    pub(crate) p99_ms: f64,
}

/// The measurements of one phase. Work is summed over all nodes, and divided by the operations.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Phase {
    pub(crate) report: Report,
    pub(crate) cpu_us: f64,
    pub(crate) context_switches: f64,
    pub(crate) written_bytes: f64,
    /// The system calls or the allocations, if they were counted.
    pub(crate) traced: Option<f64>,
    /// The sum of the nodes' peak resident memory during the phase.
    pub(crate) memory_mib: f64,
}

impl Load {
    /// Runs the phases, and returns their measurements in order.
    pub(crate) async fn run(&self, members: &Members) -> anyhow::Result<Vec<Phase>> {
        let mut load = self.command(members)?.spawn().with_context(|| format!("cannot start {PROGRAM}"))?;
        let mut lines = BufReader::new(load.stdout.take().expect("it is piped")).lines();
        let nodes = members.process_ids();
        let mut measured = Vec::new();
        for (name, _) in &self.phases {
            let failed = || format!("{PROGRAM} failed in the phase {name}; its error is above");
            let traced = (measured.len() + self.traced.len()).checked_sub(self.phases.len());
            let mut tracer = traced.and_then(|position| attach(&nodes, self.traced[position]));
            lines.next_line().await?.with_context(failed)?;
            nodes.iter().try_for_each(|node| reset_peak_memory(*node))?;
            let mut read = || {
                anyhow::Ok((
                    CpuClock::read(&nodes)?,
                    Counts::read(&nodes)?,
                    tracer.as_mut().map(Tracer::read).transpose()?,
                ))
            };
            let (cpu_before, counts_before, traced_before) = read()?;
            let report: Report = serde_json::from_str(&lines.next_line().await?.with_context(failed)?)?;
            let (cpu, counts, traced) = read()?;
            let each = |count: u64| count as f64 / report.operations;
            let peak_kib = nodes.iter().map(|node| status_number(*node, "VmHWM:")).sum::<anyhow::Result<u64>>()?;
            measured.push(Phase {
                report,
                cpu_us: cpu.since(cpu_before).store.as_secs_f64() * 1e6 / report.operations,
                context_switches: each(counts.context_switches_since(&counts_before)),
                written_bytes: each(counts.written_bytes_since(&counts_before)),
                traced: traced.zip(traced_before).map(|(now, before)| each(now - before)),
                memory_mib: peak_kib as f64 / 1024.0,
            });
        }
        ensure!(load.wait().await?.success(), "{PROGRAM} failed; its error is above");
        Ok(measured)
    }

    fn command(&self, members: &Members) -> anyhow::Result<Command> {
        let mut command = command(&members.addresses, members.tls.clone())?;
        command.args(self.options.iter().map(|(name, value)| format!("-{name}={value}")));
        let phase =
            |(name, seconds): &(&str, Option<u64>)| seconds.map_or((*name).to_owned(), |it| format!("{name}:{it}s"));
        command.args(self.phases.iter().map(phase));
        Ok(command)
    }
}

/// Returns the command that connects the generator to these addresses, with its stdout piped.
pub(crate) fn command(addresses: &[SocketAddr], tls: Option<TlsFiles>) -> anyhow::Result<Command> {
    let mut command = Command::new(find()?);
    command.args(["-endpoints", &endpoints(addresses)]).stdout(Stdio::piped()).kill_on_drop(true);
    if let Some(tls) = tls {
        command.arg("-ca").arg(tls.authority).arg("-cert").arg(tls.certificate).arg("-key").arg(tls.key);
    }
    Ok(command)
}

/// Sets `VmHWM` to the current resident memory, as described in `proc_pid_clear_refs(5)`.
pub(crate) fn reset_peak_memory(process: u32) -> anyhow::Result<()> {
    std::fs::write(format!("/proc/{process}/clear_refs"), "5").context("cannot reset the peak memory of a node")
}

fn attach(nodes: &[u32], traced: Traced) -> Option<Tracer> {
    let warn = |error: &anyhow::Error| {
        say(&format!(
            "warning: system calls and allocations are not counted: {error:#}; run as root, with tracefs mounted\n"
        ));
    };
    Tracer::attach(nodes, traced).inspect_err(warn).ok()
}

/// Finds the load generator, which is in the directory of this program.
fn find() -> anyhow::Result<PathBuf> {
    let program = std::env::current_exe().context("cannot find this binary")?.with_file_name(PROGRAM);
    ensure!(program.is_file(), "{} is missing; build it with `make build-kubernetes-load`", program.display());
    Ok(program)
}
