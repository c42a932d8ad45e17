//! The scenario `backup`: saving, verifying and restoring the snapshot of one node.

use crate::go_load::reset_peak_memory;
use crate::memory::status_number;
use crate::raftkv::Raftkv;
use crate::scenarios::{VALUE_BYTES, fill, milliseconds};
use crate::scorecard::Goal::AtMost;
use crate::scorecard::Score;
use crate::site::Site;
use crate::workload::Workload;
use anyhow::ensure;
use std::time::Instant;

const EXPORT: &str = "raftkv-cli export | cksum";

pub(super) async fn measure(node: &mut Raftkv, site: Site<'_>, keys: u64) -> anyhow::Result<Vec<Score>> {
    fill(&node.members, &Workload::new(keys, VALUE_BYTES)).await?;
    let exported = node.shell(EXPORT).await?;
    // The memory that is left over from the load would hide that of the backups.
    node.members.stop()?;
    node.members.processes[0].start_again()?;
    node.members.wait_for_leader().await?;
    let process = node.members.processes[0].id();
    reset_peak_memory(process)?;
    let idle_kib = status_number(process, "VmRSS:")?;

    let mut costs = vec![("snapshot save", cost(node, "raftkv-cli snapshot save saved").await?)];
    let [copy_ms, _] = cost(node, "sh -c 'cp --reflink=never saved copy && sync copy'").await?;
    let file_mib = node.shell("rm copy; stat -c %s saved").await?.trim().parse::<f64>()? / f64::from(1 << 20);
    costs.push(("snapshot verify", cost(node, "raftkv-cli snapshot verify saved").await?));
    costs.push(("backup", cost(node, "raftkv backup --to kept").await?));
    costs.push(("backup --keep", cost(node, "raftkv backup --to kept --keep 1").await?));
    let node_mib = status_number(process, "VmHWM:")?.saturating_sub(idle_kib) as f64 / 1024.0;
    node.members.stop()?;
    node.shell("rm -r cluster kept").await?;
    let restore = format!("raftkv restore saved --dir cluster --node n1={}", node.members.addresses[0]);
    costs.push(("restore", cost(node, &restore).await?));
    node.start_nodes(site).await?;
    ensure!(node.shell(EXPORT).await? == exported, "the restored node has different keys");

    let memory = |name: &str, mib| Score::new(&format!("{name}, MiB"), AtMost(0.1), mib, file_mib).against("the file");
    let scores = costs.into_iter().flat_map(|(name, [ms, mib])| {
        let time = Score::new(&format!("{name}, ms"), AtMost(2.0), ms, copy_ms).against("cp and sync");
        [time, memory(&format!("peak memory of {name}"), mib)]
    });
    Ok(scores.chain([memory("additional memory of the node", node_mib)]).collect())
}

/// Returns the duration of a command in milliseconds, and its peak memory in MiB.
async fn cost(node: &Raftkv, command: &str) -> anyhow::Result<[f64; 2]> {
    rustix::fs::sync();
    let began = Instant::now();
    let kib = node.shell(&format!("command time -o measured -f %M {command} >&2; echo $(<measured)")).await?;
    Ok([milliseconds(began.elapsed()), kib.trim().parse::<f64>()? / 1024.0])
}
