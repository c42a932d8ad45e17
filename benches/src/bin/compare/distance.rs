//! Times one put by a command-line client that is far from the cluster, and connects to the leader.

use crate::members::Members;
use crate::scenarios::milliseconds;
use crate::statistics::median;
use anyhow::{Context, ensure};
use harness::testbed::{CLIENT, Injection};
use serde_json::json;
use std::time::{Duration, Instant};
use tokio::process::Command;

/// The delay in each direction.
const DELAY: Duration = Duration::from_millis(75);
const RUNS: usize = 7;

/// Returns the median time of a put in milliseconds. The nodes must be on the test bed.
pub(crate) async fn put(members: &Members, mut client: Command) -> anyhow::Result<f64> {
    let leader = members.addresses[members.leader().await?];
    client.args(["--endpoints", &leader.to_string(), "put", "key", "value"]);
    let link = json!({"link": {"from": [CLIENT], "both_ways": true, "delay_ns": DELAY.as_nanos()}});
    let mut fault = Injection::start("--scenarios distance", &link)?;
    let mut times = Vec::new();
    for _ in 0..RUNS {
        let began = Instant::now();
        let output = client.output().await;
        let output = output.with_context(|| format!("cannot run {}", client.as_std().get_program().display()))?;
        ensure!(output.status.success(), "the put failed: {}", String::from_utf8_lossy(&output.stderr));
        times.push(milliseconds(began.elapsed()));
    }
    fault.end()?;
    median(times).context("nothing was measured")
}
