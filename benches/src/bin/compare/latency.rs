//! The scenario `latency` times the operations of etcd's Go client at the leader and at the
//! followers, under a light load. `benches/kubernetes/latency.go` generates that load.

use crate::go_load::{self, PROGRAM};
use crate::members::Members;
use crate::scorecard::Goal::AtMost;
use crate::scorecard::Score;
use crate::target::Endpoints;
use anyhow::{Context, ensure};
use serde::Deserialize;

/// The generator's report, which has the same rows in the same order for every store.
#[derive(Deserialize)]
pub(crate) struct Report {
    percentiles: Vec<Percentile>,
}

#[derive(Deserialize)]
struct Percentile {
    name: String,
    ms: f64,
}

pub(crate) async fn measure(members: &Members, seconds: u64) -> anyhow::Result<Report> {
    let leader = members.leader().await?;
    let mut command = go_load::command(&Endpoints::All.choose(&members.addresses, leader), members.tls.clone())?;
    let output = command.arg(format!("latency:{seconds}s")).output().await;
    let output = output.with_context(|| format!("cannot start {PROGRAM}"))?;
    ensure!(output.status.success(), "{} ({})", String::from_utf8_lossy(&output.stderr).trim_end(), output.status);
    members.check_leader(leader).await?;
    let text = String::from_utf8_lossy(&output.stdout);
    serde_json::from_str(text.lines().last().unwrap_or_default())
        .with_context(|| format!("{PROGRAM} printed {text:?} instead of a report"))
}

pub(crate) fn scores(ours: &Report, theirs: &Report) -> Vec<Score> {
    let pairs = ours.percentiles.iter().zip(&theirs.percentiles);
    pairs.map(|(ours, theirs)| Score::new(&format!("{}, ms", ours.name), AtMost(1.0), ours.ms, theirs.ms)).collect()
}
