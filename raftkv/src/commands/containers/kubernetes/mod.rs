//! `raftkv kubernetes`: the steps of the Helm chart (`docs/decisions/0027-kubernetes.md`).

mod api_server;
mod issuer;
mod pod;
mod prepare;
mod pruning;
mod scale;
mod service;
mod volumes;

use crate::commands::Failure;
use anyhow::Context;
use raftkv::config::MemberConfig;
use raftkv::provision::DEFAULT_CLIENT_PORT;
use std::ops::RangeInclusive;
use std::path::Path;

/// The possible numbers of pods.
const REPLICAS: RangeInclusive<i64> = 1..=7;
/// A key of the ConfigMap `NAME-founders`. Releases of earlier versions lack it, and so keep their retention.
const COMPACT_EARLY: &str = "compact-early";

#[derive(clap::Subcommand)]
#[command(after_help = "The chart in deploy/helm/raftkv runs these commands.

Example:
  raftkv kubernetes prepare --name kv --replicas 3 --certificates")]
pub(crate) enum Step {
    /// Record the initial number of pods, and create the Secrets, unless they exist
    Prepare(prepare::Arguments),
    /// Run the node of this pod
    Start(pod::Arguments),
    /// Add or remove members before the number of pods changes
    Scale(scale::Arguments),
}

pub(crate) fn run(step: &Step) -> Result<(), Failure> {
    match step {
        Step::Prepare(arguments) => prepare::run(arguments),
        Step::Start(arguments) => pod::run(arguments),
        Step::Scale(arguments) => scale::run(arguments),
    }
}

/// The names of the pods and their addresses.
#[derive(clap::Args)]
struct StatefulSet {
    /// The name of the StatefulSet
    #[arg(long)]
    name: String,
    /// The DNS name of its headless Service
    #[arg(long)]
    domain: String,
}

impl StatefulSet {
    /// Returns the member that a pod is in a new cluster. A pod that is added later gets another ID.
    fn founder(&self, ordinal: u8) -> MemberConfig {
        let (name, port) = (format!("{}-{ordinal}", self.name), DEFAULT_CLIENT_PORT);
        let host = format!("{name}.{}", self.domain);
        let (client, peer) = (format!("{host}:{port}"), format!("{host}:{}", port + 1));
        MemberConfig { id: u64::from(ordinal) + 1, name, client, peer }
    }

    fn ordinal_of(&self, pod: &str) -> Option<u8> {
        pod.strip_prefix(&self.name)?.strip_prefix('-')?.parse().ok()
    }
}

/// Reads a number of pods from the file of a ConfigMap.
fn read_count(path: &Path) -> anyhow::Result<u8> {
    let text = pki::small_file::read_to_string(path).with_context(|| format!("cannot read {}", path.display()))?;
    let count = text.trim().parse().ok().filter(|count: &u8| REPLICAS.contains(&i64::from(*count)));
    count.with_context(|| format!("{} must contain a number of pods from 1 to 7", path.display()))
}
