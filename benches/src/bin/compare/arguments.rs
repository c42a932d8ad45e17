//! The command line.

use crate::conditions::{Conditions, SLOWING};
use crate::neighbours::Neighbour;
use crate::results::Store;
use crate::scenarios::Scenario;
use crate::target::Endpoints;
use crate::testbed;
use crate::workload::Operation;
use anyhow::{Context, ensure};
use clap::ValueEnum;
use std::path::PathBuf;

/// The number of clients that share a connection, unless `--connections` is given.
const CLIENTS_PER_CONNECTION: usize = 100;

/// Measures puts and linearizable gets of etcd and raftkv, three nodes each on this machine, and
/// prints a Markdown table
#[derive(Debug, Clone, clap::Parser)]
#[command(
    name = "compare",
    version,
    after_help = "Example:\n  compare --rounds 5 --seconds 10 --json compare.json > table.md"
)]
pub(crate) struct Arguments {
    /// Duration of each measurement, in seconds
    #[arg(long, default_value_t = 10, value_parser = clap::value_parser!(u64).range(1..=3600))]
    pub(crate) seconds: u64,
    /// Duration of the warm-up before each measurement, in seconds
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u64).range(0..=600))]
    pub(crate) warmup: u64,
    /// Number of rounds; in each round, the stores are started with empty data and measured in turn
    #[arg(long, default_value_t = 3, value_parser = clap::builder::RangedU64ValueParser::<usize>::new().range(1..=100))]
    pub(crate) rounds: usize,
    /// Numbers of concurrent clients; each client waits for a response before its next request
    #[arg(long, value_delimiter = ',', default_value = "1,64,1000",
          value_parser = clap::builder::RangedU64ValueParser::<usize>::new().range(1..=20_000))]
    pub(crate) clients: Vec<usize>,
    /// The operations to measure
    #[arg(long, value_delimiter = ',', default_value = "put,get")]
    pub(crate) operations: Vec<Operation>,
    /// Size of each value, in bytes
    #[arg(long, default_value_t = 256, value_parser = clap::builder::RangedU64ValueParser::<usize>::new().range(1..=1_000_000))]
    pub(crate) value_bytes: usize,
    /// Number of keys to write and read
    #[arg(long, default_value_t = 10_000, value_parser = clap::value_parser!(u64).range(1..=10_000_000))]
    pub(crate) keys: u64,
    /// Number of connections to each store [default: one per 100 clients, rounded up]
    #[arg(long, value_parser = clap::builder::RangedU64ValueParser::<usize>::new().range(1..=1000))]
    pub(crate) connections: Option<usize>,
    /// Measure only this store
    #[arg(long)]
    pub(crate) only: Option<Only>,
    /// Measure etcd with mutual TLS as well
    #[arg(long)]
    pub(crate) etcd_tls: bool,
    /// Measure raftkv through its HTTPS port as well
    #[arg(long)]
    pub(crate) raftkv_http: bool,
    /// Measure raftkv through its etcd API as well
    #[arg(long)]
    pub(crate) raftkv_etcd: bool,
    /// Measure the memory of both stores under 10,000 watches, 10,000 leases and a list of 100 MiB,
    /// and nothing else
    #[arg(long)]
    pub(crate) memory: bool,
    /// Additional scenarios to run in each round; etcd runs without TLS. etcd's Go client uses all
    /// members, and other clients connect to the leader
    #[arg(long, value_delimiter = ',', conflicts_with = "memory")]
    pub(crate) scenarios: Vec<Scenario>,
    /// Run only the scenarios
    #[arg(long, requires = "scenarios")]
    pub(crate) scenarios_only: bool,
    /// The careless clients of the `neighbours` scenario [default: all]
    #[arg(long, value_delimiter = ',', requires = "scenarios")]
    pub(crate) neighbours: Vec<Neighbour>,
    /// Duration of the `soak` scenario, in seconds
    #[arg(long, default_value_t = 3600, value_parser = clap::value_parser!(u64).range(1..=86_400))]
    pub(crate) soak_seconds: u64,
    /// Duration of the updates and of the gets in the Kubernetes scenarios, in seconds
    #[arg(long, default_value_t = 60, value_parser = clap::value_parser!(u64).range(1..=86_400))]
    pub(crate) kubernetes_seconds: u64,
    /// Duration of the renewals in the `kubernetes-leases` scenario, in seconds
    #[arg(long, default_value_t = 1800, value_parser = clap::value_parser!(u64).range(1..=86_400))]
    pub(crate) lease_seconds: u64,
    /// Duration of each trial in the `kubernetes-mix` scenario, in seconds
    #[arg(long, default_value_t = 100, value_parser = clap::value_parser!(u64).range(1..=86_400))]
    pub(crate) mix_seconds: u64,
    /// How long the `queue` scenario runs before it is measured, in seconds
    #[arg(long, default_value_t = 50, value_parser = clap::value_parser!(u64).range(1..=86_400))]
    pub(crate) queue_seconds: u64,
    /// Also plot the ratios to etcd in this SVG file
    #[arg(long, value_name = "FILE", conflicts_with_all = ["memory", "only"])]
    pub(crate) svg: Option<PathBuf>,
    /// Which members etcd's clients connect to
    #[arg(long, default_value = "leader", conflicts_with_all = SLOWING)]
    pub(crate) etcd_endpoints: Endpoints,
    /// Which nodes raftkv's clients read from; a client moves its writes to the leader after a
    /// second
    #[arg(long, default_value = "leader", conflicts_with_all = SLOWING)]
    pub(crate) raftkv_endpoints: Endpoints,
    /// Path of the etcd binary [default: etcd on PATH]
    #[arg(long, env = "ETCD", value_name = "FILE")]
    pub(crate) etcd_bin: Option<PathBuf>,
    /// Directory of the raftkv binary [default: the directory of this program]
    #[arg(long, value_name = "DIR")]
    pub(crate) raftkv_bin: Option<PathBuf>,
    /// Parent of the temporary data directories; must be on a disk [default: the directory of this
    /// program]
    #[arg(long)]
    pub(crate) dir: Option<PathBuf>,
    /// Also write the raw results of every round to this JSON file
    #[arg(long, value_name = "FILE")]
    pub(crate) json: Option<PathBuf>,
    #[command(flatten)]
    pub(crate) conditions: Conditions,
}

