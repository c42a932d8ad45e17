//! The scenario `audit`: the cost of a receipt, and of auditing for other writes.

use crate::raftkv::Raftkv;
use crate::scenarios::milliseconds;
use crate::scorecard::Goal::{AtLeast, AtMost};
use crate::scorecard::Score;
use crate::statistics::median;
use anyhow::Context;
use std::time::{Duration, Instant};

const RUNS: usize = 21;
/// A leader pauses between two checkpoints.
const PAUSE: Duration = Duration::from_millis(200);
/// The size of an ML-DSA-44 signature.
const SIGNATURE_BYTES: f64 = 2420.0;

pub(super) async fn measure(nodes: &Raftkv, seconds: u64) -> anyhow::Result<Vec<Score>> {
    nodes.shell("raftkv-cli audit enable; raftkv-cli receipt keys >keys").await?;
    let time = async |line: &str, pause| {
        let mut times = Vec::new();
        for run in 0..RUNS {
            tokio::time::sleep(pause).await;
            let began = Instant::now();
            nodes.cli(&line.replace("FILE", &format!("receipt-{run}"))).await?;
            times.push(milliseconds(began.elapsed()));
        }
        median(times).context("nothing was measured")
    };
    let startup = time("--version", Duration::ZERO).await?;
    let put = time("put color green", Duration::ZERO).await?;
    let with_receipt = time("put color green --receipt FILE", PAUSE).await?;
    let verify = time("receipt verify FILE --trust keys", Duration::ZERO).await?;
    let bytes = nodes.shell("wc -c <receipt-0").await?.trim().parse()?;

    let rate = async |switch: &str| {
        nodes.cli(&format!("audit {switch}")).await?;
        nodes.bench(&format!("--clients 1000 --seconds {seconds}"), "operations_per_second").await
    };
    let pair = |on, off| Score::new("puts/s with auditing", AtLeast(0.9), on, off).against("no auditing");
    // After a warm-up, the two pairs run in opposite orders.
    rate("enable").await?;
    let (off, on) = (rate("disable").await?, rate("enable").await?);
    Ok(vec![
        pair(on, off),
        pair(rate("enable").await?, rate("disable").await?),
        Score::new("raftkv-cli put, ms", AtMost(4.0), put, startup).against("its startup"),
        Score::new("put --receipt, ms", AtMost(3.0), with_receipt, put).against("a plain put"),
        Score::new("receipt verify, ms", AtMost(2.0), verify, startup).against("its startup"),
        Score::new("size of a receipt, bytes", AtMost(4.0), bytes, SIGNATURE_BYTES).against("one signature"),
    ])
}
