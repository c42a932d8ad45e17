//! Starts one store, and measures its closed loop or its memory.

use crate::arguments::Arguments;
use crate::etcd::{Etcd, EtcdConnection, EtcdSettings};
use crate::generator::{self, Plan};
use crate::members::Members;
use crate::raftkv::Raftkv;
use crate::raftkv_etcd::RaftkvEtcd;
use crate::raftkv_http::RaftkvHttp;
use crate::results::{Cell, Results, Row, Store};
use crate::site::Site;
use crate::target::{Beside, Cluster, Endpoints};
use crate::workload::Workload;
use crate::{Programs, memory, say};
use anyhow::{Context, bail};
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

/// The run of one store in one round.
pub(crate) struct Turn<'a> {
    pub(crate) arguments: &'a Arguments,
    pub(crate) round: usize,
    pub(crate) store: Store,
    pub(crate) workload: &'a Arc<Workload>,
    pub(crate) site: Site<'a>,
}

impl Turn<'_> {
    pub(crate) async fn run(&self, data: &Path, programs: &Programs, results: &mut Results) -> anyhow::Result<()> {
        let site = if self.store.is_raftkv() { self.site } else { self.site.for_etcd() };
        let outcome = site.emulate(async || self.start_and_measure(data, programs, results).await).await;
        outcome.with_context(|| format!("round {} of {}", self.round, self.store.name()))
    }

    async fn start_and_measure(&self, data: &Path, programs: &Programs, results: &mut Results) -> anyhow::Result<()> {
        let cells = &mut results.cells;
        match (self.store, &programs.etcd, &programs.raftkv) {
            (Store::Raftkv, _, Some(program)) => {
                self.measure(Raftkv::start(self.site, data, program).await?, cells).await
            }
            (Store::RaftkvHttp, _, Some(program)) => {
                let nodes = Raftkv::start(self.site, data, program).await?;
                self.measure(RaftkvHttp(nodes), cells).await
            }
            (Store::RaftkvEtcd, _, Some(program)) => {
                let nodes = Raftkv::start(self.site, data, program).await?;
                if self.arguments.memory {
                    return self.measure_memory(RaftkvEtcd(nodes), results).await;
                }
                self.measure(RaftkvEtcd(nodes), cells).await
            }
            (Store::Etcd | Store::EtcdTls, Some(program), _) => {
                let settings = EtcdSettings {
                    program: program.clone(),

                    tls: self.store == Store::EtcdTls,
                    request_bytes_max: None,
                };
                let nodes = Etcd::start(self.site, data, &settings).await?;
                if self.arguments.memory {
                    return self.measure_memory(nodes, results).await;
                }
                self.measure(nodes, cells).await
            }
            (store, _, _) => bail!("internal error: the binary of {} was not located", store.name()),
        }
    }

    async fn measure_memory<C: Cluster<Target = EtcdConnection>>(
        &self,
        mut cluster: C,
        results: &mut Results,
    ) -> anyhow::Result<()> {
        say(&format!("round {} of {}: {}\n", self.round, self.arguments.rounds, self.store.name()));
        let measured = memory::measure(&cluster, self.endpoints()).await;
        cluster.members_mut().check_running()?;
        results.memory.push((self.store, measured?));
        cluster.members_mut().stop()
    }

    async fn measure<C: Cluster>(&self, mut cluster: C, cells: &mut Vec<Cell>) -> anyhow::Result<()> {
        let processes = cluster.process_ids();
        say(&format!(
            "round {} of {}: {} runs as processes {processes:?}\n",
            self.round,
            self.arguments.rounds,
            self.store.name()
        ));
        let first = cluster.connect(self.endpoints(), 1).await?;
        generator::preload(&first[0], self.workload).await?;
        drop(first);
        for &operation in &self.arguments.operations {
            for &clients in &self.arguments.clients {
                for &beside in self.arguments.conditions.positions() {
                    let name = format!("{operation} with {clients} clients{}", Beside::suffix(beside));
                    let outcome = self.measure_cell(&cluster, (operation, clients, beside)).await;
                    cluster.members_mut().check_running()?;
                    let cell = outcome.with_context(|| name.clone())?;
                    let p99_ms = cell.p99_us as f64 / 1e3;
                    say(&format!("  {name}: {:.0}/s, p99 {p99_ms:.2} ms\n", cell.operations_per_second));
                    cells.push(cell);
                }
            }
        }
        cluster.members_mut().stop()
    }

    async fn measure_cell<C: Cluster>(&self, cluster: &C, row: Row) -> anyhow::Result<Cell> {
        let (operation, clients, beside) = row;
        let plan = Plan {
            operation,
            clients,
            warm_up: Duration::from_secs(self.arguments.warmup),
            measured: Duration::from_secs(self.arguments.seconds),
        };
        let count = self.arguments.connections_for(clients);
        let run = async |connections: Vec<C::Target>| {
            let measurement = generator::run(&connections, self.workload, plan, &cluster.process_ids()).await?;
            anyhow::Ok(Cell::new(self.round, self.store, row, count, &measurement))
        };
        let Some(beside) = beside else { return run(cluster.connect(self.endpoints(), count).await?).await };
        let members = cluster.members();
        let leader = members.leader().await?;
        let node = if beside == Beside::Leader { leader } else { members.follower().await? };
        let connections = cluster.connect_to(&[members.addresses()[node]], count).await?;
        let work = async || {
            generator::establish(&connections, operation).await?;
            run(connections).await
        };
        let cell = self.site.beside(node, work).await?;
        members.check_leader(leader).await?;
        Ok(cell)
    }

    fn endpoints(&self) -> Endpoints {
        if self.store.is_raftkv() { self.arguments.raftkv_endpoints } else { self.arguments.etcd_endpoints }
    }
}
