//! Starts the clusters that a scenario needs, one at a time, and pairs each result of raftkv with
//! its baseline.

mod audit;
mod backup;
mod links;
mod scrub;

use crate::arguments::Arguments;
use crate::etcd::{self, EtcdConnection, EtcdSettings};
use crate::growth::Rates;
use crate::members::Members;
use crate::neighbours::{self, Trial};
use crate::raftkv::{Raftkv, RaftkvConnection};
use crate::results::Store;
use crate::scenarios::{Scenario, TIMEOUT, attempt_timeout, catch_up, failover, range, restart};
use crate::scorecard::Goal::{AtLeast, AtMost};
use crate::scorecard::Score;
use crate::site::Site;
use crate::soak::soak;
use crate::target::Endpoints;
use crate::traffic::{self, Traffic};
use crate::workload::{Operation, Workload};
use crate::{Programs, distance, growth, latency, say, testbed};
use anyhow::Context;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;
use tokio::process::Command;

const MANY_KEYS: u64 = 10_000_000;
/// A rate counts as sustained if the followers stay within this time of the leader.
const LAG_MS_MAX: f64 = 1000.0;
/// How much longer than the disk's slowest sync a put may take in the soak test.
const SOAK_MARGIN_MS: f64 = 250.0;
const BOTH: &str = "this scenario needs both stores; omit --only";

/// Starts the clusters of the scenarios with the settings from the command line.
pub(crate) struct Stage<'a> {
    pub(crate) arguments: &'a Arguments,
    pub(crate) programs: &'a Programs,
    pub(crate) folder: &'a Path,
    pub(crate) site: Site<'a>,
}