/// The store that `--only` selects.
#[derive(Debug, Clone, Copy, PartialEq, Eq, clap::ValueEnum)]
pub(crate) enum Only {
    /// etcd
    Etcd,
    /// raftkv
    Raftkv,
}

impl Arguments {
    /// Refuses the combinations in which an option could not take effect.
    pub(crate) fn check(&self) -> anyhow::Result<()> {
        ensure!(
            self.conditions.raftkv_memory_mib.is_none() || self.only != Some(Only::Etcd),
            "--raftkv-memory-mib does not limit etcd; omit it or --only etcd"
        );
        let measures_disk = self.scenarios.iter().any(|it| matches!(it, Scenario::Large | Scenario::Soak));
        ensure!(
            self.conditions.sync_delay_us.is_none() || !measures_disk,
            "the scenarios large and soak compare raftkv with the real disk; run them without --sync-delay"
        );
        if self.needs_testbed() {
            self.json.iter().chain(&self.svg).try_for_each(|file| testbed::check_output(file))?;
        }
        Ok(())
    }

    pub(crate) fn needs_testbed(&self) -> bool {
        self.conditions.need_machines()
            || self.scenarios.iter().any(|it| *it == Scenario::Distance || it.runs_in_memory())
    }

    /// In memory, a sync takes only the emulated time. However, files there count toward a memory limit.
    pub(crate) fn keeps_data_in_memory(&self) -> bool {
        self.conditions.sync_delay_us.is_some() && self.allows_data_in_memory()
    }

    pub(crate) fn allows_data_in_memory(&self) -> bool {
        self.conditions.raftkv_memory_mib.is_none() && self.dir.is_none()
    }

    /// Returns the stores of one round, in the order in which they run.
    pub(crate) fn stores(&self) -> Vec<Store> {
        let mut stores = Vec::new();
        if self.memory {
            // Both stores receive the same gRPC calls over mutual TLS.
            stores.extend((self.only != Some(Only::Raftkv)).then_some(Store::EtcdTls));
            stores.extend((self.only != Some(Only::Etcd)).then_some(Store::RaftkvEtcd));
            return stores;
        }
        if self.only != Some(Only::Raftkv) {
            stores.push(Store::Etcd);
            if self.etcd_tls {
                stores.push(Store::EtcdTls);
            }
        }
        if self.only != Some(Only::Etcd) {
            stores.push(Store::Raftkv);
            if self.raftkv_http {
                stores.push(Store::RaftkvHttp);
            }
            if self.raftkv_etcd {
                stores.push(Store::RaftkvEtcd);
            }
        }
        stores
    }

    /// Returns the neighbours that the `neighbours` scenario runs.
    pub(crate) fn neighbours(&self) -> &[Neighbour] {
        if self.neighbours.is_empty() { Neighbour::value_variants() } else { &self.neighbours }
    }

    /// Returns how many connections this number of clients shares.
    pub(crate) fn connections_for(&self, clients: usize) -> usize {
        self.connections.unwrap_or_else(|| clients.div_ceil(CLIENTS_PER_CONNECTION)).min(clients)
    }

    /// Returns the directory in which the temporary directory is created.
    pub(crate) fn data_parent(&self) -> anyhow::Result<PathBuf> {
        if self.keeps_data_in_memory() {
            return Ok(testbed::MEMORY.into());
        }
        if let Some(folder) = &self.dir {
            return Ok(folder.clone());
        }
        let own_binary = std::env::current_exe().context("cannot find this binary")?;
        Ok(own_binary.parent().context("the path of this binary has no parent directory")?.to_owned())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use clap::{CommandFactory, Parser};

    #[test]
    fn the_command_line_is_sound() {
        Arguments::command().debug_assert();
    }

    #[test]
    fn defaults_are_those_of_the_published_table() {
        let arguments = Arguments::parse_from(["compare"]);
        assert_eq!(arguments.clients, [1, 64, 1000]);
        assert_eq!(arguments.stores(), [Store::Etcd, Store::Raftkv]);
        let connections: Vec<usize> =
            arguments.clients.iter().map(|clients| arguments.connections_for(*clients)).collect();
        assert_eq!(connections, [1, 1, 10]);
    }

    #[test]
    fn no_more_connections_than_clients() {
        let arguments = Arguments::parse_from(["compare", "--connections", "8", "--only", "etcd", "--etcd-tls"]);
        assert_eq!(arguments.connections_for(1), 1);
        assert_eq!(arguments.connections_for(64), 8);
        assert_eq!(arguments.stores(), [Store::Etcd, Store::EtcdTls]);
    }
}
