//! The scenario `scrub`. No setting switches scrubbing off, so the baseline stops its threads with ptrace.

use crate::raftkv::Raftkv;
use crate::say;
use crate::scorecard::Goal::{AtLeast, AtMost};
use crate::scorecard::Score;
use anyhow::{Context, ensure};
use rustix::process::{Pid, WaitOptions, waitpid};
use std::fs;
use std::time::{Duration, Instant};

const WRITERS: &str = "--clients 64 --keys 2000000 --warmup 200ms --seconds";
/// The first pass begins after a minute, and must have enough data for all pairs.
const FILL_SECONDS: u64 = 62;
/// Flushes and RocksDB compactions change the put rate within a second, so both halves of a pair must be much shorter.
const SLICE: Duration = Duration::from_millis(50);

pub(super) async fn measure(nodes: &Raftkv, seconds: u64) -> anyhow::Result<Vec<Score>> {
    nodes.bench(&format!("{WRITERS} {FILL_SECONDS}"), "operations").await?;
    let threads = scrub_threads(nodes)?;
    let leader = nodes.members.open(nodes.members.leader().await?).await?;
    let revision = async || anyhow::Ok(leader.status().await?.header.context("the status has no header")?.revision);
    let rate = async || {
        let first = revision().await?;
        let began = Instant::now();
        tokio::time::sleep(SLICE).await;
        anyhow::Ok((revision().await? - first) as f64 / began.elapsed().as_secs_f64())
    };
    let rate_without_scrubbing = async || {
        let _stopped = threads.iter().copied().map(Stopped::new).collect::<anyhow::Result<Vec<_>>>()?;
        rate().await
    };
    let began = Instant::now();
    let busy_before = busy_ms(&threads)?;
    let alternate = async {
        let mut pairs = Vec::new();
        while began.elapsed().as_secs() < seconds {
            let first = [rate().await?, rate_without_scrubbing().await?];
            let off = rate_without_scrubbing().await?;
            pairs.extend([first, [rate().await?, off]]);
        }
        Ok(pairs)
    };
    let writers = format!("{WRITERS} {seconds}");
    let (pairs, _) = tokio::try_join!(alternate, nodes.bench(&writers, "operations"))?;
    let busy = (busy_ms(&threads)? - busy_before) / began.elapsed().as_secs_f64();
    let count = pairs.len() as f64;
    let [on, off] = [0, 1].map(|side| pairs.iter().map(|pair| pair[side]).sum::<f64>() / count);
    let variance = pairs.iter().map(|pair| (pair[0] - pair[1] - (on - off)).powi(2)).sum::<f64>() / (count - 1.0);
    say(&format!("  {count} pairs: {:.3} ± {:.3} (95 %)\n", on / off, 1.96 * (variance / count).sqrt() / off));
    Ok(vec![
        Score::new("puts/s with scrubbing", AtLeast(0.99), on, off).against("no scrubbing"),
        Score::new("CPU of a scrub thread per second, ms", AtMost(0.01), busy, 1000.0).against("a core"),
    ])
}

fn scrub_threads(nodes: &Raftkv) -> anyhow::Result<Vec<Pid>> {
    let mut threads = Vec::new();
    for node in nodes.members.process_ids() {
        for task in fs::read_dir(format!("/proc/{node}/task"))?.flatten() {
            if fs::read_to_string(task.path().join("comm")).is_ok_and(|name| name.contains("scrub")) {
                threads.extend(Pid::from_raw(task.file_name().to_string_lossy().parse()?));
            }
        }
    }
    ensure!(!threads.is_empty(), "no node has a scrub thread");
    Ok(threads)
}

/// Returns the mean CPU time of the threads.
fn busy_ms(threads: &[Pid]) -> anyhow::Result<f64> {
    let busy_ns = |thread: &Pid| {
        let times = fs::read_to_string(format!("/proc/{thread}/schedstat"))?;
        anyhow::Ok(times.split(' ').next().unwrap_or_default().parse::<f64>()?)
    };
    Ok(threads.iter().map(busy_ns).sum::<anyhow::Result<f64>>()? / 1e6 / threads.len() as f64)
}

/// A thread that continues when this value is dropped, which must happen on the thread that has created it.
struct Stopped(Pid);

impl Stopped {
    fn new(thread: Pid) -> anyhow::Result<Stopped> {
        let is_stopped = trace(thread, libc::PTRACE_SEIZE) && trace(thread, libc::PTRACE_INTERRUPT);
        ensure!(is_stopped, "cannot stop a scrub thread: {}; run as root", std::io::Error::last_os_error());
        Ok(Stopped(thread))
    }
}

impl Drop for Stopped {
    fn drop(&mut self) {
        // These calls fail only if the node has exited, which the next request reports.
        let _ = waitpid(Some(self.0), WaitOptions::empty());
        trace(self.0, libc::PTRACE_DETACH);
    }
}

#[expect(unsafe_code, reason = "rustix has no ptrace")]
fn trace(thread: Pid, request: libc::c_uint) -> bool {
    // SAFETY: The requests of this module neither read nor write memory.
    unsafe { libc::ptrace(request, thread.as_raw_pid(), 0_usize, 0_usize) == 0 }
}