impl Stage<'_> {
    /// Runs one round. The scenario `neighbours` has no scores, and adds its results to `trials`.
    pub(crate) async fn run_scenario(&self, scenario: Scenario, trials: &mut Vec<Trial>) -> anyhow::Result<Vec<Score>> {
        let mut stage = Stage { ..*self };
        stage.site.is_on_testbed |= scenario.runs_in_memory();
        if scenario.runs_in_memory() && self.arguments.allows_data_in_memory() {
            stage.folder = Path::new(testbed::MEMORY);
        }
        stage.measure(scenario, trials).await
    }

    async fn measure(&self, scenario: Scenario, trials: &mut Vec<Trial>) -> anyhow::Result<Vec<Score>> {
        let arguments = self.arguments;
        let rates = async |nodes, keys| {
            self.raftkv(nodes, async |it| growth::rates::<RaftkvConnection>(&it.members, keys, arguments).await).await
        };
        let of_rates = |name: &str, against, [puts, gets]: [f64; 2], ours: Rates, theirs: Rates| {
            vec![
                Score::new(&format!("puts/s, {name}"), AtLeast(puts), ours.puts, theirs.puts).against(against),
                Score::new(&format!("gets/s, {name}"), AtLeast(gets), ours.gets, theirs.gets).against(against),
            ]
        };
        Ok(match scenario {
            Scenario::Range => {
                let [ours, theirs] = self.both(async |it| range(it).await).await?;
                vec![
                    Score::new("500 of 100,000 keys with the count, ms", AtMost(0.5), ours[1], theirs[1]),
                    Score::new("the first such range, ms", AtMost(0.5), ours[0], theirs[0]),
                ]
            }
            Scenario::Failover => self.failover().await?,
            Scenario::Restart => {
                let attempt = attempt_timeout(arguments.conditions);
                let [ours, theirs] = self.both(async |it| restart(it, attempt).await).await?;
                vec![
                    Score::new("memory with a million keys, MiB", AtMost(0.25), ours[0], theirs[0]),
                    Score::new("restart with a million keys, ms", AtMost(0.25), ours[1], theirs[1]),
                ]
            }
            Scenario::Keys => {
                let ours = rates(3, MANY_KEYS).await?;
                let mut scores =
                    of_rates("ten million keys", "100,000 keys", [0.5, 0.5], ours, rates(3, 100_000).await?);
                let lag =
                    Score::new("lag of followers with ten million keys, ms", AtMost(1.0), ours.lag_ms, LAG_MS_MAX);
                scores.push(lag.against("the limit"));
                if self.programs.etcd.is_some() {
                    let theirs =
                        self.etcd(async |it| growth::rates::<EtcdConnection>(it, MANY_KEYS, arguments).await).await?;
                    scores.extend(of_rates("ten million keys in both stores", "etcd", [2.0, 2.0], ours, theirs));
                    let name = "peak memory with ten million keys, MiB";
                    scores.push(Score::new(name, AtMost(1.0 / 3.0), ours.memory_mib, theirs.memory_mib));
                }
                scores
            }
            Scenario::Nodes => of_rates(
                "five nodes",
                "three nodes",
                [0.7, 0.7],
                rates(5, arguments.keys).await?,
                rates(3, arguments.keys).await?,
            ),
            Scenario::Large => {
                let (disk, workload) =
                    (growth::disk_rate(self.folder)?, Arc::new(Workload::new(arguments.keys, 1 << 20)));
                let ours = self
                    .raftkv(3, async |it| {
                        growth::rate::<RaftkvConnection>(&it.members, &workload, Operation::Put, 8, arguments).await
                    })
                    .await?;
                vec![Score::new("puts/s of 1 MiB", AtLeast(0.3), ours, disk / 3.0).against("a third of the disk")]
            }
            Scenario::Distance => vec![self.distance().await?],
            Scenario::Latency => self.latency().await?,
            Scenario::KubernetesUpdates => self.traffic(Traffic::Updates).await?,
            Scenario::KubernetesPaced => self.traffic(Traffic::Paced).await?,
            Scenario::KubernetesReads => self.traffic(Traffic::Reads).await?,
            Scenario::KubernetesLeases => self.traffic(Traffic::Leases).await?,
            Scenario::KubernetesMix => vec![self.largest_cluster().await?],
            Scenario::FanOut => self.traffic(Traffic::FanOut).await?,
            Scenario::KeepAlive => self.traffic(Traffic::KeepAlive).await?,
            Scenario::Mutex => self.traffic(Traffic::Mutex).await?,
            Scenario::Queue => self.traffic(Traffic::Queue).await?,
            Scenario::Neighbours => {
                trials.extend(self.neighbours().await?);
                Vec::new()
            }
            Scenario::CatchUp => {
                let [ours, theirs] = self.both(async |it| catch_up(it).await).await?;
                vec![Score::new("catching up on 32 MB after a restart, ms", AtMost(1.0), ours, theirs)]
            }
            Scenario::PacedPuts => self.paced_puts().await?,
            Scenario::Reordering => vec![self.reordering().await?],
            Scenario::Narrow => vec![self.narrow().await?],
            Scenario::Sharing => self.sharing().await?,
            Scenario::Scrub => self.raftkv(3, async |it| scrub::measure(it, arguments.seconds).await).await?,
            Scenario::Audit => self.raftkv(3, async |it| audit::measure(it, arguments.seconds).await).await?,
            Scenario::Backup => self.raftkv(1, async |it| backup::measure(it, self.site, arguments.keys).await).await?,
            Scenario::Soak => {
                let [ours, disk] = self.raftkv(3, async |it| soak(&it.members, self.folder, arguments).await).await?;
                let name = format!("longest wait in {} s at half of peak, ms", arguments.soak_seconds);
                let wait = Score::new(&name, AtMost(1.0), ours, disk + SOAK_MARGIN_MS);
                let sync = Score::new("the disk's longest fdatasync meanwhile, ms", AtMost(1.0), disk, 100.0);
                [wait, sync].map(|score| score.against("the limit")).into()
            }
        })
    }

    async fn failover(&self) -> anyhow::Result<Vec<Score>> {
        let attempt = attempt_timeout(self.arguments.conditions);
        let [over_grpc, theirs] = self.both(async |it| at_follower(it, attempt).await).await?;
        let own = async |it: &mut Raftkv| {
            let it = &mut it.members;
            let writer = it.connect::<RaftkvConnection>(Endpoints::Leader, 1).await?.remove(0);
            self.site.beside(it.follower().await?, async || failover(it, writer, TIMEOUT).await).await
        };
        Ok(vec![
            Score::new("gap after kill -9 of the leader, ms", AtMost(0.3), self.raftkv(3, own).await?, theirs),
            Score::new("that gap for etcd's clients, ms", AtMost(0.3), over_grpc, theirs),
        ])
    }

    async fn latency(&self) -> anyhow::Result<Vec<Score>> {
        let seconds = self.arguments.seconds;
        let [ours, theirs] = self.both(async |it| latency::measure(it, seconds).await).await?;
        Ok(latency::scores(&ours, &theirs))
    }

    async fn distance(&self) -> anyhow::Result<Score> {
        let etcdctl = self.programs.etcd.as_ref().context(BOTH)?.with_file_name("etcdctl");
        let cli = self.programs.raftkv.as_ref().context(BOTH)?.with_file_name("raftkv-cli");
        let stage = Stage { site: Site { is_on_testbed: true, ..self.site }, ..*self };
        let theirs = stage.etcd(async |it| distance::put(it, Command::new(etcdctl)).await).await?;
        let ours = async |it: &mut Raftkv| {
            let tls = it.members.tls.clone().context("raftkv needs TLS")?;
            let mut client = Command::new(cli);
            client.arg("--ca").arg(tls.authority).arg("--cert").arg(tls.certificate).arg("--key").arg(tls.key);
            distance::put(&it.members, client).await
        };
        let ours = stage.raftkv(3, ours).await?;
        Ok(Score::new("one put from the CLI at 150 ms round trip, ms", AtMost(1.3), ours, theirs))
    }

    async fn traffic(&self, traffic: Traffic) -> anyhow::Result<Vec<Score>> {
        let load = traffic.load(self.arguments);
        let [ours, theirs] = self.both(async |it| load.run(it).await).await?;
        Ok(traffic.scores(&ours, &theirs))
    }

    async fn largest_cluster(&self) -> anyhow::Result<Score> {
        let search = async |is_etcd: bool| {
            let p99_ms = async |nodes| {
                let load = traffic::mix(nodes, self.arguments);
                let (store, phases) = if is_etcd {
                    ("etcd", self.etcd(async |it| load.run(it).await).await?)
                } else {
                    ("raftkv", self.raftkv(3, async |it| load.run(&it.members).await).await?)
                };
                say(&format!("  {store} with {nodes} nodes: p99 {:.1} ms\n", phases[0].report.p99_ms));
                Ok(phases[0].report.p99_ms)
            };
            traffic::largest_cluster(p99_ms).await.map(|nodes| nodes as f64)
        };
        let (theirs, ours) = (search(true).await?, search(false).await?);
        Ok(Score::new("nodes of the largest Kubernetes cluster", AtLeast(2.0), ours, theirs))
    }

    async fn neighbours(&self) -> anyhow::Result<Vec<Trial>> {
        let seconds = self.arguments.seconds;
        let mut trials = Vec::new();
        let mut record = |trial: Trial| {
            say(&neighbours::progress(&trial));
            trials.push(trial);
        };
        for &neighbour in self.arguments.neighbours() {
            if self.programs.etcd.is_some() {
                let settings = neighbour.adapt(self.etcd_settings()?);
                let store = if settings.tls { Store::EtcdTls } else { Store::Etcd };
                record(
                    self.etcd_with(settings, async |it| {
                        neighbours::run::<EtcdConnection>(it, store, neighbour, seconds).await
                    })
                    .await?,
                );
            }
            if self.programs.raftkv.is_some() {
                let run = neighbours::run::<RaftkvConnection>;
                record(self.raftkv(3, async |it| run(&mut it.members, Store::Raftkv, neighbour, seconds).await).await?);
            }
        }
        Ok(trials)
    }

    fn etcd_settings(&self) -> anyhow::Result<EtcdSettings> {
        let program = self.programs.etcd.clone().context(BOTH)?;
        Ok(EtcdSettings { program, tls: false, request_bytes_max: None })
    }

    /// Measures etcd and then raftkv through etcd's API, and returns the result of raftkv first.
    async fn both<T>(&self, work: impl AsyncFn(&mut Members) -> anyhow::Result<T>) -> anyhow::Result<[T; 2]> {
        let theirs = self.etcd(&work).await?;
        Ok([self.raftkv(3, async |it| work(&mut it.members).await).await?, theirs])
    }

    async fn etcd<T>(&self, work: impl AsyncFnOnce(&mut Members) -> anyhow::Result<T>) -> anyhow::Result<T> {
        self.etcd_with(self.etcd_settings()?, work).await
    }

    async fn etcd_with<T>(
        &self,
        settings: EtcdSettings,
        work: impl AsyncFnOnce(&mut Members) -> anyhow::Result<T>,
    ) -> anyhow::Result<T> {
        let data = self.data()?;
        let site = self.site.for_etcd();
        site.emulate(async || work(&mut etcd::start(site, data.path(), &settings).await?).await).await.context("etcd")
    }

    async fn raftkv<T>(
        &self,
        nodes: u8,
        work: impl AsyncFnOnce(&mut Raftkv) -> anyhow::Result<T>,
    ) -> anyhow::Result<T> {
        let (program, data) = (self.programs.raftkv.as_ref().context(BOTH)?, self.data()?);
        let site = Site { nodes, ..self.site };
        site.emulate(async || work(&mut Raftkv::start(site, data.path(), program).await?).await).await.context("raftkv")
    }

    fn data(&self) -> std::io::Result<tempfile::TempDir> {
        // Flush the previous cluster's files, so that they do not slow down the next cluster.
        rustix::fs::sync();
        tempfile::tempdir_in(self.folder)
    }
}

async fn at_follower(members: &mut Members, attempt: Duration) -> anyhow::Result<f64> {
    let writer = members.open(members.follower().await?).await?;
    failover(members, writer, attempt).await
}
